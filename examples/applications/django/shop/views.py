from django.http import HttpResponse, JsonResponse
from django.views.decorators.http import require_POST

from txserf import blocking

serf = blocking.Serf()  # starts nothing, so it is safe before a fork
cluster = blocking.ClusterView(serf)


def members(request):
    return JsonResponse([member.name for member in cluster.select(role="web")], safe=False)


@require_POST
def deploy(request, version):
    serf.event("deploy", version, coalesce=True)  # only the latest version counts
    return HttpResponse(status=202)
