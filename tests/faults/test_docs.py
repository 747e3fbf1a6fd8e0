"""The tests that ``docs/developing.rst`` refers to."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_all_referenced_tests_exist() -> None:
    page = (ROOT / "docs" / "developing.rst").read_text()
    references = re.findall(r"``(tests/[\w/]+\.py):\s+(test_\w+)``", page)
    assert len(references) > 5

    missing = []
    for path, name in references:
        if f"def {name}(" not in (ROOT / path).read_text():
            missing.append(f"{path}: {name}")
    assert missing == []
