"""``examples/certificates.sh``, which creates the files of the guide to TLS."""

import shutil
import stat
import subprocess
from pathlib import Path

import pytest

from tests.helpers.paths import ROOT

pytestmark = [
    pytest.mark.linux,
    pytest.mark.subprocess,
    pytest.mark.slow_or_extra,
    pytest.mark.skipif(not shutil.which("openssl"), reason="it needs openssl"),
]


def test_other_users_can_read_only_the_certificate_of_the_authority(tmp_path: Path) -> None:
    subprocess.run(["sh", ROOT / "examples" / "certificates.sh"], cwd=tmp_path, check=True)

    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()}
    assert modes.pop("ca.pem") == 0o644
    assert modes.keys() >= {"agent.pem", "own.pem", "clients.pem"}
    assert set(modes.values()) == {0o600}
