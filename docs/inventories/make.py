"""
Create the small intersphinx inventories in this folder from complete ones.

They only contain the names that our pages link to, and let the docs build without a network. If you
link to a new name, Sphinx reports that its target is not found. Then install Debian's packages
``python3-doc`` and ``twisted-doc``, and run::

    cd docs
    python inventories/make.py python=/usr/share/doc/python3/html/objects.inv \\
        twisted=/usr/share/doc/twisted-doc/html/objects.inv \\
        twisted-api=/usr/share/doc/twisted-doc/html/api/objects.inv
"""

import runpy
import sys
import tempfile
import zlib
from pathlib import Path

from docutils import nodes
from sphinx.application import Sphinx

HERE = Path(__file__).parent


def base_urls() -> dict[str, str]:
    """Return the URL of every project by its name in ``conf.py``."""
    config = runpy.run_path(str(HERE.parent / "conf.py"))
    return {name: url for name, (url, _) in config["intersphinx_mapping"].items()}


def linked_urls(inventories: dict[str, Path]) -> set[str]:
    """Build the docs with these inventories, and return all links, relative to their projects."""
    bases = base_urls()
    urls: set[str] = set()

    def collect_links(app: Sphinx, document: nodes.document, name: str) -> None:
        for reference in document.findall(nodes.reference):
            if "refuri" in reference:
                for base in bases.values():
                    urls.add(reference["refuri"].removeprefix(f"{base}/"))

    mapping = {name: (base, str(inventories[name])) for name, base in bases.items()}
    with tempfile.TemporaryDirectory() as output:
        settings = {"intersphinx_mapping": mapping}
        app = Sphinx(HERE.parent, HERE.parent, output, output, "dummy", settings, status=None)
        app.connect("doctree-resolved", collect_links)
        app.build()
    return urls


def filter_inventory(inventory: bytes, urls: set[str]) -> bytes:
    """Return an inventory that only contains the entries with these URLs."""
    *header, compressed = inventory.split(b"\n", 4)
    entries = ""
    for line in zlib.decompress(compressed).decode().splitlines():
        fields = line.split(" ", 4)
        if len(fields) < 5:
            continue
        name, _role, _priority, url, _title = fields
        if url.replace("$", name) in urls:
            entries += f"{line}\n"
    return b"\n".join([*header, zlib.compress(entries.encode(), level=9)])


def main(arguments: list[str]) -> None:
    inventories = {}
    for argument in arguments:
        name, filename = argument.split("=", 1)
        inventories[name] = Path(filename).absolute()

    urls = linked_urls(inventories)
    for name, path in inventories.items():
        filtered = filter_inventory(path.read_bytes(), urls)
        (HERE / f"{name}.inv").write_bytes(filtered)
        print(f"{name}.inv: {len(filtered)} bytes")


if __name__ == "__main__":
    main(sys.argv[1:])
