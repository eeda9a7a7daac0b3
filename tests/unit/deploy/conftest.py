"""Fixtures shared by the tests of `deploy`."""

from tests.unit.logging_state import restore_logging  # noqa: F401
