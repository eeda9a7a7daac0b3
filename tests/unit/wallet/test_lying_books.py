"""With a malicious books service, an app gets either what the receipt proves or an error.

Each field that the SDK reads is tampered with once. The test fails for any field that is neither
verified against a receipt nor listed here as trusted.
"""

import inspect
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import fields

from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, Unreachable, Untrusted
from tallystick.wallet.history import entries
from tallystick.wallet.history.entries import Entry, LineAnswer, PartyAnswer
from tallystick.wallet.transport.endpoints import Patience
from tests.books.ledgers import Everyday, everyday
from tests.books.liar import Liar, changed, truth
from tests.books.stage import BooksStage
from tests.unit.wallet.test_history import network_of

QUICK = Patience(pause_s=0.01, pause_s_max=0.02, unreachable_s=0.3)
WORDS = {
    "balance_minor": "balance",  # not in a receipt; `Wallet.balance` is proven
    "reference": "reference",  # recorded off-ledger by the payer's bank
    "advice": "advice",  # explains why a payment did not settle
    "other.bank": "bank",  # the account itself is proven
}
"""Maps each unverified response field to the `Entry` attribute that it fills."""
UNREAD = {"other.participant"}
"""Fields that the SDK ignores."""
ANSWERS = {
    "PageAnswer": {"lines", "as_of", "next"},  # the lines, their order, and indexing lag
    "AsOfAnswer": {"height", "time_ms"},
    # fallback height if no node reports one; day boundaries
    "StatusAnswer": {"height", "time_zone"},
    "PaymentAnswer": {"place", "status", "reason"},  # for tokens without access to receipts
    "StatementAnswer": {"account", "first_height", "last_height", "totals", "lines", "as_of"},
    "TotalsAnswer": {"asset", "exponent", "opening_minor", "in_minor", "out_minor", "closing_minor", "payments", "reserved_change_minor"},
    # history of rule changes; each line identifies the receipt that proves it
    "ChangesAnswer": {"changes", "as_of", "next"},
    "ChangeAnswer": {"place", "time_ms", "account", "keys", "id", "decisions"},
    "DecisionAnswer": {"kind", "from_height", "before", "after", "asset", "exponent", "rule", "tier", "account", "role"},
    # progress of historical proofs; the resulting statement is verified separately
    "ProofsAnswer": {"made"},
    "ProofsMade": {"why"},
}  # fmt: skip
"""Other fields that the SDK trusts. Statements are proven by `proven_statement`."""


def read_fields() -> list[str]:
    """Return the field names of a history line, with the counterparty's fields in dotted form."""
    party = [f"other.{each.name}" for each in fields(PartyAnswer)]
    return [each.name for each in fields(LineAnswer) if each.name != "other"] + party


def test_every_answer_of_the_books_is_known_here() -> None:
    ours = [
        each
        for _, each in inspect.getmembers(entries, inspect.isclass)
        if issubclass(each, msgspec.Struct) and each.__module__ == entries.__name__
    ]
    structs = {each.__name__: {field.name for field in fields(each)} for each in ours}
    del structs["LineAnswer"], structs["PartyAnswer"]  # see `read_fields`
    assert structs == ANSWERS


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("lies")


@pytest.fixture(scope="module")
def stage(day: Everyday, folder: Path) -> Iterator[BooksStage]:
    with BooksStage(folder, day.town) as running:
        yield running


@pytest.fixture(scope="module")
def liar(stage: BooksStage, folder: Path) -> Iterator[Liar]:
    url = f"https://127.0.0.1:{stage.edge.port}"
    with Liar(url, folder / "books.crt", folder / "books.key") as running:
        yield running


@pytest.fixture
async def alice(stage: BooksStage, liar: Liar, day: Everyday) -> AsyncIterator[Wallet]:
    liar.lie = truth
    network, token = network_of(stage, liar.port), stage.bank(day.alice)
    async with Wallet(network, None, day.alice.account, token, patience=QUICK) as wallet:
        yield wallet


async def before_bobs_payment(wallet: Wallet) -> str:
    """Return the cursor just before the first payment to Alice."""
    lines = await wallet.history(limit=200, newest_first=False)
    places = [each.place for each in lines]
    (first, *_) = [at for at, each in enumerate(lines) if each.moved > 0 and each.counterparty]
    return places[first - 1]


async def heard(wallet: Wallet, how: str, after: str) -> Entry | None:
    """Return the next payment as an app receives it, or None on error."""
    try:
        if how == "history":
            (entry,) = await wallet.history(limit=1, newest_first=False, after=after, receipts=True)
        else:
            async with wallet.incoming(after=after) as payments:
                entry = await anext(payments)
    except (Untrusted, Unreachable, Denied):
        return None
    return entry


async def test_whoever_asks_again_after_an_error_hears_the_payment(
    alice: Wallet, liar: Liar
) -> None:
    after = await before_bobs_payment(alice)
    true = await heard(alice, "incoming", after)
    liar.lie = lambda _, __, told: changed(told, ("id",)) if "balance_minor" in told else told
    async with alice.incoming(after=after) as payments:
        with pytest.raises(Untrusted):
            await anext(payments)
        liar.lie = truth
        assert await anext(payments) == true


@pytest.mark.parametrize("by", ["entry", "place"])
@pytest.mark.parametrize("field", ["other.account", "moved_minor"])
async def test_no_refund_is_signed_on_the_books_word(
    alice: Wallet, liar: Liar, field: str, by: str
) -> None:
    after = await before_bobs_payment(alice)
    liar.lie = lambda _, __, told: (
        told | {"lines": [changed(each, tuple(field.split("."))) for each in told["lines"]]}
        if "lines" in told
        else told
    )
    (told,) = await alice.history(limit=1, newest_first=False, after=after)
    with pytest.raises(Untrusted):
        await alice.refund(told if by == "entry" else told.place)


@pytest.mark.parametrize("how", ["history", "incoming"])
@pytest.mark.parametrize("field", read_fields())
async def test_a_lie_about_a_payment_is_an_error_or_changes_nothing(
    alice: Wallet, liar: Liar, how: str, field: str
) -> None:
    after = await before_bobs_payment(alice)
    true = await heard(alice, how, after)
    assert true is not None
    assert true.receipt is not None
    told: list[Any] = []

    def lie(path: str, _: Any, document: Any) -> Any:
        if "lines" in document:
            return document | {"lines": [lie(path, None, each) for each in document["lines"]]}
        if "balance_minor" in document:
            told.append(document)
            if field in document or ("." in field and document["other"] is not None):
                return changed(document, tuple(field.split(".")))
        return document

    liar.lie = lie
    found = await heard(alice, how, after)
    assert told
    if found is not None and found != true:
        differs = {each for each in Entry.__slots__ if getattr(found, each) != getattr(true, each)}
        assert differs == {WORDS[field]}
