from uuid import uuid4

from django.http import HttpResponse, JsonResponse
from django.views.decorators.http import require_POST

from txserf import blocking

serf = blocking.Serf()  # starts nothing, so it is safe before a fork
cluster = blocking.ClusterView(serf)


def members(request):
    return JsonResponse([member.name for member in cluster.select(role="web")], safe=False)


@require_POST
def clear_cache(request):
    serf.event("clear-cache", uuid4().hex)  # unique, because equal events can become one
    return HttpResponse(status=202)
