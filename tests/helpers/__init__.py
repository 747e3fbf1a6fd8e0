"""What the tests of several folders share: base classes, fixtures, agents and processes."""
