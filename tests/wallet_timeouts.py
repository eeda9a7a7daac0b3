"""Longer default timeouts for the wallets in the test's process."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.wallet.transport.endpoints import PATIENCE


def extend_timeouts(stack: ExitStack) -> None:
    """Let wallets wait for a busy machine. With only one node, they cannot turn to another."""
    for name in ("connect_s", "answer_s"):
        stack.callback(object.__setattr__, PATIENCE, name, getattr(PATIENCE, name))
        object.__setattr__(PATIENCE, name, TIMEOUT_S)  # The default argument is a frozen instance.


@pytest.fixture(scope="module", autouse=True)
def long_wallet_timeouts() -> Iterator[None]:
    """Extend the timeouts in each module that imports this fixture."""
    with ExitStack() as stack:
        extend_timeouts(stack)
        yield
