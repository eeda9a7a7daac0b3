"""The SDK reads from the books service what the nodes have pruned, with a bound token."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim, Settled
from tallystick.wallet.errors import Archived, Denied, NotFound
from tallystick.wallet.submission.outcome_lookup import OutcomePoller
from tests.books.harness import BooksHarness
from tests.books.ledgers import AccountHolder, build_everyday_scenario
from tests.books.settlement import shared_settlement_scenario
from tests.unit.wallet.books_network import build_network_file

FOREIGN = Denied("foreign", RejectReason.FOREIGN_ACCOUNT)


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksHarness]:
    with BooksHarness(
        tmp_path_factory.mktemp("books"), shared_settlement_scenario().fake_ledger
    ) as harness:
        yield harness


def pruned_wallet(harness: BooksHarness, holder: AccountHolder, refusal: Exception) -> Wallet:
    """Return a wallet with a bound token, whose nodes answer every lookup with `refusal`."""

    async def refuse(*_: object) -> None:
        raise refusal

    async def get_height(_: float) -> int:
        return harness.fake_ledger.ledger.height

    network = build_network_file(harness)
    network = replace(network, endpoints=network.books)
    wallet = Wallet(network, None, holder.account, harness.customer(holder))
    wallet.reader.first = refuse
    wallet.reader.height = wallet.books._nodes.height = get_height
    return wallet


def payment_id(name: str) -> bytes:
    ledger = shared_settlement_scenario()
    place = ledger.places[name]
    (block,) = (block for block in ledger.fake_ledger.blocks if block.header.height == place.height)
    return decode(block.bodies[place.index]).id


@pytest.mark.parametrize("refusal", [FOREIGN, Archived("pruned")])
async def test_counterparties_can_list_authorizations_and_deals(harness, refusal):
    ledger = shared_settlement_scenario()
    async with pruned_wallet(harness, ledger.shop, refusal) as shop:
        assert [str(item.amount) for item in await shop.authorizations()] == ["33.00"]
        assert isinstance(
            await shop.fetch_outcome(ledger.alice.account, payment_id("open")), Interim
        )
        captured = await shop.fetch_outcome(ledger.alice.account, payment_id("authorized"))
        assert (type(captured), str(captured.amount)) == (Settled, "95.00")
    async with pruned_wallet(harness, ledger.alice, refusal) as alice:
        assert len(await alice.pending_deals(awaiting_me=True)) == 1


@pytest.mark.parametrize("name", ["held", "declined"])
async def test_payee_cannot_resolve_confidential_outcomes(harness, name):
    ledger = shared_settlement_scenario()
    async with pruned_wallet(harness, ledger.shop, FOREIGN) as shop:
        with pytest.raises(Denied):
            await shop.fetch_outcome(ledger.alice.account, payment_id(name))


async def test_payer_resolves_pruned_and_unused_ids(harness, monkeypatch):
    async def refuse(*_: object) -> None:
        raise Archived("pruned")

    monkeypatch.setattr(OutcomePoller, "_fetch_receipt", refuse)
    alice = shared_settlement_scenario().alice
    async with pruned_wallet(harness, alice, Archived("pruned")) as wallet:
        outcome = await wallet.fetch_outcome(alice.account, payment_id("split"))
        assert isinstance(outcome, Settled)
        signed = decode(outcome.receipt.transaction)
        polled = await wallet.fetch_outcome(outcome.reference, transaction=signed, timeout_s=0)
        assert polled.receipt == outcome.receipt
        with pytest.raises(NotFound):
            await wallet.fetch_outcome(alice.account, b"u" * 32)
        with pytest.raises(Archived):
            await wallet.fetch_outcome(alice.account, payment_id("split"), digest=b"d" * 32)


async def test_withheld_pruned_receipt_is_listed_as_unknown(tmp_path):
    day = build_everyday_scenario()
    with BooksHarness(tmp_path, day.fake_ledger) as harness:
        async with pruned_wallet(harness, day.alice, Archived("pruned")) as wallet:
            wallet.books._nodes.first = wallet.reader.first
            (entry,) = await wallet.history(limit=1, status="rejected", receipts=True)
    assert (entry.status, entry.receipt, entry.moved) == ("unknown", None, 0)
