"""History entries from a future release do not break readers and never count as money received."""

from collections.abc import AsyncIterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from tallystick.network.wire.reason_codes import RejectReason
from tallystick.wallet.cli.history import _show, line_of
from tallystick.wallet.cli.outcome_output import outcome_document, show_outcome
from tallystick.wallet.cli.state_records import _labelled
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Interim
from tallystick.wallet.errors import Untrusted
from tallystick.wallet.history import event_stream
from tallystick.wallet.history.entries import Entry
from tallystick.wallet.transport.endpoints import PATIENCE
from tallystick.wallet.verification.response_checks import Checker, outcome_of
from tests.books.liar import Liar
from tests.unit.wallet.test_lying_books import alice, day, folder, liar, stage

__all__ = ["alice", "day", "folder", "liar", "stage"]  # fixtures

LATER = {
    "status": {"status": "netted", "receipt": {"version": 9}},
    "no asset": {"asset": None, "exponent": None, "receipt": None},
    "several amounts": {"moved_minor": ["100", "200"], "receipt": {"version": 9}},
    "several parties": {"other": [], "receipt": None},
}


async def first_two_credits(wallet: Wallet) -> tuple[Entry, Entry]:
    lines = await wallet.history(limit=200, newest_first=False)
    first, second, *_ = (each for each in lines if each.received)
    return first, second


def rewrite(liar: Liar, place: str, fields: dict[str, Any]) -> None:
    """Make the books service return other fields for the line and the receipt at a position."""

    def lie(path: str, _: Any, told: Any) -> Any:
        if "lines" in told:
            return told | {"lines": [lie(path, None, each) for each in told["lines"]]}
        if path.endswith(f"/v1/receipts/{place}") and "receipt" in fields:
            return {"version": 9}
        return told | fields if told.get("place") == place else told

    liar.lie = lie


@pytest.mark.parametrize("receipts", [True, False])
@pytest.mark.parametrize("shape", LATER)
async def test_readers_continue_after_an_entry_of_a_later_release(
    alice: Wallet, liar: Liar, shape: str, receipts: bool
) -> None:
    first, second = await first_two_credits(alice)
    count = len(await alice.history(limit=200))
    rewrite(liar, first.place, LATER[shape])

    async with alice.incoming(after="0", receipts=receipts) as payments:
        assert await anext(payments) == second
    history = await alice.history(limit=200, receipts=receipts)
    for entries in (history, (await alice.statement("2026")).entries):
        assert len(entries) == count
        (later,) = (each for each in entries if each.place == first.place)
        assert not later.received
        assert "upgrade" in line_of(later, json=False)
    _show(history)


@pytest.mark.parametrize("receipts", [True, False])
@pytest.mark.parametrize("fields", [{"fee": {"minor": "3"}}, {"advice": {"text": "none"}}])
async def test_new_fields_do_not_hide_an_ordinary_payment(
    alice: Wallet, liar: Liar, fields: dict[str, Any], receipts: bool
) -> None:
    first, _ = await first_two_credits(alice)
    rewrite(liar, first.place, fields)
    async with alice.incoming(after="0", receipts=receipts) as payments:
        assert await anext(payments) == first


