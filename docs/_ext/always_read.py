"""
Read every page in every build, so that what comes from the code is always current.

Sphinx would skip an unchanged page. It does not know the modules behind a table, or their imports.
"""

from sphinx.application import Sphinx
from sphinx.util.typing import ExtensionMetadata


def setup(app: Sphinx) -> ExtensionMetadata:
    app.connect("env-get-outdated", lambda _app, env, *_: env.found_docs)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
