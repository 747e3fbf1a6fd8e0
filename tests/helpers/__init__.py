"""What the tests of several folders share: fake and real agents, processes and settings."""
