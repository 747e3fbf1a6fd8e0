"""The router made from the options: errors name the option."""

from __future__ import annotations

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.fakes import new_folder
from txserf.config.loader import ConfigLoader
from txserf.config.settings import ConfigError
from txserf.rpc.model import UserEvent

APP = """
import txserf
router = txserf.Router()
@router.user_event("deploy")
def {name}(event): pass
class inner: routes = router
"""


class AppCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.folder = new_folder(self)
        self.patch(sys, "path", [str(self.folder), *sys.path])
        self.addCleanup(self.forget, set(sys.modules))

    def forget(self, before: set[str]) -> None:
        for name in set(sys.modules) - before:
            del sys.modules[name]

    def module(self, name: str, text: str) -> None:
        sys.modules.pop(name, None)
        (self.folder / f"{name}.py").write_text(text)

    def refusal(self, *specs: str, app: str | None = None) -> str:
        error = self.assertRaises(ConfigError, self.labels, *specs, app=app)
        return str(error)

    def labels(self, *specs: str, app: str | None = None) -> list[str]:
        """Return the labels of the handlers for the event ``deploy``."""
        router = ConfigLoader({"handler": specs, "app": app}, str(self.folder)).load().router
        return [handler.label for handler in router.routes().handlers(UserEvent("deploy"))]


class HandlerTests(AppCase):
    def test_a_bad_filter_is_refused_with_those_that_there_are(self) -> None:
        told = self.refusal("deploy=true")
        self.assertIn("--handler 'deploy=true': 'deploy' is not an event type; use *, user", told)

    def test_a_script_is_looked_for_in_the_folder_where_it_will_be_run(self) -> None:
        (self.folder / "deploy.sh").touch(mode=0o755)
        self.assertEqual(self.labels("user=./deploy.sh now"), ["./deploy.sh now"])


class ApplicationTests(AppCase):
    def test_handlers_of_an_application_come_before_scripts(self) -> None:
        self.module("txserf_test_app", APP.format(name="first"))
        self.assertEqual(
            self.labels("user=then", app="txserf_test_app:router"),
            ["txserf_test_app.first", "then"],
        )

    def test_it_may_be_an_attribute_of_something(self) -> None:
        self.module("txserf_test_app", APP.format(name="first"))
        self.assertEqual(self.labels(app="txserf_test_app:inner.routes"), ["txserf_test_app.first"])

    def test_what_is_no_application_is_refused_with_the_reason_and_its_place(self) -> None:
        for text, told in {
            'import txserf\nrouter = txserf.Router()\nrouter.add_script("./gone.sh")': "./gone.sh does not exist",
            "": "txserf_test_app does not define router",
            "router = [1]": "is not a txserf.Router, but a list",
            "\nraise OSError('no luck\\nhere')": "cannot import txserf_test_app: OSError: no luck here",
            "\n1 / 0": "txserf_test_app.py, line 2",
            "import txserf_nowhere": "No module named 'txserf_nowhere'",
            "def (:": "(txserf_test_app.py, line 1)",
            "raise SystemExit(3)": "SystemExit: 3",
            "def __getattr__(name):\n    raise SystemExit(3)": "cannot read router: SystemExit: 3",
        }.items():
            self.module("txserf_test_app", f"{text}  # {len(text)}")
            refusal = self.refusal(app="txserf_test_app:router")
            self.assertIn(told, refusal)
            self.assertNotIn("\n", refusal)

    def test_a_name_that_is_no_module_and_attribute_is_refused(self) -> None:
        for app in ("txserf_test_app", "txserf_test_app:", ":router", ""):
            self.assertIn("--app must be MODULE:NAME", self.refusal(app=app))
        for name in ("txserf_nowhere", "txserf_nowhere.ops"):
            self.assertIn(": there is no module txserf_nowhere", self.refusal(app=f"{name}:router"))
        for name in (".ops", "a b", "..", "a/b"):
            self.assertIn(f"--app {name}:router: ", self.refusal(app=f"{name}:router"))
