"""Longer default timeouts for wallets, so that a busy machine does not look like a silent node."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.wallet.transport.endpoints import PATIENCE
from tests.fork_server import WALLET_TIMEOUT, WALLET_TIMEOUT_CONSTANTS, WALLET_TIMEOUT_FIELDS


@contextmanager
def extend_wallet_timeouts() -> Iterator[None]:
    """Extend the timeouts in this process, and in the commands that the fork server starts."""
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setenv(WALLET_TIMEOUT, str(TIMEOUT_S))
        for name in WALLET_TIMEOUT_FIELDS:
            stack.callback(object.__setattr__, PATIENCE, name, getattr(PATIENCE, name))
            object.__setattr__(PATIENCE, name, TIMEOUT_S)  # The default is a frozen instance.
        for module, name in WALLET_TIMEOUT_CONSTANTS.items():
            patch.setattr(import_module(module), name, TIMEOUT_S)
        yield
