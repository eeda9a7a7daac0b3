"""What the payer's bank calls a payment: its own reference, which is never on the ledger."""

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
    holders,
    people_in,
    reference_purpose,
    written,
)
from tallystick.services.books.store.tables import REFERENCES, TEXT_MAX
from tallystick.services.personal_data.identifiers import folded
from tallystick.services.personal_data.vault import Vault

FOUND_MAX: Final = 200
TOGETHER_MAX: Final = 1_000
"""References in one call."""

Named = tuple[bytes, bytes]
"""Account and id of a payment."""


def as_written(text: str) -> str:
    """The reference as it is kept: with its own spaces and joiners, and without what would turn the text beside it round.
    `Refused(BAD_FIELD)` for an empty or too long one, and for control characters."""
    kept = "".join(each for each in text if each not in BIDI_CONTROLS).strip()
    shows = all(
        each in INVISIBLE_CHARACTERS or category(each) == "Zs" or each.isprintable()
        for each in kept
    )
    if not plain(kept) or len(text) > TEXT_MAX or not shows:
        raise Refused(
            RejectReason.BAD_FIELD, f"a reference has 1 to {TEXT_MAX} characters that show"
        )
    return kept


def note(
    connection: Connection, vault: Vault, named: Sequence[tuple[Named, str]], now_ms: int
) -> None:
    """Keep a reference for each payment, in the place of an earlier one. `Refused(BAD_FIELD)` for an empty or too long one."""
    if len(named) > TOGETHER_MAX:
        raise Refused(RejectReason.BAD_FIELD, f"at most {TOGETHER_MAX} references at once")
    texts = {payment: as_written(text) for payment, text in named}
    if texts:
        for some in batched(texts):
            connection.execute(delete(REFERENCES).where(among(some)))
        connection.execute(insert(REFERENCES), sealed_rows(vault, texts, now_ms))


def sealed_rows(vault: Vault, texts: Mapping[Named, str], now_ms: int) -> list[dict[str, Any]]:
    """The rows of these references."""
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
            "people": written([person[account]]),
            "sealed": closed,
            "token": vault.tokens(folded(text), REFERENCE)[0],
            "noted_ms": now_ms,
        }
        for ((account, id_), text), closed in zip(texts.items(), sealed, strict=True)
    ]


def of(connection: Connection, vault: Vault, payments: Iterable[Named]) -> dict[Named, str]:
    """The references of these payments, as far as there are any."""
    return read(
        vault, (row for some in batched(payments) for row in connection.execute(*_question(some)))
    )


def read(vault: Vault, rows: Iterable[Row[Any]]) -> dict[Named, str]:
    """What these rows say, but for those about somebody who has been erased."""
    found = [(row.account, row.id, row.people, row.sealed) for row in rows]
    opened = vault.open_many(
        [
            (people_in(people), sealed, reference_purpose(account, id_))
            for account, id_, people, sealed in found
        ]
    )
    return {
        (account, id_): text.decode()
        for (account, id_, _, _), text in zip(found, opened, strict=True)
        if text is not None
    }


def _question(payments: Sequence[Named]) -> tuple[Select[Any], dict[str, bytes]]:
    """The statement that finds these payments, and its values. It is made once for each size, since making it takes longer than it runs; a
    size is a power of two, and the last payment fills it up."""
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


def named(connection: Connection, vault: Vault, text: str) -> list[Named]:
    """Payments whose reference is this text, at most `FOUND_MAX`."""
    found = connection.execute(_NAMED, {"tokens": vault.tokens(folded(text), REFERENCE)})
    return [(row.account, row.id) for row in found]


_NAMED: Final = (
    select(REFERENCES.c.account, REFERENCES.c.id)
    .where(REFERENCES.c.token.in_(bindparam("tokens", expanding=True)))
    .order_by(REFERENCES.c.noted_ms.desc())
    .limit(FOUND_MAX)
)


def are_plain(connection: Connection) -> bool:
    """Whether the books are still those of a release that kept references as plain texts."""
    columns = inspect(connection).get_columns(REFERENCES.name)
    return any(column["name"] == "text" for column in columns)


def plain_of(connection: Connection, payments: Iterable[Named]) -> dict[Named, str]:
    """`of`, from such books."""
    text: ColumnElement[str] = literal_column("text")
    rows = REFERENCES.c
    return {
        (row.account, row.id): row.text
        for some in batched(payments)
        for row in connection.execute(select(rows.account, rows.id, text).where(among(some)))
    }


def batched(payments: Iterable[Named]) -> Iterator[list[Named]]:
    """In parts that SQLite takes as one condition: it allows a depth of 1,000."""
    rest = iter(payments)
    while some := list(islice(rest, 500)):
        yield some


def among(payments: Iterable[Named]) -> ColumnElement[bool]:
    """The rows of exactly these payments, each found by the key: SQLite reads all rows for `(account, id) IN (…)`."""
    rows = REFERENCES.c
    return or_(*(and_(rows.account == account, rows.id == id_) for account, id_ in payments))
