"""The blocks of the docs and the README run, their links are known, and the reference has all public names."""

from __future__ import annotations

import doctest
import os
import re
import shlex
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import attrs
import click
import pytest

import txserf
from tests.agents import Agent, holds_in_time
from tests.apps.program import run_program
from txserf import constant, embedded
from txserf.cli.main import PROGRAM
from txserf.client.requests import Request
from txserf.connection.exchange import Reply

ROOT = Path(__file__).parents[1]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.rst", *sorted(DOCS.rglob("*.rst"))]

# A block with its indented code, the comment in front of it, and behind it what it prints, if these are there.
_BLOCK = re.compile(
    r"(?:^(?P<margin> *)\.\. (?P<how>(?:run|not run): [^\n]+)\n\n?)?"
    r"^(?P<indent> *)\.\. code-block:: (?P<language>python|shell)\n(?P<options>(?:(?P=indent)   :.*\n)*)\n"
    r"(?P<code>(?:(?:(?P=indent) {3,4}[^\n]*)?\n)+)"
    r"(?:(?:[^ \n.][^\n]*\n+){0,3}(?P=indent)\.\. prints\n\n?(?P=indent)\.\. code-block:: text\n\n"
    r"(?P<prints>(?:(?:(?P=indent) {3,4}[^\n]*)?\n)+))?",
    re.MULTILINE,
)

# A block of Python that says ``run: body`` stands in this function, beside two real agents.
_BODY = """\
from pprint import pprint
from twisted.internet.task import react
import txserf

async def main(reactor):
    hosts = "127.0.0.1:7373,127.0.0.1:7374"
"""
_BODY_BLOCK = """\

    # {place}
    client = txserf.Client(hosts)
    async with txserf.Serf(hosts) as serf:
{code}
    client.disconnect()
"""


@attrs.frozen
class Block:
    place: str
    how: str
    language: str
    code: str
    prints: str

    @property
    def real(self) -> bool:
        """Whether it needs agents."""
        return self.how in ("run: real", "run: body", "run: shell, real")


def blocks() -> Iterator[Block]:
    for page in PAGES:
        text = page.read_text()
        found = list(_BLOCK.finditer(text))
        written = sum(
            text.count(f".. code-block:: {language}\n") for language in ("python", "shell")
        )
        assert len(found) == written, f"{page}: a block is not found"
        assert text.count(".. prints\n") == sum(match["prints"] is not None for match in found), (
            page
        )
        for match in found:
            line = text.count("\n", 0, match.start("indent")) + 1
            code = textwrap.dedent(match["code"]).strip("\n") + "\n"
            prints = textwrap.dedent(match["prints"] or "").strip("\n") + "\n"
            place = f"{page.relative_to(ROOT)}:{line}"
            yield Block(place, match["how"] or "unmarked", match["language"], code, prints)


def output(argv: list[str], folder: Path, environ: dict[str, str], until: str | None = None) -> str:
    """Run a command, and return what it prints. It has to succeed; once it has printed *until*, it is interrupted."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    lines = []
    with subprocess.Popen(
        argv, cwd=folder, env=environ, text=True, start_new_session=True, **streams
    ) as process:  # type: ignore[call-overload]
        try:
            for line in process.stdout:
                lines.append(line)
                if until is not None and until in line:
                    until = ""
                    os.killpg(process.pid, signal.SIGINT)
                    break
            lines += process.stdout
            code = process.wait()
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
    printed = "".join(lines)
    assert code == 0 or until == "", printed
    assert not until, f"it never printed {until!r}: {printed}"
    assert "Traceback" not in printed, printed
    return printed


def run_python(code: str, folder: Path, environ: dict[str, str]) -> str:
    script = folder / "example.py"
    script.write_text(code)
    # Not -X dev, with which asyncio would complain of a slow machine.
    argv = [sys.executable, "-W", "default", "-W", "error::ResourceWarning", str(script)]
    return output(argv, folder, environ)


def prints(block: Block, printed: str) -> bool:
    """Return whether a block printed what the page says. There, ``...`` stands for any text."""
    return not block.prints.strip() or doctest.OutputChecker().check_output(
        block.prints, printed, doctest.ELLIPSIS
    )


def environment() -> dict[str, str]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith("SERF_")}
    environ["PYTHONPATH"] = str(ROOT)
    environ["PATH"] = os.pathsep.join((str(Path(sys.executable).parent), environ["PATH"]))
    return environ


def beside(agents: list[Agent], code: str) -> str:
    """Put the agents' addresses into a program."""
    for shown, agent in zip(("127.0.0.1:7373", "127.0.0.1:7374"), agents, strict=True):
        code = code.replace(shown, agent.rpc)
    return code


