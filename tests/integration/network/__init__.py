"""
The network lab: real agents in network namespaces that lose packets.

``python -m tests.integration.network --help`` shows how to run it. ``scenarios.py`` repeats known
faults, and ``random_run.py`` looks for new ones. Every run also fails if an agent panics.

After a failure, or with ``--keep``, the lab prints the name of a folder. It contains a folder for
every node, with these files:

``agent.log``, ``txserf.log``
    The log of the agent, and that of ``txserf run`` if the node runs it.
``agent.calls``, ``txserf.calls``
    Every call of the agent's own handler, and of txserf's handler. A line contains the time, the
    type of the event, and the payload or the names of the members. Without a handler, the file is
    empty.
``history.json``
    The agent's member list, txserf's view and the template's file, twice a second. Only the random
    run writes it, at its end, for the nodes that ``history.py`` checks.
"""
