"""Arguments of the wrong type raise a clear error before anything is sent."""

from pathlib import Path
from typing import Any

import pytest

from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile, BadKeystore, NotSent, Unreachable
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.endpoints import Timeouts
from tallystick.wallet.transport.network_file import EndpointEntry, NetworkFile
from tests.unit.wallet.networks import small_network

NETWORK = small_network()
FILE = NetworkFile(
    "small", NETWORK.genesis, (EndpointEntry("n", "https://127.0.0.1:1", "00" * 32),)
)
CREDITOR = NETWORK.accounts[2]


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"amount": 12.5}, "not the float 12.5"),
        ({"amount": 12}, "not the int 12"),
        ({"amount": None}, "not None"),
        ({"creditor": NETWORK.signers[2]}, "not a LocalSigner"),
        ({"creditor": NETWORK.signers[2].key}, "public key"),
        ({"creditor": "bank-b"}, "not an account"),
        ({"id": 5}, "not the int 5"),
        ({"id": b"INV-7"}, "your own reference as a string"),
        ({"wait": "done"}, "received, accepted, ordered, final"),
        ({"asset": "usd"}, "it has JPY, USD"),
    ],
)
async def test_wrong_payment_argument_types_give_clear_errors(
    changes: dict[str, Any], said: str
) -> None:
    fields = {"creditor": CREDITOR, "amount": "4.00", "asset": "USD"} | changes
    async with Wallet(FILE, NETWORK.signers[1]) as wallet:
        with pytest.raises(NotSent, match=said):
            await wallet.pay(**fields)


async def test_unverifiable_asset_raises_unreachable_error() -> None:
    """The asset may have been added after genesis. In that case the payment is valid and the nodes
    are just unreachable.
    """
    timeouts = Timeouts(pause_s=0.01, pause_s_max=0.02, unreachable_s=0.1)
    async with Wallet(FILE, NETWORK.signers[1], timeouts=timeouts) as wallet:
        with pytest.raises(Unreachable):
            await wallet.pay(CREDITOR, "4.00", "GBP")


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ([NETWORK.signers[2]], "pass the signer's `key`"),
        (NETWORK.signers[2].key, "not bytes"),
        ([NETWORK.signers[2].key.hex()], "fromhex"),
        (NETWORK.signers[2], "not a LocalSigner"),
    ],
)
async def test_wrong_key_types_give_clear_errors(keys: Any, said: str) -> None:
    async with Wallet(FILE, NETWORK.signers[0]) as wallet:
        with pytest.raises(NotSent, match=said):
            await wallet.open_account(keys)


def test_token_must_be_text_not_path(tmp_path: Path) -> None:
    path = tmp_path / "bank-a.jwt"
    path.write_text("a.b.c\n")
    for token in (path, str(path), b"a.b.c"):
        with pytest.raises(BadFile, match="token"):
            Wallet(FILE, token=token)  # type: ignore[arg-type]
    Wallet(FILE, token=path.read_text())


def test_private_key_must_be_bytes() -> None:
    with pytest.raises(BadKeystore, match="not text"):
        LocalSigner("00" * 32)  # type: ignore[arg-type]