def environment_and_code(
    block: Block, request: pytest.FixtureRequest
) -> tuple[dict[str, str], str]:
    """Return the variables of a block, and its code; if it needs agents, both have their addresses."""
    environ, code = environment(), block.code
    if block.real:
        agents: list[Agent] = request.getfixturevalue("shared_cluster")
        environ["SERF_RPC_ADDR"] = ",".join(agent.rpc for agent in agents)
        code = beside(agents, code)
    return environ, code


_SEPARATORS = "\n;&|<>()"


def command_lines() -> Iterator[tuple[str, list[str]]]:
    """Give the arguments of each ``txserf`` that a block of shell runs, and its place."""
    for block in blocks():
        if block.language != "shell":
            continue
        code = re.sub(r" +#.*", "", block.code).replace("\\\n", " ")
        lexer = shlex.shlex(code, posix=True, punctuation_chars=_SEPARATORS)
        lexer.whitespace, lexer.whitespace_split = " \t", True
        before = "\n"
        argv: list[str] | None = None
        for word in [*lexer, "\n"]:
            begins = before == "exec" or "=" in before or set(before) <= set(_SEPARATORS)
            if argv is None:
                argv = [] if word == "txserf" and begins else None
            elif set(word) <= set(_SEPARATORS):
                yield block.place, argv
                argv = None
            else:
                argv.append(word)
            before = word


def runnable(*hows: str) -> list[object]:
    found: list[object] = []
    for block in blocks():
        if block.how.partition(",")[0] in hows:
            found.append(
                pytest.param(block, id=block.place, marks=[pytest.mark.real] if block.real else [])
            )
    return found


def pages_with_bodies() -> list[str]:
    return sorted({block.place.partition(":")[0] for block in blocks() if block.how == "run: body"})


def referenced() -> set[str]:
    """Return the names that the docs have a reference for."""
    pages = "".join(page.read_text() for page in DOCS.rglob("*.rst"))
    return set(
        re.findall(r"^\.\. auto(?:class|exception|function|module):: ([\w.]+)", pages, re.MULTILINE)
    )


def test_every_public_name_has_a_reference_under_that_name() -> None:
    public = {f"txserf.{name}" for name in txserf.__all__}
    public |= {f"txserf.embedded.{name}" for name in embedded.__all__}
    assert public - referenced() == set()


def test_classes_described_by_hand_have_exactly_those_attributes() -> None:
    """`Reply` and `Request` are not public names, so the reference describes them by hand."""
    described = {}
    for page in DOCS.rglob("*.rst"):
        for name, text in re.findall(
            r"^\.\. py:class:: (\w+)\n((?:   .*\n|\n)+)", page.read_text(), re.MULTILINE
        ):
            described[name] = re.findall(r"^   \.\. py:attribute:: (\w+)", text, re.MULTILINE)
    assert described == {"Reply": [*Reply._fields], "Request": [*Request.__struct_fields__]}


def test_every_constant_is_documented() -> None:
    source = Path(constant.__file__).read_text()
    explained = set(re.findall(r"^#: .+\n(?:#: .+\n)*(\w+): ", source, re.MULTILINE))
    assert {name for name in vars(constant) if name.isupper()} - explained == set()


def test_the_architecture_page_only_names_existing_files() -> None:
    page = (ROOT / "docs" / "architecture.rst").read_text()
    named = re.findall(r"``((?:[\w]+/)*[\w]+(?:\.py|/))``", page)
    assert len(named) > 30
    assert [
        name
        for name in named
        if not (ROOT / name).exists() and not (ROOT / "txserf" / name).exists()
    ] == []


def test_every_block_has_a_run_marker() -> None:
    python = re.compile(r"run: (real|alone|body)|not run: .+")
    shell = re.compile(r"run: shell(, real|, until .+)?|not run: .+")
    known = {"python": python, "shell": shell}
    assert [
        block.place for block in blocks() if not known[block.language].fullmatch(block.how)
    ] == []


def test_every_block_has_a_language() -> None:
    # The README is read by tools that know no directives of Sphinx.
    for page in PAGES[1:]:
        plain = re.findall(r"^(?!\s*\.\. ).*::$", page.read_text(), re.MULTILINE)
        assert plain == [], (
            f"{page}: write '.. code-block:: shell' with a marker, or '.. code-block:: text'"
        )


