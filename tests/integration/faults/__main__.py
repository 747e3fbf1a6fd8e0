"""Repeat the random tests of this folder with other seeds."""

import argparse
import os
import random
import subprocess
import sys
import time


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.integration.faults", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="how long to run (default: 10)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="the first seed")
    options = parser.parse_args()

    folder = os.path.dirname(__file__)
    command = [sys.executable, "-m", "pytest", "-q", "-m", "", "--timeout=0", folder]
    deadline = time.monotonic() + 60 * options.minutes
    seed = options.seed
    while time.monotonic() < deadline:
        print(f"seed {seed}", flush=True)
        exit_code = subprocess.call(command, env={**os.environ, "FAULTS_SEED": str(seed)})
        if exit_code != 0:
            return exit_code
        seed += 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
