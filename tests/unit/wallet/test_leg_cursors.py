"""Every leg has its own position in streams and histories, and can be refunded in parts."""

from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from decimal import Decimal
from types import SimpleNamespace

import pytest

from tallystick.network.proofs.payment_refs import refund_name
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.refund_ids import refund_label
from tallystick.wallet.errors import NotSent
from tallystick.wallet.history.entries import place_from
from tallystick.wallet.payment_requests import refunds
from tests.books.listener import Listener
from tests.books.settlement import settlement_town
from tests.books.stage import BooksStage
from tests.unit.wallet.test_history import network_of


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), settlement_town().town) as stage:
        yield stage


@pytest.fixture
async def shop(stage: BooksStage) -> AsyncIterator[Wallet]:
    holder = settlement_town().shop
    async with Wallet(network_of(stage), None, holder.account, stage.customer(holder)) as wallet:
        yield wallet


def split_place() -> str:
    """Return the position of a split that pays the shop 10.00 USD and 5.00 EUR, in legs 1 and 2."""
    return str(settlement_town().places["split"])


@pytest.mark.parametrize("receipts", [True, False])
async def test_stream_resumes_with_next_leg(shop, receipts):
    handled, after = [], "0"
    for _ in range(5):
        async with shop.incoming(after=after, receipts=receipts) as payments:
            entry = await anext(payments)
            assert payments.place == entry.place
        handled.append(f"{entry.amount} {entry.asset}")
        after = entry.place
    assert handled == ["10.00 USD", "5.00 EUR", "0.01 USD", "0.01 EUR", "95.00 USD"]
    assert after == str(settlement_town().places["captured"])


async def test_position_without_number_resumes_after_all_legs(shop):
    async with shop.incoming(after=split_place()) as payments:
        assert (await anext(payments)).payment_place == str(settlement_town().places["wide"])


async def test_place_does_not_depend_on_filter_or_receipts(shop):
    for options in ({}, {"receipts": True}):
        (entry,) = await shop.history(limit=1, newest_first=False, asset="EUR", **options)
        assert entry.place == entry.cursor == f"{split_place()}.5"


@pytest.mark.parametrize("receipts", [True, False])
async def test_payer_resumes_history_and_events_at_any_leg(stage, receipts):
    alice = settlement_town().alice
    async with Wallet(network_of(stage), None, alice.account, stage.customer(alice)) as wallet:
        entries = await wallet.history(limit=6, newest_first=False, receipts=receipts)
        first, second, third = (entry for entry in entries if entry.place == split_place())
        assert [entry.cursor[-2:] for entry in (first, second, third)] == [".0", ".2", ".4"]
        later = await wallet.history(limit=1, newest_first=False, after=first.cursor)
        assert later == [second, third]
        assert await wallet.history(limit=1, before=third.cursor) == [second, first]
        async with aclosing(wallet.books.events(alice.account, second.cursor)) as events:
            assert await anext(events) == third


def test_http_history_and_stream_accept_cursors(stage):
    holder, place = settlement_town().shop, split_place()
    path, token = f"/v1/accounts/{holder.account.hex()}", stage.customer(holder)
    for query, cursor in ((f"order=oldest&after={place}.3", 5), (f"before={place}.5", 3)):
        (line,) = stage.get(f"{path}/history?limit=1&{query}", token).document["lines"]
        assert (line["place"], line["cursor"]) == (place, f"{place}.{cursor}")
    assert stage.get(f"/v1/receipts/{place}.3", token).status == 200
    with Listener(stage.edge, f"{path}/stream?from=0", token) as listener:
        assert [listener.tell().id for _ in range(2)] == [f"{place}.3", place]
    with Listener(stage.edge, f"{path}/stream?from={place}.3", token) as listener:
        assert listener.tell().document["asset"] == "EUR"


async def test_refund_selects_leg_by_its_position(shop):
    entry = await refunds._proven(shop, f"{split_place()}.5", None)
    assert (entry.amount, entry.asset) == (Decimal("5.00"), "EUR")
    assert (await refunds._proven(shop, entry, 1)).asset == "USD"
    with pytest.raises(NotSent, match="is leg 2, not leg 1"):
        await refunds._proven(shop, entry.place, 1)
    with pytest.raises(NotSent, match=r"leg 1 .* and leg 2"):
        await refunds._proven(shop, split_place(), None)


async def test_named_refund_of_deal_needs_no_request_and_recognizes_repeats(stage):
    ledger = settlement_town()
    carol = ledger.carol
    async with Wallet(network_of(stage), None, carol.account, stage.customer(carol)) as wallet:
        leg = await refunds._proven(wallet, str(ledger.places["matched"]), None)
        first, second = (refunds._labels(wallet, leg, name, None) for name in ("a", "b"))

    def earlier_refund(label: bytes) -> SimpleNamespace:
        name = refund_name(*place_from(leg.place), label)
        raw = ledger.town.pays(carol, ledger.alice, 1, payload_root=name)
        return SimpleNamespace(receipt=SimpleNamespace(transaction=raw))

    assert refunds._has_label(earlier_refund(first[0]), leg, "a", first)
    assert not refunds._has_label(earlier_refund(first[0]), leg, "b", second)
    keyed = earlier_refund(refund_label(leg.place, "a", b"secret"))
    with pytest.raises(NotSent, match="requires the text of the payment request"):
        refunds._has_label(keyed, leg, "a", first)
