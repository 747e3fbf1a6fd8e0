"""A folder for ``$PYTHONPATH`` that hides the extra "tls"."""
