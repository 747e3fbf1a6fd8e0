"""The manual's advice for ported templates, and for JSON, is true."""

import json
import re
import textwrap

from tests.helpers.loop_cases import case
from tests.helpers.paths import DOCS
from tests.helpers.template_case import TemplateCase
from txserf import InvalidRequest

PAGE = (DOCS / "templates.rst").read_text() + (DOCS / "template-recipes.rst").read_text()


def block_with_caption(caption: str) -> str:
    (text,) = re.findall(rf":caption: {re.escape(caption)}\n\n((?:    .*\n|\n)+)", PAGE)
    return textwrap.dedent(text).strip() + "\n"


class PortingTests(TemplateCase):
    def test_the_ported_template_writes_what_the_page_shows(self) -> None:
        self.set_tags("n1", role="web")
        self.set_tags("n2", role="web", drain="yes")
        self.set_tags("n3", role="web")
        self.run_for(5)
        self.source.write_text(block_with_caption("ported.j2"))
        self.start_template()
        self.assertEqual(self.file.read_text(), block_with_caption("ported"))

    def test_do_break_and_continue_are_refused(self) -> None:
        for tag in ("do", "break", "continue"):
            self.source.write_text("{% for member in select() %}{% " + tag + " %}{% endfor %}")
            with case(tag), self.assertRaisesRegex(InvalidRequest, f"unknown tag '{tag}'"):
                self.start_template()

    def test_a_template_cannot_change_a_list(self) -> None:
        self.source.write_text("{% set _ = [].append(1) %}")
        self.assertIn("'append'", str(self.start_template().error))

    def test_a_member_can_be_written_as_json(self) -> None:
        (expression,) = re.findall(r"``({{ member\S* \| tojson }})``", PAGE)
        self.source.write_text("{% set member = agent %}" + expression)
        self.start_template()
        self.assertEqual(json.loads(self.file.read_text())["name"], "n1")
