"""Every leg has its own position in streams and histories, and can be refunded in parts."""

from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from decimal import Decimal
from types import SimpleNamespace

import pytest

from tallystick.network.proofs.payment_refs import encode_refund_reference
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.refund_ids import refund_label, unkeyed_label
from tallystick.wallet.errors import NotSent
from tallystick.wallet.history.entries import parse_position
from tallystick.wallet.payment_requests import refunds
from tests.books.event_stream_client import EventStreamClient
from tests.books.harness import BooksHarness
from tests.books.settlement import shared_settlement_scenario
from tests.unit.wallet.books_network import build_network_file


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksHarness]:
    with BooksHarness(
        tmp_path_factory.mktemp("books"), shared_settlement_scenario().fake_ledger
    ) as books:
        yield books


@pytest.fixture
async def shop(harness: BooksHarness) -> AsyncIterator[Wallet]:
    holder = shared_settlement_scenario().shop
    async with Wallet(
        build_network_file(harness), None, holder.account, harness.customer(holder)
    ) as wallet:
        yield wallet


def split_position() -> str:
    """Return the position of a split that pays the shop 10.00 USD and 5.00 EUR, in legs 1 and 2."""
    return str(shared_settlement_scenario().places["split"])


@pytest.mark.parametrize("receipts", [True, False])
async def test_stream_resumes_with_next_leg(shop, receipts):
    handled, cursor = [], "0"
    for _ in range(5):
        async with shop.incoming(after=cursor, receipts=receipts) as payments:
            entry = await anext(payments)
            assert payments.place == entry.place
        handled.append(f"{entry.amount} {entry.asset}")
        cursor = entry.place
    assert handled == ["10.00 USD", "5.00 EUR", "0.01 USD", "0.01 EUR", "95.00 USD"]
    assert cursor == str(shared_settlement_scenario().places["captured"])


async def test_cursor_without_leg_number_resumes_after_all_legs(shop):
    async with shop.incoming(after=split_position()) as payments:
        assert (await anext(payments)).payment_place == str(
            shared_settlement_scenario().places["wide"]
        )


async def test_cursor_is_independent_of_filter_and_receipts(shop):
    for options in ({}, {"receipts": True}):
        (entry,) = await shop.history(limit=1, newest_first=False, asset="EUR", **options)
        assert entry.place == entry.cursor == f"{split_position()}.5"


@pytest.mark.parametrize("receipts", [True, False])
async def test_payer_resumes_history_and_events_at_any_leg(harness, receipts):
    alice = shared_settlement_scenario().alice
    async with Wallet(
        build_network_file(harness), None, alice.account, harness.customer(alice)
    ) as wallet:
        entries = await wallet.history(limit=6, newest_first=False, receipts=receipts)
        first, second, third = (entry for entry in entries if entry.place == split_position())
        assert [entry.cursor[-2:] for entry in (first, second, third)] == [".0", ".2", ".4"]
        later = await wallet.history(limit=1, newest_first=False, after=first.cursor)
        assert later == [second, third]
        assert await wallet.history(limit=1, before=third.cursor) == [second, first]
        async with aclosing(wallet.books.events(alice.account, second.cursor)) as events:
            assert await anext(events) == third


def test_http_history_and_stream_accept_cursors(harness):
    holder, position = shared_settlement_scenario().shop, split_position()
    path, token = f"/v1/accounts/{holder.account.hex()}", harness.customer(holder)
    for query, cursor in ((f"order=oldest&after={position}.3", 5), (f"before={position}.5", 3)):
        (line,) = harness.get(f"{path}/history?limit=1&{query}", token).document["lines"]
        assert (line["place"], line["cursor"]) == (position, f"{position}.{cursor}")
    assert harness.get(f"/v1/receipts/{position}.3", token).status == 200
    with EventStreamClient(harness.edge, f"{path}/stream?from=0", token) as listener:
        assert [listener.read_data_event().id for _ in range(2)] == [f"{position}.3", position]
    with EventStreamClient(harness.edge, f"{path}/stream?from={position}.3", token) as listener:
        assert listener.read_data_event().document["asset"] == "EUR"


async def test_refund_selects_leg_by_its_position(shop):
    entry = await refunds._fetch_proven_payment(shop, f"{split_position()}.5", None)
    assert (entry.amount, entry.asset) == (Decimal("5.00"), "EUR")
    assert (await refunds._fetch_proven_payment(shop, entry, 1)).asset == "USD"
    with pytest.raises(NotSent, match="is leg 2, not leg 1"):
        await refunds._fetch_proven_payment(shop, entry.place, 1)
    with pytest.raises(NotSent, match=r"leg 1 .* and leg 2"):
        await refunds._fetch_proven_payment(shop, split_position(), None)


async def test_deal_refund_with_idempotency_key_needs_no_request_and_detects_repeats(harness):
    ledger = shared_settlement_scenario()
    carol = ledger.carol
    async with Wallet(
        build_network_file(harness), None, carol.account, harness.customer(carol)
    ) as wallet:
        leg = await refunds._fetch_proven_payment(wallet, str(ledger.places["matched"]), None)
        first, second = (
            refunds._build_refund_labels(wallet, leg, name, None) for name in ("a", "b")
        )

    def make_earlier_refund(label: bytes) -> SimpleNamespace:
        name = encode_refund_reference(*parse_position(leg.place), label)
        raw = ledger.fake_ledger.make_transfer(carol, ledger.alice, 1, payload_root=name)
        return SimpleNamespace(receipt=SimpleNamespace(transaction=raw))

    assert refunds._has_label(make_earlier_refund(first[0]), leg, "a", first)
    assert not refunds._has_label(make_earlier_refund(first[0]), leg, "b", second)
    keyed_refund = make_earlier_refund(refund_label(leg.place, "a", b"secret"))
    with pytest.raises(NotSent, match="requires the text of the payment request"):
        refunds._has_label(keyed_refund, leg, "a", first)


async def test_named_refund_of_a_gateway_payment_needs_no_request(shop):
    id_ = derive_payment_id("pacs.008", "eb6305c9-1f7f-49de-aed0-16487c27b42d")
    payment = SimpleNamespace(id=id_, payment_place="3-0", request=b"f" * 32, legs=())
    assert refunds._build_refund_labels(shop, payment, "a", None) == [unkeyed_label("3-0", "a")]
