"""The HTTP server of ``--http``: the API, the metrics and the page."""
