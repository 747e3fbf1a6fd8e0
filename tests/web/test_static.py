"""The files of the page, as the site serves them, and the tests of their modules."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

import txserf
from tests.web.web_case import WebCase

_PAGE = Path(txserf.__file__).parent / "web" / "static"
_MODULES = {path.name: path.read_text() for path in sorted(_PAGE.glob("*.js"))}
_INDEX = (_PAGE / "index.html").read_text()
_TESTS = Path(__file__).parent / "static"

# The first of Node.js that takes a .js file for a module if it looks like one.
_NODE = (20, 19)


class PageTests(WebCase):
    def test_the_root_is_the_page(self) -> None:
        for path in ("/", "/index.html"):
            response = self.get(path)
            self.assertEqual((response.status, response.body), (200, _INDEX))
            self.assertEqual(response.headers["content-type"], "text/html; charset=utf-8")

    def test_the_page_works_in_a_folder_of_a_proxy(self) -> None:
        loaded = re.findall(r'(?:src|href)="([^"#]+)"', _INDEX)
        self.assertEqual(loaded, ["icon-starting.svg", "page.css", "main.js", "members"])
        asked = re.findall(
            r'(?:fetchJson|fetch|EventSource)\([`"]([^`"]*)', "".join(_MODULES.values())
        )
        self.assertIn("events", asked)
        self.assertEqual([path for path in asked if path.startswith("/")], [])

    def test_static_files_have_an_etag(self) -> None:
        tag = self.get("/main.js").headers["etag"]
        self.assertEqual(self.get("/main.js", If_None_Match=tag).status, 304)

    def test_the_page_requires_trusted_types(self) -> None:
        policy = self.get("/").headers["content-security-policy"]
        self.assertIn("require-trusted-types-for 'script'", policy)


def test_the_modules_only_use_existing_element_ids() -> None:
    ids = set(re.findall(r'\bid="([^"]+)"', _INDEX))
    for name, module in _MODULES.items():
        assert set(re.findall(r'byId\("([^"]+)"\)', module)) <= ids, name


def test_the_modules_pass_their_own_tests() -> None:
    node = shutil.which("node")
    if node is None:
        pytest.skip("no node: the tests of the page's modules need Node.js")
    said = subprocess.run([node, "--version"], capture_output=True, text=True, check=True).stdout
    version = tuple(map(int, re.findall(r"\d+", said)[:2]))
    if version < _NODE:
        pytest.skip(f"Node.js {said.strip()} is older than {'.'.join(map(str, _NODE))}")
    tests = sorted(map(str, _TESTS.glob("*.test.mjs")))
    done = subprocess.run([node, "--test", *tests], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
    (passed,) = re.findall(r"^\S pass (\d+)$", done.stdout, re.MULTILINE)
    assert int(passed) > len(tests)
