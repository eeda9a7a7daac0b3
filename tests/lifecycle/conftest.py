"""Gives the assertions in the shared checks pytest's detailed failure messages."""

import pytest

pytest.register_assert_rewrite(
    *(f"tests.lifecycle.{name}" for name in ("actions", "conformance", "readers", "senders"))
)