async def test_a_settled_transaction_of_a_later_kind_is_not_received(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await first_two_credits(alice)
    verified = Checker.receipt_of_place

    def later(checker: Checker, node: str, document: object) -> Any:
        outcome: Any = verified(checker, node, document)
        if outcome.reference.id != first.id:
            return outcome
        receipt = structs.replace(outcome.receipt, transaction=b"\x92\x7f\x00")
        return replace(outcome, receipt=receipt)

    monkeypatch.setattr(Checker, "receipt_of_place", later)
    async with alice.incoming(after="0") as payments:
        assert await anext(payments) == second
    (entry,) = await alice.history(id=first.id, receipts=True)
    assert (entry.status, entry.moved, entry.receipt) == ("unknown", 0, None)


@pytest.mark.parametrize(
    "fields",
    [*LATER.values(), {"receipt": {"version": 9}}, {"receipt": {"outcome": {"version": 3}}}],
)
async def test_an_entry_that_cannot_be_verified_is_reported_but_not_as_money(
    alice: Wallet, liar: Liar, fields: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    first, second = await first_two_credits(alice)
    rewrite(liar, first.place, fields)
    async with alice.incoming(after="0") as payments:
        assert await anext(payments) == second
    assert f"entry {first.place} cannot be verified" in caplog.text

    async with alice.incoming(after="0", include_unknown=True) as payments:
        streamed = await anext(payments)
        assert payments.place == "0"
        assert await anext(payments) == second
    history = await alice.history(limit=200, receipts=True)
    for entry in (streamed, *(each for each in history if each.place == first.place)):
        assert (entry.place, entry.status, entry.received) == (first.place, "unknown", False)
        assert (entry.amount, entry.moved, entry.request, entry.receipt) == (0, 0, b"", None)


async def test_an_unknown_entry_at_a_false_position_hides_no_later_payment(
    alice: Wallet, liar: Liar
) -> None:
    first, second = await first_two_credits(alice)
    rewrite(liar, first.place, {"place": "999999-0", **LATER["status"]})
    async with alice.incoming(after="0", include_unknown=True) as payments:
        assert (await anext(payments)).place == "999999-0"
        assert await anext(payments) == second
        assert payments.place == second.place


async def test_a_later_receipt_from_another_position_does_not_excuse_an_entry(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = await first_two_credits(alice)
    (other,) = await alice.history(id=second.id, receipts=True)
    assert other.receipt is not None
    later = outcome_of(structs.replace(other.receipt, transaction=b"\x92\x7f\x00"))
    monkeypatch.setattr(Checker, "receipt_of_place", lambda *_: later)
    with pytest.raises(Untrusted, match="another ledger position"):
        await alice.history(id=first.id, receipts=True)


async def test_events_of_a_later_type_are_only_a_sign_of_life(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def events(*_: object) -> AsyncIterator[tuple[str, bytes, str]]:
        yield "cycle", b"not JSON", "7-0"

    monkeypatch.setattr(event_stream, "_events", events)
    stream = event_stream.BooksEventStream(
        alice.network.books, alice.endpoints.credentials, PATIENCE
    )
    path = f"/v1/accounts/{alice.account.hex()}/stream"
    assert [each async for each in stream._connected(alice.network.books[0], path)] == [None]
    assert stream.place == "7-0"


async def test_the_list_of_holds_continues_after_a_later_kind(
    alice: Wallet, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    names = SimpleNamespace(payer=SimpleNamespace(account="11" * 20), id="22" * 32)
    receipt: Any = SimpleNamespace(transaction=b"\x92\x7f\x00")
    reference: Any = None
    held = Interim(reference, receipt, "held", RejectReason.A_PERSON_DECIDES)
    case = SimpleNamespace(payment=names, digest="33" * 32)
    monkeypatch.setattr(alice.books, "cases", AsyncMock(return_value=[case]))
    monkeypatch.setattr(alice.reader, "resolve", AsyncMock(return_value=held))
    assert await alice.waiting() == []
    assert case.digest in caplog.text


async def test_a_receipt_of_a_later_kind_is_shown_without_an_amount(
    alice: Wallet, capsys: pytest.CaptureFixture[str]
) -> None:
    (entry,) = await alice.history(limit=1, receipts=True)
    assert entry.receipt is not None
    outcome = outcome_of(structs.replace(entry.receipt, transaction=b"\x92\x7f\x00"))
    document = outcome_document(outcome, alice.terms)
    assert (document["unknown_kind"], document.get("amount")) == (127, None)
    show_outcome(outcome, alice.terms, json=False)
    assert entry.id.hex() in capsys.readouterr().out


def test_a_record_may_have_fewer_or_more_fields_than_names() -> None:
    assert _labelled(("a", "b"), [1]) == [("a", 1)]
    assert _labelled(("a",), [1, 2]) == [("a", 1), ("field 2", 2)]
