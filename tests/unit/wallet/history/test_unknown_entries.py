"""History entries from a future release do not break readers and never count as money received."""

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from tallystick.cli.account.history import _print_history, format_entry_line
from tallystick.cli.record.commands import _label_fields
from tallystick.cli.wallet_support.outcome_output import build_outcome_document, show_outcome
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history import event_stream
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.transport.endpoints import PATIENCE
from tallystick.wallet.verification.receipt_outcomes import outcome_from_receipt
from tallystick.wallet.verification.response_checks import Checker
from tests.books.tampering_proxy import TamperingProxy
from tests.unit.wallet.books_network import alice, day, folder, harness, tampering_proxy

__all__ = ["alice", "day", "folder", "harness", "tampering_proxy"]  # fixtures

FUTURE_SHAPES = {
    "status": {"status": "netted", "receipt": {"version": 9}},
    "no asset": {"asset": None, "exponent": None, "receipt": None},
    "several amounts": {"moved_minor": ["100", "200"], "receipt": {"version": 9}},
    "several parties": {"other": [], "receipt": None},
}


async def first_two_credits(wallet: Wallet) -> tuple[Entry, Entry]:
    lines = await wallet.history(limit=200, newest_first=False)
    first, second, *_ = (item for item in lines if item.received)
    return first, second


def override_entry(proxy: TamperingProxy, position: str, fields: dict[str, Any]) -> None:
    """Make the books service return other fields for the line and the receipt at a position."""

    def tamper(path: str, _: Any, document: Any) -> Any:
        if "lines" in document:
            return document | {"lines": [tamper(path, None, line) for line in document["lines"]]}
        if path.endswith(f"/v1/receipts/{position}") and "receipt" in fields:
            return {"version": 9}
        return document | fields if document.get("place") == position else document

    proxy.tamper = tamper


@pytest.mark.parametrize("receipts", [True, False])
@pytest.mark.parametrize("shape", FUTURE_SHAPES)
async def test_readers_skip_entry_from_later_release(
    alice: Wallet, tampering_proxy: TamperingProxy, shape: str, receipts: bool
) -> None:
    first, second = await first_two_credits(alice)
    count = len(await alice.history(limit=200))
    override_entry(tampering_proxy, first.place, FUTURE_SHAPES[shape])

    async with alice.incoming(after="0", receipts=receipts) as payments:
        assert await anext(payments) == second
    history = await alice.history(limit=200, receipts=receipts)
    for entries in (history, (await alice.statement("2026")).entries):
        assert len(entries) == count
        (unknown_entry,) = (item for item in entries if item.place == first.place)
        assert not unknown_entry.received
        assert "upgrade" in format_entry_line(unknown_entry, json=False)
    _print_history(history)


@pytest.mark.parametrize("receipts", [True, False])
@pytest.mark.parametrize("fields", [{"fee": {"minor": "3"}}, {"advice": {"text": "none"}}])
async def test_unknown_fields_do_not_hide_payment(
    alice: Wallet, tampering_proxy: TamperingProxy, fields: dict[str, Any], receipts: bool
) -> None:
    first, _ = await first_two_credits(alice)
    override_entry(tampering_proxy, first.place, fields)
    async with alice.incoming(after="0", receipts=receipts) as payments:
        assert await anext(payments) == first


