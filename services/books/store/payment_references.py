"""Stores payment references: the text by which the payer's bank identifies a payment off the
ledger.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import islice
from typing import Any, Final
from unicodedata import category

from sqlalchemy import (
    ColumnElement,
    Connection,
    Row,
    Select,
    and_,
    bindparam,
    delete,
    insert,
    inspect,
    literal_column,
    or_,
    select,
)

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.text_checks import BIDI_CONTROLS, INVISIBLE_CHARACTERS, plain
from tallystick.services.books.store.encryption import (
    REFERENCE,
    decode_people,
    encode_people,
    holders,
    reference_purpose,
)
from tallystick.services.books.store.tables import REFERENCES, TEXT_MAX
from tallystick.services.personal_data.identifiers import folded
from tallystick.services.personal_data.vault import Vault

FOUND_MAX: Final = 200
TOGETHER_MAX: Final = 1_000
"""Maximum number of references per call."""

PaymentKey = tuple[bytes, bytes]
"""Identifies a payment by its payer's account and its id."""


def normalize_reference(text: str) -> str:
    """Normalize a payment reference for storage by removing Unicode bidirectional control
    characters. Inner spaces and zero-width joiners are kept.

    Raises `Refused(BAD_FIELD)` if it is empty, is too long or contains control characters.
    """
    kept = "".join(each for each in text if each not in BIDI_CONTROLS).strip()
    shows = all(
        each in INVISIBLE_CHARACTERS or category(each) == "Zs" or each.isprintable()
        for each in kept
    )
    if not plain(kept) or len(text) > TEXT_MAX or not shows:
        raise Refused(
            RejectReason.BAD_FIELD, f"a reference must have 1 to {TEXT_MAX} printable characters"
        )
    return kept


def store_references(
    connection: Connection, vault: Vault, named: Sequence[tuple[PaymentKey, str]], now_ms: int
) -> None:
    """Store a reference for each payment, replacing any earlier one.

    Raises `Refused(BAD_FIELD)` if a reference is empty or too long.
    """
    if len(named) > TOGETHER_MAX:
        raise Refused(
            RejectReason.BAD_FIELD, f"too many references: the limit is {TOGETHER_MAX} per request"
        )
    texts = {payment: normalize_reference(text) for payment, text in named}
    if texts:
        for some in batched(texts):
            connection.execute(delete(REFERENCES).where(matches_payments(some)))
        connection.execute(insert(REFERENCES), sealed_rows(vault, texts, now_ms))


def sealed_rows(vault: Vault, texts: Mapping[PaymentKey, str], now_ms: int) -> list[dict[str, Any]]:
    """Encrypt references and return the rows to insert."""
    accounts = list({account for account, _ in texts})
    person = dict(zip(accounts, holders(vault, accounts), strict=True))
    sealed = vault.seal_many(
        ([person[account]], text.encode(), reference_purpose(account, id_))
        for (account, id_), text in texts.items()
    )
    return [
        {
            "account": account,
            "id": id_,
            "people": encode_people([person[account]]),
            "sealed": closed,
            "token": vault.tokens(folded(text), REFERENCE)[0],
            "noted_ms": now_ms,
        }
        for ((account, id_), text), closed in zip(texts.items(), sealed, strict=True)
    ]


def of(
    connection: Connection, vault: Vault, payments: Iterable[PaymentKey]
) -> dict[PaymentKey, str]:
    """Return the references of those payments that have one."""
    return read(
        vault,
        (row for some in batched(payments) for row in connection.execute(*_lookup_statement(some))),
    )


def read(vault: Vault, rows: Iterable[Row[Any]]) -> dict[PaymentKey, str]:
    """Decrypt reference rows, skipping those of people who have been erased."""
    found = [(row.account, row.id, row.people, row.sealed) for row in rows]
    opened = vault.open_many(
        [
            (decode_people(people), sealed, reference_purpose(account, id_))
            for account, id_, people, sealed in found
        ]
    )
    return {
        (account, id_): text.decode()
        for (account, id_, _, _), text in zip(found, opened, strict=True)
        if text is not None
    }


def _lookup_statement(payments: Sequence[PaymentKey]) -> tuple[Select[Any], dict[str, bytes]]:
    """Return the statement and parameters that look up these payments' references.

    Building the statement is slower than running it, so one is cached per power-of-two size and
    padded with the last payment.
    """
    size = 1 << (len(payments) - 1).bit_length()
    values = {}
    for number in range(size):
        account, id_ = payments[min(number, len(payments) - 1)]
        values[f"account_{number}"], values[f"id_{number}"] = account, id_
    return _statement(size), values


@lru_cache(maxsize=10)
def _statement(size: int) -> Select[Any]:
    rows = REFERENCES.c
    named = (
        and_(rows.account == bindparam(f"account_{number}"), rows.id == bindparam(f"id_{number}"))
        for number in range(size)
    )
    return select(rows.account, rows.id, rows.people, rows.sealed).where(or_(*named))


def named(connection: Connection, vault: Vault, text: str) -> list[PaymentKey]:
    """Return up to `FOUND_MAX` payments whose reference matches this text."""
    found = connection.execute(_NAMED, {"tokens": vault.tokens(folded(text), REFERENCE)})
    return [(row.account, row.id) for row in found]


_NAMED: Final = (
    select(REFERENCES.c.account, REFERENCES.c.id)
    .where(REFERENCES.c.token.in_(bindparam("tokens", expanding=True)))
    .order_by(REFERENCES.c.noted_ms.desc())
    .limit(FOUND_MAX)
)


def are_plain(connection: Connection) -> bool:
    """Return whether the store still has an earlier release's plaintext references."""
    columns = inspect(connection).get_columns(REFERENCES.name)
    return any(column["name"] == "text" for column in columns)


def plain_of(connection: Connection, payments: Iterable[PaymentKey]) -> dict[PaymentKey, str]:
    """Return the references of these payments from a store that still holds them in plaintext."""
    text: ColumnElement[str] = literal_column("text")
    rows = REFERENCES.c
    return {
        (row.account, row.id): row.text
        for some in batched(payments)
        for row in connection.execute(
            select(rows.account, rows.id, text).where(matches_payments(some))
        )
    }


def batched(payments: Iterable[PaymentKey]) -> Iterator[list[PaymentKey]]:
    """Split payment keys into batches small enough for one SQL query. SQLite limits the depth of an
    expression to 1,000.
    """
    rest = iter(payments)
    while some := list(islice(rest, 500)):
        yield some


def matches_payments(payments: Iterable[PaymentKey]) -> ColumnElement[bool]:
    """Return a SQL condition that matches these payments by primary key.

    SQLite would scan the whole table for `(account, id) IN (…)`.
    """
    rows = REFERENCES.c
    return or_(*(and_(rows.account == account, rows.id == id_) for account, id_ in payments))
