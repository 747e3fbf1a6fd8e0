"""``report_status=True``: the answers that say how a handler has ended."""

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from tests.helpers.router_case import RouterCase
from txserf import QueryEvent
from txserf._cluster.handlers.handler import ScriptHandler
from txserf._support.processes import ScriptFailed


def refuse(query: QueryEvent) -> None:
    raise PermissionError("the password is s3cret")


class ReportStatusTests(RouterCase):
    def test_an_exception_is_reported_by_its_type_and_ends_the_wait(self) -> None:
        self.router.query("deploy")(refuse)
        self.bind(report_status=True)
        query = self.peer.query("deploy", nodes=["n1"], expect="all", timeout=60)
        self.advance(1)

        result = self.successResultOf(query)
        self.assertEqual(result.errors, {"n1": "PermissionError"})
        self.assertEqual((result.responses, result.missing), ({}, []))
        self.assertEqual(len(self.flushLoggedErrors(PermissionError)), 1)

    def test_the_answer_of_one_handler_does_not_hide_the_failure_of_the_next(self) -> None:
        self.router.query("deploy")(lambda query: "downloaded")
        self.router.query("deploy")(refuse)
        self.bind(report_status=True)
        self.assertEqual(self.query("deploy").errors, {"n1": "PermissionError"})
        self.flushLoggedErrors(PermissionError)

    def test_a_function_can_still_choose_not_to_answer(self) -> None:
        self.router.query("who-has")(lambda query: None)
        self.bind(report_status=True)
        result = self.query("who-has")
        self.assertEqual((result.responses, result.errors), ({}, {}))

    def test_the_long_answer_of_a_function_is_a_failure_and_is_not_cut(self) -> None:
        self.router.query("dump")(lambda query: "x" * 5000)
        self.bind(report_status=True)
        self.assertEqual(self.query("dump").errors, {"n1": "the answer is too long"})
        self.assert_logged("exceeds limit")
        self.assert_logged(" s: failed")

    def test_a_silent_script_that_succeeds_after_its_query_is_logged_as_ok(self) -> None:
        self.patch(ScriptHandler, "handle", lambda *_: deferLater(self.clock, 1.5))
        self.router.add_script("query:deploy=true")
        self.bind(report_status=True)
        self.query("deploy")
        self.assert_logged("not answered")
        self.assert_logged(" s: ok")

    def test_a_failure_that_a_script_prints_is_still_one_after_a_cut(self) -> None:
        self.patch(ScriptHandler, "handle", lambda *_: b"txserf-error: " + b"x" * 5000)
        self.router.add_script("query:deploy=true")
        self.bind(report_status=True)
        self.assertRegex(self.query("deploy").errors["n1"], r"^\[\.\.\.\] x+$")

    def test_the_cutting_ends_if_the_reason_alone_is_too_long(self) -> None:
        error = ScriptFailed("x" * 5000, output=b"disk full")
        self.patch(ScriptHandler, "handle", lambda *_: fail(error))
        self.router.add_script("query:deploy=true")
        self.bind(report_status=True)
        self.assertEqual(self.query("deploy").errors, {"n1": "the answer is too long"})

    def test_a_script_that_still_runs_has_a_line_in_the_log(self) -> None:
        self.patch(ScriptHandler, "handle", lambda *_: Deferred())
        self.router.add_script("query:deploy=./deploy.sh")
        self.bind()
        self.query("deploy")
        self.assert_logged("query 'deploy' (LTime 1): starting ./deploy.sh")
