"""The service that ``txserf run`` and ``twistd txserf`` run. ``tap`` puts it together."""
