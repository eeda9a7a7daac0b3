"""Fixtures shared by the tests of `cli`."""

from tests.unit.logging_state import restore_logging  # noqa: F401
