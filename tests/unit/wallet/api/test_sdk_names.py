"""`BlockingWallet` has the methods of `Wallet`."""

import inspect
from typing import Any

from tallystick import BlockingWallet, Wallet


def test_blocking_methods_are_sync_with_same_signatures() -> None:
    for name, method in inspect.getmembers(BlockingWallet, inspect.isfunction):
        if name.startswith("_"):
            continue
        assert not inspect.iscoroutinefunction(method), name
        original = inspect.signature(getattr(Wallet, name))
        assert inspect.signature(method).parameters == original.parameters, name


def test_blocking_wallet_calls_subclass_overrides() -> None:
    class OfflineWallet(Wallet):
        def __init__(self) -> None:
            pass

        async def release(self, payment: Any, **options: Any) -> Any:
            return payment, options

        async def close(self) -> None:
            pass

    with BlockingWallet(OfflineWallet()) as wallet:
        result: Any = wallet.release("digest", timeout_s=3)
    assert result == ("digest", {"timeout_s": 3})
