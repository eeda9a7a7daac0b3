"""Tests that the web3 provider continues past a transaction type that was added in a later
release.
"""

from types import SimpleNamespace
from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import Assets
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.json_objects import log_document
from tallystick.network.ethereum.ledger_port import EthereumPayment
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.response_checks import outcome_of
from tallystick.wallet.web3.verified_reads import ProvenReads
from vectors.examples import Network
from vectors.receipts import ReceiptBuilder
from vectors.receipts_v2 import of_later_kind, receipt2

MAKE = ReceiptBuilder(Network())
ASSETS = Assets(MAKE.network.genesis)
TRANSFER = MAKE.transfer()
KNOWN = receipt2(MAKE, TRANSFER)
LATER_PLACE = 0, 7
KNOWN_PLACE = KNOWN.outcome.height, KNOWN.outcome.index


def log_at(place: tuple[int, int]) -> Any:
    payment = EthereumPayment(
        KNOWN.outcome.digest, *place, bytes(32), 0, TRANSFER.account, TRANSFER.creditor,
        TRANSFER.asset, TRANSFER.amount_minor, settled=True,
    )  # fmt: skip
    return log_document(payment, ASSETS)


def reads(response: object) -> ProvenReads:
    """Return a `ProvenReads` whose fake books service returns `response` and has receipts for both
    positions.
    """
    exponents = {each.code: each.exponent for each in MAKE.network.genesis.assets}
    receipts = {LATER_PLACE: of_later_kind(MAKE), KNOWN_PLACE: KNOWN}

    async def ask(*_: object, **__: object) -> object:
        return response

    async def payments(places: list[tuple[int, int]]) -> object:
        return {place: outcome_of(receipts[place], exponents) for place in places}

    async def check(*_: object) -> None: ...

    found = ProvenReads(None, SimpleNamespace(ask=ask), SimpleNamespace(check=check), ASSETS)
    found._proofs = SimpleNamespace(payments=payments)
    return found


async def test_its_events_are_omitted_whatever_their_shape() -> None:
    later = [log_at(LATER_PLACE), log_at(LATER_PLACE) | {"topics": []}]
    (log,) = await reads([*later, log_at(KNOWN_PLACE)]).logs([{}])
    assert int(log["blockNumber"], 16) == KNOWN.outcome.height


async def test_a_malformed_event_of_a_known_kind_is_still_refused() -> None:
    with pytest.raises(Untrusted):
        await reads([log_at(KNOWN_PLACE) | {"topics": []}]).logs([{}])


async def test_a_query_for_its_receipt_names_the_cause() -> None:
    with pytest.raises(RpcError, match="newer release"):
        await reads(log_at(LATER_PLACE)).receipt(["0x" + "00" * 32])
