"""Tests that the web3 provider continues past a transaction type that was added in a later
release.
"""

from types import SimpleNamespace
from typing import Any

import pytest

from tallystick.network.ethereum.erc20 import AssetRegistry
from tallystick.network.ethereum.errors import RpcError
from tallystick.network.ethereum.json_objects import log_to_json
from tallystick.network.ethereum.ledger_port import EthereumPayment
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt
from tallystick.wallet.web3.verified_reads import VerifiedReads
from vectors.examples import ExampleNetwork
from vectors.receipts import ReceiptBuilder
from vectors.receipts_v2 import make_receipt_v2, make_unknown_kind_receipt

BUILDER = ReceiptBuilder(ExampleNetwork())
ASSETS = AssetRegistry(BUILDER.network.genesis)
TRANSFER = BUILDER.transfer()
KNOWN = make_receipt_v2(BUILDER, TRANSFER)
LATER_PLACE = 0, 7
KNOWN_PLACE = KNOWN.outcome.height, KNOWN.outcome.index


def build_log(place: tuple[int, int]) -> Any:
    payment = EthereumPayment(
        KNOWN.outcome.digest,
        *place,
        bytes(32),
        0,
        TRANSFER.account,
        TRANSFER.creditor,
        TRANSFER.asset,
        TRANSFER.amount_minor,
        settled=True,
    )
    return log_to_json(payment, ASSETS)


def make_proven_reads(response: object) -> VerifiedReads:
    """Return a `VerifiedReads` whose fake books service returns `response` and has receipts for
    both positions.
    """
    exponents = {asset.code: asset.exponent for asset in BUILDER.network.genesis.assets}
    receipts = {LATER_PLACE: make_unknown_kind_receipt(BUILDER), KNOWN_PLACE: KNOWN}

    async def fake_ask(*_: object, **__: object) -> object:
        return response

    async def fake_payments(places: list[tuple[int, int]]) -> object:
        return {place: outcome_from_receipt(receipts[place], exponents) for place in places}

    async def skip_check(*_: object) -> None: ...

    proven = VerifiedReads(
        None, SimpleNamespace(call_method=fake_ask), SimpleNamespace(check=skip_check), ASSETS
    )
    proven._proofs = SimpleNamespace(fetch_outcomes=fake_payments)
    return proven


async def test_events_of_unknown_kind_are_omitted() -> None:
    later = [build_log(LATER_PLACE), build_log(LATER_PLACE) | {"topics": []}]
    (log,) = await make_proven_reads([*later, build_log(KNOWN_PLACE)]).get_logs([{}])
    assert int(log["blockNumber"], 16) == KNOWN.outcome.height


async def test_malformed_event_of_known_kind_is_rejected() -> None:
    with pytest.raises(Untrusted):
        await make_proven_reads([build_log(KNOWN_PLACE) | {"topics": []}]).get_logs([{}])


async def test_receipt_of_unknown_kind_reports_newer_release() -> None:
    with pytest.raises(RpcError, match="newer release"):
        await make_proven_reads(build_log(LATER_PLACE)).get_receipt(["0x" + "00" * 32])
