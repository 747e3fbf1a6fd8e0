"""Names and tags that are not UTF-8: all paths write such a byte as ``\\xff``, and accept that."""

import json

from hypothesis import strategies as st

from tests.app.web.web_case import TOKEN, ActionCase
from tests.helpers.loop_cases import case
from tests.helpers.property_tests import given
from txserf._app.web.messages import to_json
from txserf._core.rpc import codec

# In JSON, all but the first two resemble a byte that is not UTF-8.
_PIECES = [b"a", b"\xff", b"\x80", b"\\", b"udc80", b"xff", "\N{THUMBS UP SIGN}\U0001f480".encode()]


@given(st.lists(st.sampled_from(_PIECES)).map(b"".join))
def test_json_spells_bytes_as_the_command_does(data: bytes) -> None:
    text, spelled = codec.as_text(data), codec.readable(data)
    assert json.loads(to_json({text: [text]})) == {spelled: [spelled]}


class SpellingTests(ActionCase):
    def answers(self, *nodes: str) -> object:
        client = self.post("/query", {"name": "load", "nodes": nodes, "timeout": 0.5})
        self.run_for(1.0)
        _, result = client.events[-1]
        return result["responses"]

    def add_member(self, name: str, answer: str = "ok") -> None:
        self.nodes.add(name, {"t\udcfd": "v\udcfc"}).handle_query("load", lambda query: answer)
        self.run_for(5.0)

    def test_all_paths_have_the_same_spelling(self) -> None:
        authorization = f"Bearer {TOKEN}"
        clients = {"/events": self.subscribe(Authorization=authorization)}
        for name in ("w\udcff", "down\udcff"):
            self.add_member(name)
        self.nodes.agents["w\udcff"].set_tags({"t\udcfd": "new\udcfc"})
        self.nodes.fail("down\udcff")
        self.run_for(10.0)

        clients["/query"] = self.post("/query", {"name": "load", "timeout": 0.5})
        self.run_for(1.0)
        for path in ("/members", "/coordinates", "/history", "/sd?port=80"):
            clients[path] = self.start_request(path, Authorization=authorization)
        self.run_for(1.0)

        for path, client in clients.items():
            with case(path):
                self.assertIn(r'"w\\xff"', client.text)
                self.assertNotIn(r"\udc", client.text)

    def test_a_query_accepts_both_spellings(self) -> None:
        self.add_member("w\udcff")
        for name in (r"w\xff", "w\udcff"):
            with case(name):
                self.assertEqual(self.answers(name), {r"w\xff": "ok"})

    def test_a_query_prefers_the_member_whose_name_really_has_the_backslash(self) -> None:
        for name in (r"a\xff", "b\udcff", "a\udcff", r"b\xff"):
            self.add_member(name, "backslash" if name.isascii() else "byte")
        for name in (r"a\xff", r"b\xff"):
            with case(name):
                self.assertEqual(self.answers(name), {name: "backslash"})
        self.assertEqual(self.answers("a\udcff"), {r"a\xff": "byte"})

    def test_a_force_leave_prefers_the_member_whose_name_really_has_the_backslash(self) -> None:
        for name in ("w\udcff", r"w\xff"):
            self.add_member(name)
            self.nodes.fail(name)
        self.run_for(10.0)
        self.post_and_wait("/force-leave", {"node": r"w\xff"})
        self.run_for(3.0)
        self.assertEqual(self.monitor.members[r"w\xff"].status, "left")
        self.assertEqual(self.monitor.members["w\udcff"].status, "failed")

    def test_a_url_selects_a_tag_by_its_bytes(self) -> None:
        self.add_member("w")
        self.assertEqual(self.member_names("/members?tag.t%fd=v%fc"), ["w"])