@pytest.mark.parametrize("page", ["README.rst", "CONTRIBUTING.rst"])
def test_relative_links_and_pictures_exist(page: str) -> None:
    """Sphinx checks those of the other pages."""
    text = (ROOT / page).read_text()
    targets = re.findall(r"<([^:>]+)>`_", text) + re.findall(r"image:: (\S+)", text)
    assert targets
    assert [target for target in targets if not (ROOT / target).exists()] == []


def test_txserf_is_never_installed_by_name() -> None:
    """On a package index, the name may belong to a stranger."""
    by_name = re.compile(r"pipx? install\s+'?txserf|txserf\[")
    files = [*PAGES, *ROOT.glob("txserf/**/*.py"), *ROOT.glob("examples/**/*.py")]
    assert [file for file in files if by_name.search(file.read_text())] == []


def readme_program(containing: str) -> str:
    programs = [block.code for block in blocks() if block.place.startswith("README.rst:")]
    (program,) = [program for program in programs if containing in program]
    return program


def test_the_tac_file_of_the_readme_receives_an_event(tmp_path: Path, agent: Agent) -> None:
    source = readme_program("Application(").replace("127.0.0.1:7373", agent.rpc)
    (tmp_path / "deploy.tac").write_text(source)
    with run_program("twistd", "-ny", "deploy.tac", folder=tmp_path, agents=[agent]) as program:
        program.wait_for_output("connected to")

        def deploys() -> bool:
            agent.serf("event", "-coalesce=false", "deploy", "v2")
            return "deploying v2" in program.output

        assert holds_in_time(deploys), program.output


def test_the_test_of_the_readme_passes_with_trial(tmp_path: Path) -> None:
    (tmp_path / "test_failover.py").write_text(readme_program("TestCase"))
    printed = output(["trial", "./test_failover.py"], tmp_path, environment())
    assert "PASSED (successes=1)" in printed


@pytest.mark.parametrize("block", runnable("run: real", "run: alone"))
def test_an_example_runs(block: Block, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    environ, code = environment_and_code(block, request)
    printed = run_python(code, tmp_path, environ)
    assert prints(block, printed), printed


@pytest.mark.parametrize("page", pages_with_bodies())
def test_the_snippets_of_a_page_run(page: str, tmp_path: Path, two_agents: list[Agent]) -> None:
    code = _BODY
    for block in blocks():
        if block.how == "run: body" and block.place.startswith(f"{page}:"):
            code += _BODY_BLOCK.format(place=block.place, code=textwrap.indent(block.code, " " * 8))
    environ = environment()
    run_python(beside(two_agents, code + "\nreact(main)\n"), tmp_path, environ)


@pytest.mark.timeout(120)
@pytest.mark.parametrize("block", runnable("run: shell"))
def test_a_command_runs(block: Block, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    _, _, until = block.how.partition(", until ")
    environ, code = environment_and_code(block, request)
    command = tmp_path / "bin" / "txserf"  # that of this tree, whether it is installed or not
    command.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m txserf "$@"\n')
    command.chmod(0o755)
    environ["PATH"] = os.pathsep.join((str(command.parent), environ["PATH"]))
    printed = output(["bash", "-ec", code], tmp_path, environ, until.strip() or None)
    assert prints(block, printed), printed


def test_documented_command_lines_are_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also of blocks that are not run."""
    lines = list(command_lines())
    assert len(lines) > 10
    table = re.findall(r"``txserf (\w+ .+?)``", (DOCS / "from-serf.rst").read_text())
    lines += [("docs/from-serf.rst", shlex.split(command)) for command in table]
    for command in PROGRAM.commands.values():
        monkeypatch.setattr(command, "invoke", lambda context: None)
    for place, argv in lines:
        try:
            PROGRAM.main([word for word in argv if word != "$@"], standalone_mode=False)
        except click.UsageError as error:
            raise AssertionError(f"{place}: {' '.join(argv)}: {error}") from error


def test_the_service_of_the_first_steps_passes_its_test(tmp_path: Path) -> None:
    page = [block for block in blocks() if block.place.startswith("docs/start.rst:")]
    for name, holds in (("ops.py", "@router"), ("test_ops.py", "TestCase")):
        (source,) = [block.code for block in page if holds in block.code]
        (tmp_path / name).write_text(source)
    printed = output([sys.executable, "-m", "twisted.trial", "test_ops"], tmp_path, environment())
    assert "PASSED (successes=1)" in printed