async def test_settled_entry_of_unknown_type_is_not_counted_as_received(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await first_two_credits(alice)
    real_verify = Checker.receipt_of_place

    def verify_as_unknown_kind(checker: Checker, node: str, document: object) -> Any:
        outcome: Any = real_verify(checker, node, document)
        if outcome.reference.id != first.id:
            return outcome
        receipt = structs.replace(outcome.receipt, transaction=b"\x92\x7f\x00")
        return replace(outcome, receipt=receipt)

    monkeypatch.setattr(Checker, "receipt_of_place", verify_as_unknown_kind)
    async with alice.incoming(after="0") as payments:
        assert await anext(payments) == second
    (entry,) = await alice.history(id=first.id, receipts=True)
    assert (entry.status, entry.moved, entry.receipt) == ("unknown", 0, None)


@pytest.mark.parametrize(
    "fields",
    [
        *FUTURE_SHAPES.values(),
        {"receipt": {"version": 9}},
        {"receipt": {"outcome": {"version": 3}}},
    ],
)
async def test_unverifiable_entry_is_reported_without_amounts(
    alice: Wallet,
    tampering_proxy: TamperingProxy,
    fields: dict[str, Any],
    caplog: pytest.LogCaptureFixture,
) -> None:
    first, second = await first_two_credits(alice)
    override_entry(tampering_proxy, first.place, fields)
    async with alice.incoming(after="0") as payments:
        assert await anext(payments) == second
    assert f"entry {first.place} cannot be verified" in caplog.text

    async with alice.incoming(after="0", include_unknown=True) as payments:
        streamed = await anext(payments)
        assert payments.place == "0"
        assert await anext(payments) == second
    history = await alice.history(limit=200, receipts=True)
    for entry in (streamed, *(item for item in history if item.place == first.place)):
        assert (entry.place, entry.status, entry.received) == (first.place, "unknown", False)
        assert (entry.amount, entry.moved, entry.request, entry.receipt) == (0, 0, b"", None)


async def test_unknown_entry_with_wrong_position_does_not_hide_payment(
    alice: Wallet, tampering_proxy: TamperingProxy
) -> None:
    first, second = await first_two_credits(alice)
    override_entry(tampering_proxy, first.place, {"place": "999999-0", **FUTURE_SHAPES["status"]})
    async with alice.incoming(after="0", include_unknown=True) as payments:
        assert (await anext(payments)).place == "999999-0"
        assert await anext(payments) == second
        assert payments.place == second.place


async def test_receipt_of_unknown_type_must_match_entry_position(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await first_two_credits(alice)
    (other_entry,) = await alice.history(id=second.id, receipts=True)
    assert other_entry.receipt is not None
    unknown_outcome = outcome_from_receipt(
        structs.replace(other_entry.receipt, transaction=b"\x92\x7f\x00")
    )
    monkeypatch.setattr(Checker, "receipt_of_place", lambda *_: unknown_outcome)
    with pytest.raises(Untrusted, match="another ledger position"):
        await alice.history(id=first.id, receipts=True)


async def test_unknown_event_type_acts_as_keepalive(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def events(*_: object) -> AsyncIterator[tuple[str, bytes, str]]:
        yield "cycle", b"not JSON", "7-0"

    monkeypatch.setattr(event_stream, "_parse_sse_events", events)
    stream = event_stream.BooksEventStream(
        alice.network.books, alice.endpoints.credentials, PATIENCE
    )
    path = f"/v1/accounts/{alice.account.hex()}/stream"
    assert [
        item async for item in stream._stream_connection_events(alice.network.books[0], path)
    ] == [None]
    assert stream.place == "7-0"


async def test_hold_list_skips_unknown_kind(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    payment = SimpleNamespace(payer=SimpleNamespace(account="11" * 20), id="22" * 32)
    receipt: Any = SimpleNamespace(transaction=b"\x92\x7f\x00")
    reference: Any = None
    held = Interim(reference, receipt, "held", RejectReason.A_PERSON_DECIDES)
    case = SimpleNamespace(payment=payment, digest="33" * 32)
    monkeypatch.setattr(alice.books, "list_held_payments", AsyncMock(return_value=[case]))
    monkeypatch.setattr(alice.reader, "resolve", AsyncMock(return_value=held))
    assert await alice.held_payments() == []
    assert case.digest in caplog.text


async def test_receipt_of_unknown_type_is_shown_without_amount(
    alice: Wallet, capsys: pytest.CaptureFixture[str]
) -> None:
    (entry,) = await alice.history(limit=1, receipts=True)
    assert entry.receipt is not None
    outcome = outcome_from_receipt(structs.replace(entry.receipt, transaction=b"\x92\x7f\x00"))
    document = build_outcome_document(outcome, alice.terms)
    assert (document["unknown_kind"], document.get("amount")) == (127, None)
    show_outcome(outcome, alice.terms, json=False)
    assert entry.id.hex() in capsys.readouterr().out


def test_labels_tolerate_missing_or_extra_fields() -> None:
    assert _label_fields(("a", "b"), [1]) == [("a", 1)]
    assert _label_fields(("a",), [1, 2]) == [("a", 1), ("field 2", 2)]
