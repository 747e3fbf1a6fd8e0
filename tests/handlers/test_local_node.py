"""The agent's name and tags for scripts."""

from __future__ import annotations

from twisted.internet.task import Clock

from tests.fakes import Endpoint
from tests.handlers.router_case import RouterCase
from txserf import Router, Serf
from txserf.handlers.local_node import LocalNode
from txserf.system.processes import ScriptFailed


class MyselfTests(RouterCase):
    def test_name_and_tags_are_those_of_the_moment(self) -> None:
        service = self.bind()
        for tags in ({"role": "web"}, {"role": "db"}):
            self.serf.set_tags(tags)
            self.turn(0.5)
            asked = service.local_node()
            self.turn(0.5)
            self.assertEqual(self.successResultOf(asked), LocalNode("n1", tags))

    def test_the_last_known_ones_do_while_the_agent_is_away(self) -> None:
        service = self.bind()
        known = service.local_node()
        self.turn(0.5)
        self.cluster.fail("n1")
        self.turn(0.5)
        self.assertEqual(self.successResultOf(service.local_node()), self.successResultOf(known))

    def test_they_do_for_an_agent_that_hangs_and_it_is_asked_again_behind_that(self) -> None:
        self.router.query()(self.got.append)
        service = self.bind()
        service.local_node()
        self.turn(0.5)
        self.cluster.agents["n1"].pause()
        late = service.local_node()
        self.turn(3.0)
        self.assertEqual(self.successResultOf(late), LocalNode("n1", {}))
        self.cluster.agents["n1"].resume()
        self.serf.set_tags({"role": "web"})
        self.turn(0.5)
        asked = service.local_node()
        self.turn(0.5)
        self.assertEqual(self.successResultOf(asked).tags, {"role": "web"})

    def test_without_any_a_script_is_not_started(self) -> None:
        clock = Clock()
        serf = Serf([Endpoint()], reactor=clock)
        service = Router().bind(serf)
        service.startService()
        asked = service.local_node()
        clock.advance(3.0)
        error = self.failureResultOf(asked, ScriptFailed).value
        self.assertIn("not started: the agent's name is unknown: stats: no answer", str(error))
        service.stopService()
