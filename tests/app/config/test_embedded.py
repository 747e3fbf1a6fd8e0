"""``--embedded`` acts only on the handlers and files that were meant for the simulation."""

from tests.helpers.loop_cases import case
from tests.helpers.options_case import OptionsCase
from txserf._app.config.settings import ConfigError

HANDLER = 'handler = ["user:deploy=touch deployed"]'


class EmbeddedTests(OptionsCase):
    def options(self, text: str) -> list[str]:
        return ["--embedded", "3", "--config", self.write_file(text)]

    def test_what_a_file_runs_or_writes_is_refused(self) -> None:
        self.write_file("", "pool.j2")
        self.write_file("open('imported', 'w').close()", "txserf_test_real.py")
        lines = {
            "handler": HANDLER,
            "app": 'app = "txserf_test_real:router"',
            "template": 'template = [{source = "pool.j2", destination = "pool"}]',
            "state": 'state = "state"',
        }
        for name, line in lines.items():
            with case(name):
                message = self.error_message(*self.options(line))
                self.assertIn(f"the real {name} of c.toml; leave out --config", message)
        self.assertFalse((self.folder / "imported").exists())

    def test_other_settings_of_a_file_are_used(self) -> None:
        config = self.load_options(*self.options("concurrency = 2\nhandler = []")).config
        self.assertEqual(config.concurrency, 2)

    def test_a_handler_on_the_command_line_runs_instead_of_that_of_the_file(self) -> None:
        config = self.load_options(*self.options(HANDLER), "--handler", "true").config
        self.assertEqual(config.handler, ("true",))

    def test_a_file_that_says_embedded_keeps_its_handlers(self) -> None:
        config = self.load_options(*self.options(f"{HANDLER}\nembedded = 1")).config
        self.assertEqual((config.embedded, len(config.handler)), (3, 1))

    def test_a_reload_cannot_add_a_handler_of_the_file(self) -> None:
        context = self.load_options(*self.options("#"))
        self.write_file(HANDLER)
        error = self.assertRaises(ConfigError, context.loader.reload, context.config)
        self.assertIn("the real handler", str(error))
