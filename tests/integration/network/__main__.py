"""Test txserf with real agents on a private network that fails. This does not need root."""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.helpers.agents import SerfMissing, serf_binary
from tests.helpers.paths import ROOT
from tests.helpers.user_settings import python_path
from tests.integration.network.lab import UNSHARE, Lab, why_unavailable
from tests.integration.network.random_run import random_run
from tests.integration.network.scenarios import SCENARIOS


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.integration.network", description=__doc__)
    known = [*SCENARIOS, "random"]
    parser.add_argument(
        "names",
        nargs="*",
        default=list(SCENARIOS),
        metavar="NAME",
        help=f"{', '.join(known)} (default: all except for random)",
    )
    parser.add_argument("--minutes", type=float, default=20, help="of random (default: 20)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of random")
    parser.add_argument("--keep", action="store_true", help="keep the logs after a success, too")
    # With this option, the program calls itself inside the new namespaces.
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    for name in options.names:
        if name not in known:
            parser.error(f"{name!r} is not a scenario; use {', '.join(known)}")
    return options


def run_in_namespaces(name: str, options: argparse.Namespace) -> bool:
    """Run a scenario in a lab of its own, and return whether it has passed."""
    start = time.monotonic()
    folder = tempfile.mkdtemp(prefix=f"txserf-{name}-")
    arguments = [f"--inside={folder}", f"--minutes={options.minutes}", f"--seed={options.seed}"]
    with subprocess.Popen(
        [*UNSHARE, sys.executable, "-u", "-m", "tests.integration.network", name, *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            print(f"{name}: {line}", end="", flush=True)

    passed = process.returncode == 0
    if passed:
        result = f"passed in {time.monotonic() - start:.0f} s"
    else:
        result = "FAILED"
    if passed and not options.keep:
        shutil.rmtree(folder)
    else:
        result += f"; the logs are in {folder}"
    print(f"{name}: {result}", flush=True)
    return passed


def main() -> int:
    options = parse_arguments()
    if options.inside:
        (name,) = options.names
        lab = Lab(options.inside)
        try:
            if name == "random":
                random_run(lab, options.minutes, options.seed)
            else:
                SCENARIOS[name](lab)
        finally:
            lab.check_no_panic()  # This may also explain another failure.
        return 0

    os.environ["PATH"] += ":/usr/sbin:/sbin"  # Debian has nft on the PATH of root only.
    # The nodes run this checkout.
    os.environ["PYTHONPATH"] = python_path(ROOT)
    reason = why_unavailable()
    if reason:
        print(f"SKIPPED the network lab needs user namespaces, iproute2 and nftables: {reason}")
        return 0
    try:
        os.environ["SERF_BINARY"] = str(serf_binary())  # Nothing can be downloaded in a lab.
    except SerfMissing as error:
        print(f"SKIPPED the network lab: {error}")
        return 0

    with ThreadPoolExecutor(len(options.names)) as pool:
        runs = [pool.submit(run_in_namespaces, name, options) for name in options.names]
    if all(run.result() for run in runs):
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())
