"""
A web server that lists the members, answers queries and follows events, as one Twisted application.

    twistd -ny node.tac
"""

import json

from twisted.application import service, strports
from twisted.web import resource, server

import txserf

serf = txserf.Serf()  # only the agent of this machine, because the router answers for its node
view = txserf.ClusterView(serf)
router = txserf.Router()


@router.user_event("deploy")
def deploy(event):
    print("deploying", repr(event.payload))


@router.query("members")
def members(event):
    return f"{len(view.select())} alive"


class Members(resource.Resource):
    isLeaf = True

    def render_GET(self, request):
        if not view.members:
            request.setResponseCode(503)
            return b"no agent has answered yet\n"
        request.setHeader("Content-Type", "application/json")
        return json.dumps([member.as_dict() for member in view.select()]).encode()


web_server = strports.service("tcp:8080:interface=127.0.0.1", server.Site(Members()))

application = service.Application("node")
for child in (serf, view, router.bind(serf), web_server):
    child.setServiceParent(application)
