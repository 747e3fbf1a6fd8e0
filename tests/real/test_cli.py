"""The command ``txserf`` on real agents, held against the ``serf`` program, and in a terminal."""

from __future__ import annotations

import fcntl
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.agents import Agent, cluster, holds_in_time
from tests.real.commands import ROOT, environment, has_written, in_terminal, piped, txserf

# -- the cluster


@pytest.mark.parametrize(
    ("words", "filters"),
    [
        ("role=w.*", "-tag role=w.*"),
        ("n2", "-name n2"),
        ("failed", "-status failed"),
        ("role=web n2", "-tag role=web -name n2"),
        ("role=web role=db", "-tag role=(web|db)"),
    ],
)
def test_words_select_what_the_filters_of_serf_do(
    shared_cluster: list[Agent], words: str, filters: str
) -> None:
    agent = shared_cluster[0]
    listed = json.loads(agent.serf("members", "-format=json", *filters.split()))["members"] or []
    lines = txserf("members", "-a", agent.rpc, *words.split(), "-o", "names").stdout.splitlines()
    assert lines == sorted(each["name"] for each in listed)


@pytest.mark.timeout(120)  # a node takes its time to leave
def test_an_operator_restarts_the_web_servers_finds_the_silent_one_and_drains_it() -> None:
    with cluster(2, tags=[{"role": "web"}, {"role": "web"}]) as (near, far):
        query = ["query", "restart", "role=web", "--timeout", "0.5", "-a", near.rpc]
        with piped("run", "--handler", "query:restart=echo done", "-a", near.rpc):
            told = f"txserf: 1 of 2 answered; no answer from {far.name}\n"
            assert holds_in_time(lambda: txserf(*query).stderr == told)
        every = f"{near.rpc},{far.rpc}"
        assert "name one agent with --agent" in txserf("leave", "-a", every, check=2).stderr
        assert txserf("leave", "-a", far.rpc).stdout == f"{far.name} has left\n"


# -- hosts and keys


def test_agents_come_from_the_option_or_the_environment_and_the_next_one_is_asked(
    shared_cluster: list[Agent],
) -> None:
    hosts = f"127.0.0.1:1,{shared_cluster[1].rpc}"
    for done in (
        txserf("members", "-a", hosts),
        txserf("members", environ={"SERF_RPC_ADDR": hosts}),
    ):
        assert [line.split()[0] for line in done.stdout.splitlines()] == ["n1", "n2"]
        assert done.stderr == ""


def test_the_key_comes_from_the_url_the_environment_or_a_file(
    auth_agent: Agent, tmp_path: Path
) -> None:
    from urllib.parse import quote

    key = auth_agent.rpc_auth or ""
    file = tmp_path / "key"
    file.write_text(key)
    txserf("members", "-a", f"serf://{auth_agent.rpc}?AuthKey={quote(key, safe='')}")
    txserf("members", "-a", auth_agent.rpc, environ={"SERF_RPC_AUTH": key})
    file.chmod(0o644)
    warned = txserf("members", "-a", auth_agent.rpc, "--auth-key-file", str(file)).stderr
    assert "can be opened by other users (mode 0644)" in warned and warned.count("\n") == 1
    for command, environ in (("members", {}), ("wait 1", {"SERF_RPC_AUTH": "wr0ng"})):
        done = txserf(*command.split(), "-a", auth_agent.rpc, check=1, environ=environ)
        assert done.stderr.count("\n") == 1 and "key" in done.stderr and "wr0ng" not in done.stderr


