"""
IDs of queries that stay unique after a reconnect.

An agent counts from 1 on every connection, so a late ``respond`` of a `Client` would answer another
query. If the program has seen the IDs 1 to 3, it therefore sees the next connection's 1 as 4.
"""

_UNKNOWN_ID = 0  # agents refuse it like the ID of an expired query


class QueryIDs:
    """Translates between the IDs of the open connection and those that the program sees."""

    def __init__(self) -> None:
        self._highest = 0  # that the program has seen
        self._offset = 0  # the highest ID of all earlier connections

    def connection_made(self) -> None:
        self._offset = self._highest

    def for_program(self, agent_id: int) -> int:
        program_id = agent_id + self._offset
        self._highest = max(self._highest, program_id)
        return program_id

    def for_agent(self, program_id: int) -> int:
        if program_id <= self._offset:
            return _UNKNOWN_ID
        return program_id - self._offset
