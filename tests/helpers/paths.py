"""The folders of this checkout."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
APPLICATIONS = ROOT / "examples" / "applications"