def test_a_cluster_has_its_agents_and_their_key_in_the_file_of_the_user(
    auth_agent: Agent, tmp_path: Path
) -> None:
    pytest.importorskip("tomllib" if sys.version_info >= (3, 11) else "tomli")
    (tmp_path / "txserf").mkdir()
    (tmp_path / "txserf" / "clusters.toml").write_text(
        f'[prod]\nagent = "{auth_agent.rpc}"\nauth-key-file = "key"\n'
    )
    (tmp_path / "txserf" / "key").write_text(auth_agent.rpc_auth or "")
    (tmp_path / "txserf" / "key").chmod(0o600)
    environ = {"XDG_CONFIG_HOME": str(tmp_path)}
    for done in (
        txserf("-C", "prod", "members", "-o", "names", environ=environ),
        txserf("members", "-o", "names", environ={**environ, "TXSERF_CLUSTER": "prod"}),
    ):
        assert done.stdout.split() == [auth_agent.name]


def test_no_agent_is_1_and_one_line() -> None:
    done = txserf("members", "-a", "127.0.0.1:1", check=1)
    assert done.stdout == "" and done.stderr.count("\n") == 1
    assert done.stderr.startswith("txserf: cannot connect to 127.0.0.1:1: connection refused")


# -- other programs' forms


