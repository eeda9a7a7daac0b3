"""The SDK's documented names, and the earlier names that must keep working."""

import inspect
from typing import Any

import pytest

import tallystick
from tallystick import BlockingWallet, Wallet, WalletError
from tallystick.errors import NotAccepted, NotSent, NotTaken
from tallystick.wallet.transport.endpoints import Patience

RENAMED = {"let_go": "release", "end_of": "wait_for_outcome", "confirm_request": "verify_request"}


@pytest.mark.parametrize("kind", [Wallet, BlockingWallet])
@pytest.mark.parametrize(("old", "new"), RENAMED.items())
def test_renamed_method_keeps_old_alias(kind: type, old: str, new: str) -> None:
    assert getattr(kind, old) is getattr(kind, new)
    assert getattr(kind, new).__name__ == new


def test_renamed_class_keeps_old_alias() -> None:
    assert NotTaken is NotAccepted is tallystick.NotAccepted is tallystick.NotTaken
    assert issubclass(NotSent, NotTaken)
    assert Patience is tallystick.Timeouts


def test_error_sentence_attribute_is_alias_of_message() -> None:
    error = WalletError(sentence="first")
    assert (error.message, error.sentence, str(error)) == ("first", "first", "first")
    error.sentence = "second"
    assert error.message == "second"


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
        result: Any = wallet.let_go("digest", timeout_s=3)
    assert result == ("digest", {"timeout_s": 3})
