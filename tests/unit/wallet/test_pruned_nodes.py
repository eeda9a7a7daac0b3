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
from tests.books.ledgers import Holder, everyday
from tests.books.settlement import settlement_town
from tests.books.stage import BooksStage
from tests.unit.wallet.test_history import network_of

FOREIGN = Denied("foreign", RejectReason.FOREIGN_ACCOUNT)


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), settlement_town().town) as stage:
        yield stage


def pruned_wallet(stage: BooksStage, holder: Holder, refusal: Exception) -> Wallet:
    """Return a wallet with a bound token, whose nodes answer every lookup with `refusal`."""

    async def refuse(*_: object) -> None:
        raise refusal

    async def height(_: float) -> int:
        return stage.town.ledger.height

    network = network_of(stage)
    network = replace(network, endpoints=network.books)
    wallet = Wallet(network, None, holder.account, stage.customer(holder))
    wallet.reader.first = refuse
    wallet.reader.height = wallet.books._nodes.height = height
    return wallet


def payment_id(name: str) -> bytes:
    ledger = settlement_town()
    place = ledger.places[name]
    (block,) = (block for block in ledger.town.blocks if block.header.height == place.height)
    return decode(block.bodies[place.index]).id


@pytest.mark.parametrize("refusal", [FOREIGN, Archived("pruned")])
async def test_other_parties_list_authorizations_and_deals(stage, refusal):
    ledger = settlement_town()
    async with pruned_wallet(stage, ledger.shop, refusal) as shop:
        assert [str(item.amount) for item in await shop.authorizations()] == ["33.00"]
        assert isinstance(await shop.resolve(ledger.alice.account, payment_id("open")), Interim)
        captured = await shop.resolve(ledger.alice.account, payment_id("authorized"))
        assert (type(captured), str(captured.amount)) == (Settled, "95.00")
    async with pruned_wallet(stage, ledger.alice, refusal) as alice:
        assert len(await alice.pending_deals(awaiting_me=True)) == 1


@pytest.mark.parametrize("name", ["held", "declined"])
async def test_payee_cannot_resolve_confidential_outcomes(stage, name):
    ledger = settlement_town()
    async with pruned_wallet(stage, ledger.shop, FOREIGN) as shop:
        with pytest.raises(Denied):
            await shop.resolve(ledger.alice.account, payment_id(name))


async def test_payer_resolves_pruned_and_unused_ids(stage, monkeypatch):
    async def refuse(*_: object) -> None:
        raise Archived("pruned")

    monkeypatch.setattr(OutcomePoller, "_receipt", refuse)
    alice = settlement_town().alice
    async with pruned_wallet(stage, alice, Archived("pruned")) as wallet:
        outcome = await wallet.resolve(alice.account, payment_id("split"))
        assert isinstance(outcome, Settled)
        signed = decode(outcome.receipt.transaction)
        polled = await wallet.resolve(outcome.reference, transaction=signed, timeout_s=0)
        assert polled.receipt == outcome.receipt
        with pytest.raises(NotFound):
            await wallet.resolve(alice.account, b"u" * 32)
        with pytest.raises(Archived):
            await wallet.resolve(alice.account, payment_id("split"), digest=b"d" * 32)


async def test_history_lists_withheld_receipt_of_pruned_payment_as_unknown(tmp_path):
    day = everyday()
    with BooksStage(tmp_path, day.town) as stage:
        async with pruned_wallet(stage, day.alice, Archived("pruned")) as wallet:
            wallet.books._nodes.first = wallet.reader.first
            (entry,) = await wallet.history(limit=1, status="rejected", receipts=True)
    assert (entry.status, entry.receipt, entry.moved) == ("unknown", None, 0)