def test_ansible_finds_a_group_and_reads_tags_as_text_whatever_they_look_like(
    agent: Agent, tmp_path: Path
) -> None:
    program = shutil.which(
        "ansible", path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    )
    if program is None:
        pytest.skip("there is no ansible, which the extra test brings")
    script = tmp_path / "inventory.sh"
    script.write_text(f'#!/bin/sh\nexec {sys.executable} -m txserf members -o ansible "$@"\n')
    script.chmod(0o700)
    template = (
        f"#jinja2: variable_start_string: '<<'\n<< lookup('pipe', 'touch {tmp_path}/ran') }}}}"
    )
    others = ["__ansible_type=x", "__ansible_vault=x", "__ansible_unsafe=x", "latin=\udcff"]
    txserf("tags", "set", f"role={template}", *others, "-a", agent.rpc)
    done = subprocess.run(
        [program, "-i", str(script), "status_alive", "-m", "debug", "-a", "var=serf_tags"],
        env=environment({"SERF_RPC_ADDR": agent.rpc, "ANSIBLE_HOME": str(tmp_path)}), cwd=tmp_path,
        capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert not (tmp_path / "ran").exists() and "[WARNING]" not in done.stderr, done.stderr
    found = json.loads(done.stdout.partition("=>")[2])
    assert found["serf_tags"] == {"role": template, "latin": "\\udcff"}, done.stderr


# -- terminals, pipes and signals


def test_a_terminal_gets_a_table_in_colors(shared_cluster: list[Agent]) -> None:
    with in_terminal("members", "-a", shared_cluster[0].rpc) as running:
        assert running.end() == 0
    assert "\x1b[32malive\x1b[0m" in running.shown
    assert "NAME" in running.shown


def test_a_watch_is_drawn_again_and_ctrl_c_ends_it_quietly(two_agents: list[Agent]) -> None:
    near, far = two_agents
    with in_terminal("members", "--watch", "-a", near.rpc) as running:
        running.read_until("2 alive")
        far.kill()
        running.read_until("1 failed")
        before = len(running.shown)
        running.press(b"\x03")
        assert running.end() == 130
    assert running.shown[before:].strip() in ("", "^C")


@pytest.mark.parametrize(
    "argv",
    [["events"], ["wait", "9"], ["query", "load", "--timeout", "20"]],
    ids=" ".join,
)
def test_ctrl_c_ends_whatever_goes_on_quietly(shared_cluster: list[Agent], argv: list[str]) -> None:
    agent = shared_cluster[0]
    accepted = agent.log.count("Accepted client")
    with piped(*argv, "-a", agent.rpc) as running:
        assert holds_in_time(lambda: agent.log.count("Accepted client") > accepted)
        running.send_signal(signal.SIGINT)
        _, errors = running.communicate(timeout=20)
        assert (running.returncode, errors) == (130, "")


def test_ctrl_c_ends_it_quietly_while_it_is_still_loading(tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text("import os, signal; os.kill(os.getpid(), signal.SIGINT)")
    loading = txserf("members", environ={"PYTHONPATH": f"{tmp_path}:{ROOT}"}, check=-signal.SIGINT)
    assert loading.stderr == ""


def test_a_signal_ends_it_though_nobody_reads_its_output(shared_cluster: list[Agent]) -> None:
    agent = shared_cluster[0]
    with piped("events", "-a", agent.rpc) as running:
        assert running.stdout is not None
        fcntl.fcntl(running.stdout, fcntl.F_SETPIPE_SZ, 4096)
        while not has_written(running):
            agent.serf("event", "-coalesce=false", "x")
        for _ in range(20):
            agent.serf("event", "-coalesce=false", "x", "y" * 400)
        running.terminate()
        assert running.wait(timeout=20) == 143


def test_a_pipe_that_is_closed_ends_it_quietly(shared_cluster: list[Agent]) -> None:
    command = f'"{sys.executable}" -m txserf monitor -a {shared_cluster[0].rpc} -o jsonl | head -1'
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(["sh", "-c", command], env=environment(), text=True, **pipes) as running:  # type: ignore[call-overload]
        while running.poll() is None:
            shared_cluster[0].serf(
                "members"
            )  # so that the agent logs one more line, which can't be written
        printed, errors = running.communicate()
    assert printed.count("\n") == 1
    assert errors == ""


@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("argv", [["members", "-o", "json"], ["--help"]], ids=" ".join)
def test_an_output_of_which_only_the_beginning_can_be_written_is_1_and_one_line(
    shared_cluster: list[Agent], tmp_path: Path, argv: list[str], unbuffered: str
) -> None:
    environ = {"SERF_RPC_ADDR": shared_cluster[0].rpc, "PYTHONUNBUFFERED": unbuffered}
    with open(tmp_path / "out", "w") as file:
        done = subprocess.run(
            [sys.executable, "-m", "txserf", *argv],
            env=environment(environ), stdout=file, stderr=subprocess.PIPE, text=True, timeout=30,
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (100, 100)),
        )  # fmt: skip
    assert done.stderr == "txserf: cannot write the output: File too large\n"
    assert done.returncode == 1


# -- completion


def test_bash_completes_commands_names_of_members_and_statuses(
    shared_cluster: list[Agent], tmp_path: Path
) -> None:
    (tmp_path / "txserf").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m txserf "$@"\n')
    (tmp_path / "txserf").chmod(0o700)
    script = """
        eval "$(txserf completion bash)"
        COMP_WORDS=(txserf sh) COMP_CWORD=1; COMPREPLY=(); _txserf_completion txserf; echo "${COMPREPLY[@]}"
        COMP_WORDS=(txserf show n) COMP_CWORD=2; COMPREPLY=(); _txserf_completion txserf; echo "${COMPREPLY[@]}"
        COMP_WORDS=(txserf members l) COMP_CWORD=2; COMPREPLY=(); _txserf_completion txserf; echo "${COMPREPLY[@]}"
    """
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    environ = environment({"SERF_RPC_ADDR": shared_cluster[0].rpc, "PATH": path})
    done = subprocess.run(
        ["bash", "-c", script], env=environ, capture_output=True, text=True, timeout=30
    )
    assert (done.stdout, done.stderr) == ("show\nn1 n2\nleaving left\n", "")


# -- run and demo


def test_the_demo_shows_a_cluster_without_serf_and_its_page() -> None:
    with piped("demo") as running:
        assert running.stdout is not None
        shown = ""
        while "member web-12" not in shown and (line := running.stdout.readline()):
            shown += line
        page = re.search(r"^Web page: (http://127\.0\.0\.1:\d+/)$", shown, re.MULTILINE)
        assert page is not None, shown
        with urlopen(page[1], timeout=10) as answer:
            assert b"<html" in answer.read()
    assert "member web-12" in shown
