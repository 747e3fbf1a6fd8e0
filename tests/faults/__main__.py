"""Repeat the random tests of this folder with other numbers: ``python -m tests.faults --minutes 10``."""

from __future__ import annotations

import argparse
import os
import random
import subprocess
import sys
import time


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.faults", description=(__doc__ or "").partition(":")[0]
    )
    parser.add_argument("--minutes", type=float, default=10.0, help="how long (default: 10)")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="of the first round"
    )
    options = parser.parse_args()
    end, seed, code = time.monotonic() + 60 * options.minutes, options.seed, 0
    while not code and time.monotonic() < end:
        print(f"seed {seed}", flush=True)
        environment = {**os.environ, "FAULTS_SEED": str(seed)}
        command = [sys.executable, "-m", "pytest", "-q", "--timeout=0", os.path.dirname(__file__)]
        code, seed = subprocess.run(command, env=environment).returncode, seed + 1
    return code


if __name__ == "__main__":
    sys.exit(main())
