"""A bank's payee directory, which maps names, IBANs and account numbers to ledger accounts.

    account_for(connection, vault, bank, iban="DE89 3704 …")  # the ledger account, or None

Each bank has a separate directory. Entries are never edited, only ended and replaced, so every
change has an author and a time. They are encrypted, and found by search tokens of their
identifiers. This module enforces which identifiers must be unique. Access control is in
`services.books.api.payees`, and normalization in `payee_entry`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from os import urandom
from typing import Any, Final

import msgspec
from sqlalchemy import (
    Column,
    Connection,
    Index,
    LargeBinary,
    Row,
    String,
    Table,
    insert,
    select,
    update,
)

from tallystick.network.wire.errors import Refused, invariant
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.personal_data.authors import reveal
from tallystick.services.personal_data.identifiers import (
    account_mark,
    iban_mark,
    name_mark,
    number_mark,
)
from tallystick.services.personal_data.payee_entry import Payee, bank_mark
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.tables import NUMBER, STORE, link, relink
from tallystick.services.personal_data.vault import PersonId, Vault

KIND: Final = "payee"
"""The record kind of the links between entries and their data subjects."""
TOGETHER_MAX: Final = 10_000
"""Maximum number of payees in one change."""
CONFLICTS_MAX: Final = 1_000
"""Maximum number of conflicts reported for one change."""
LISTED_MAX: Final = 200

PAYEES: Final = Table(
    "payees",
    STORE,
    Column("id", LargeBinary, primary_key=True),
    Column("owner", NUMBER, nullable=False),
    Column("person", LargeBinary, nullable=False),
    Column("sealed", LargeBinary, nullable=False),
    Column("author", String(160), nullable=False),
    Column("added_ms", NUMBER, nullable=False),
    Column("ended_by", String(160)),
    Column("ended_ms", NUMBER),
)
"""Directory entries.

- `id`: 6 bytes of time and 10 random bytes, so that entries sort by age.
- `owner`: the bank whose directory contains the entry.
- `ended_ms`: NULL while the entry is current.
"""
Index("payees_of", PAYEES.c.owner, PAYEES.c.id)

PAYEE_MARKS: Final = Table(
    "payee_marks",
    STORE,
    Column("token", LargeBinary, primary_key=True),
    Column("payee", LargeBinary, primary_key=True),
)
"""The search tokens of each entry. See `Vault.tokens`."""
Index("payee_marks_of", PAYEE_MARKS.c.payee)


@dataclass(frozen=True, slots=True)
class Entry:
    """A payee in the directory, with who added it and when, and who later removed or replaced
    it.
    """

    id: bytes
    payee: Payee
    author: str
    added_ms: int
    ended_by: str | None = None
    ended_ms: int | None = None
    """When the entry was replaced or removed, or None while it is current."""


@dataclass(frozen=True, slots=True)
class PayeeConflict:
    """A conflict that prevents a payee from being added."""

    place: int
    """The zero-based index of the payee in the request."""
    field: str
    sentence: str


@dataclass(frozen=True, slots=True)
class AddPayeesResult:
    """The result of adding payees to a directory. If it lists any conflicts, nothing was
    changed.
    """

    added: int = 0
    known: int = 0
    """The number of payees that were already in the directory with the same data."""
    replaced: int = 0
    """The number of earlier entries that were replaced."""
    wrong: tuple[PayeeConflict, ...] = ()


def account_for(
    connection: Connection,
    vault: Vault,
    bank: int,
    *,
    iban: str | None = None,
    bic: str | None = None,
    number: str | None = None,
) -> AccountId | None:
    """Look up the ledger account for an IBAN, or for a BIC and account number, in a bank's
    directory.

    A BIC alone gives that bank's root account. `bic` may also be a clearing system member id, such
    as `USABA/021000021`. An IBAN takes precedence over the other arguments, and never falls back to
    its bank's account. Returns None unless exactly one account matches.
    """
    mark = mark_for(iban, bic, number)
    return None if mark is None else accounts_for(connection, vault, bank, [mark]).get(mark)


def mark_for(iban: str | None, bic: str | None, number: str | None) -> str | None:
    """Return the normalized directory lookup key for an IBAN, a BIC with an account number, or a
    BIC alone. Return None if there is neither an IBAN nor a BIC.
    """
    if iban:
        return iban_mark(iban)
    if bic:
        return number_mark(bic, number) if number else bank_mark(bic)
    return None


def accounts_for(
    connection: Connection, vault: Vault, bank: int, marks: Collection[str]
) -> dict[str, AccountId]:
    """Look up identifiers, such as IBANs, in a bank's payee directory and return the ledger account
    of each. Identifiers that match no account or several are omitted.
    """
    return {
        mark: entries[0].payee.account
        for mark, entries in find(connection, vault, bank, marks).items()
        if len({each.payee.account for each in entries}) == 1
    }


def find(
    connection: Connection,
    vault: Vault,
    bank: int,
    marks: Collection[str],
    *,
    ended: bool = False,
) -> Mapping[str, Sequence[Entry]]:
    """Return a bank's directory entries for each identifier, newest first.

    Identifiers without entries are omitted. With `ended`, replaced and removed entries are
    included.
    """
    sought = {token: mark for mark in marks for token in vault.tokens(mark, _purpose(bank))}
    if not sought:
        return {}
    found: dict[bytes, set[str]] = defaultdict(set)
    rows: dict[bytes, Row[Any]] = {}
    for some in batched(sought):
        statement = (
            select(PAYEES, PAYEE_MARKS.c.token)
            .join(PAYEE_MARKS, PAYEE_MARKS.c.payee == PAYEES.c.id)
            .where(PAYEE_MARKS.c.token.in_(some), PAYEES.c.owner == bank)
        )
        if not ended:
            statement = statement.where(PAYEES.c.ended_ms.is_(None))
        for row in connection.execute(statement):
            rows[row.id] = row
            found[row.id].add(sought[row.token])
    by_mark: dict[str, list[Entry]] = defaultdict(list)
    for entry in _opened(vault, sorted(rows.values(), key=lambda row: row.id, reverse=True)):
        for mark in found[entry.id]:
            invariant(
                mark in entry.payee.marks,
                "a search token matched an entry that does not have the identifier",
            )
            by_mark[mark].append(entry)
    return by_mark


def names_of(
    connection: Connection, vault: Vault, bank: int, accounts: Iterable[bytes]
) -> dict[bytes, str]:
    """Return the payee names that a bank's directory has for these ledger accounts.

    An account without a current entry gets its most recent name, since earlier payments went to
    that payee. An account with several payees gets a text that covers them all.
    """
    marks = {account_mark(account): account for account in accounts}
    found = find(connection, vault, bank, marks, ended=True)
    names = {}
    for mark, entries in found.items():
        now = [each.payee.name for each in entries if each.ended_ms is None]
        names[marks[mark]] = _one_of(list(dict.fromkeys(now or [entries[0].payee.name])))
    return names


def _one_of(names: Sequence[str]) -> str:
    if len(names) <= len(("one", "other")):
        return " or ".join(names)
    return f"{names[0]} or {len(names) - 1} others"


def listed(
    connection: Connection,
    vault: Vault,
    bank: int,
    *,
    before: bytes | None = None,
    limit: int = LISTED_MAX,
    ended: bool = False,
) -> list[Entry]:
    """List a bank's directory entries, newest first, starting below the id `before` if it is given.

    With `ended`, replaced and removed entries are included.
    """
    statement = select(PAYEES).where(PAYEES.c.owner == bank).order_by(PAYEES.c.id.desc())
    if before is not None:
        statement = statement.where(PAYEES.c.id < before)
    if not ended:
        statement = statement.where(PAYEES.c.ended_ms.is_(None))
    return _opened(vault, connection.execute(statement.limit(limit)).all())


def add(
    connection: Connection,
    vault: Vault,
    bank: int,
    payees: Sequence[Payee],
    shared: Collection[bytes],
    author: str,
    now_ms: int,
    *,
    replace: bool = False,
    check: bool = False,
) -> AddPayeesResult:
    """Add payees to a bank's directory. If any of them has a conflict, none is added.

    Args:
        shared: Accounts that receive payments for several people, such as a bank's root account.
            They do not identify a person.
        replace: End conflicting entries instead of reporting them.
        check: Report the result without changing anything.
    """
    if len(payees) > TOGETHER_MAX:
        raise Refused(
            RejectReason.BAD_FIELD,
            f"too many payees: at most {TOGETHER_MAX} can be added in one request",
        )
    plan = _plan(connection, vault, bank, payees)
    if plan.twice or (plan.taken and not replace):
        return AddPayeesResult(wrong=(*plan.twice, *plan.taken)[:CONFLICTS_MAX])
    new = plan.new
    if check or not new:
        return AddPayeesResult(len(new), len(payees) - len(new), len(plan.ending))
    _end(connection, plan.ending, author, now_ms)
    people = vault.persons([_person_marks(each, shared) for each in new])
    ids = [now_ms.to_bytes(6) + urandom(10) for _ in new]
    sealed = vault.seal_many(
        ([person], _PAYEE.encode(payee), _purpose(bank, id_))
        for id_, person, payee in zip(ids, people, new, strict=True)
    )
    rows = [
        {"id": id_, "owner": bank, "person": person, "sealed": data, "author": author, "added_ms": now_ms}
        for id_, person, data in zip(ids, people, sealed, strict=True)
    ]  # fmt: skip
    connection.execute(insert(PAYEES), rows)
    mark(connection, vault, bank, zip(ids, new, strict=True))
    link(connection, KIND, zip(people, ids, strict=True))
    return AddPayeesResult(len(new), len(payees) - len(new), len(plan.ending))


def remove(connection: Connection, bank: int, id_: bytes, author: str, now_ms: int) -> None:
    """Mark a payee in a bank's directory as removed, or raise `Refused` (NOT_FOUND) if there is no
    such current entry.
    """
    mine = select(PAYEES.c.id).where(
        PAYEES.c.id == id_, PAYEES.c.owner == bank, PAYEES.c.ended_ms.is_(None)
    )
    if connection.execute(mine).first() is None:
        raise Refused(RejectReason.NOT_FOUND, "This payee is not in your directory.")
    _end(connection, {id_}, author, now_ms)


def entries(connection: Connection, vault: Vault, ids: Sequence[bytes]) -> list[Entry]:
    """Return the entries with these ids from any bank's directory, omitting erased ones."""
    return [
        entry
        for some in batched(ids)
        for entry in _opened(
            vault, connection.execute(select(PAYEES).where(PAYEES.c.id.in_(some))).all()
        )
    ]


def move(connection: Connection, vault: Vault, entry: Entry, person: PersonId) -> None:
    """Reassign a payee entry to another person, and re-encrypt it with that person's key."""
    row = connection.execute(select(PAYEES).where(PAYEES.c.id == entry.id)).one()
    if row.person != person:
        sealed = vault.seal([person], _PAYEE.encode(entry.payee), _purpose(row.owner, row.id))
        connection.execute(
            update(PAYEES).where(PAYEES.c.id == entry.id).values(person=person, sealed=sealed)
        )
        relink(connection, KIND, entry.id, [person])


class _Sealed(msgspec.Struct, array_like=True, frozen=True):
    """The plaintext of an encrypted directory entry."""

    name: str
    account: bytes
    iban: str
    bic: str
    number: str


class _Payees:
    """Encodes and decodes payees as MessagePack."""

    _decoder = msgspec.msgpack.Decoder(_Sealed)

    def encode(self, payee: Payee) -> bytes:
        said = _Sealed(payee.name, payee.account, payee.iban, payee.bic, payee.number)
        return msgspec.msgpack.encode(said)

    def decode(self, data: bytes) -> Payee:
        said = self._decoder.decode(data)
        return Payee(said.name, AccountId(said.account), said.iban, said.bic, said.number)


_PAYEE: Final = _Payees()


def _purpose(bank: int, id_: bytes = b"") -> str:
    """Return the domain separation string for a bank's payee directory. It binds search hashes to
    that directory, and each ciphertext to its row.
    """
    return f"{KIND}/{bank}/{id_.hex()}"


def _opened(vault: Vault, rows: Sequence[Row[Any]]) -> list[Entry]:
    """Decrypt rows into entries, omitting those whose data subject has been erased."""
    opened = vault.open_many(
        ([row.person], row.sealed, _purpose(row.owner, row.id)) for row in rows
    )
    name = reveal(vault, {each for row in rows for each in (row.author, row.ended_by or "")})
    return [
        Entry(
            row.id,
            _PAYEE.decode(data),
            name[row.author],
            row.added_ms,
            row.ended_by and name[row.ended_by],
            row.ended_ms,
        )
        for row, data in zip(rows, opened, strict=True)
        if data is not None
    ]


@dataclass(frozen=True, slots=True)
class _Plan:
    """The changes and conflicts that would result from adding a list of payees."""

    new: Sequence[Payee]
    ending: Collection[bytes]
    """The ids of existing entries that conflict with the new payees."""
    taken: Sequence[PayeeConflict]
    """The same conflicts, reported for the new payees."""
    twice: Sequence[PayeeConflict]
    """Conflicts that replacing cannot resolve, such as duplicates within the list."""


def _plan(connection: Connection, vault: Vault, bank: int, payees: Sequence[Payee]) -> _Plan:
    sought = {name_mark(payee.name) for payee in payees}
    sought |= {mark for payee in payees for mark in payee.own_marks}
    there = find(connection, vault, bank, sought)
    new: dict[Payee, None] = {}
    said: dict[str, Payee] = {}
    ending: set[bytes] = set()
    taken: list[PayeeConflict] = []
    twice: list[PayeeConflict] = []
    for place, payee in enumerate(payees):
        called = there.get(name_mark(payee.name), ())
        if payee in new or any(_is_already_listed(payee, each.payee) for each in called):
            continue
        new[payee] = None
        for mark in payee.own_marks or (name_mark(payee.name),):
            field, in_the_way = mark.partition(":")[0], there.get(mark, ())
            if (other := said.setdefault(mark, payee)) is not payee:
                sentence = f"appears twice, also for {other.name} at {other.account.hex()}"
                twice.append(PayeeConflict(place, field, sentence))
            elif len(in_the_way) > 1:
                sentence = (
                    f"is already used by {len(in_the_way)} payees; add an IBAN, or remove those "
                    "entries"
                )
                twice.append(PayeeConflict(place, field, sentence))
            elif in_the_way:
                ending.add(in_the_way[0].id)
                taken.append(PayeeConflict(place, field, _conflict_message(in_the_way[0].payee)))
    return _Plan(tuple(new), ending, taken, twice)


def _is_already_listed(payee: Payee, known: Payee) -> bool:
    """Return whether an existing entry already contains all of a payee's data."""
    return payee == known or (not payee.own_marks and payee.account == known.account)


def _conflict_message(other: Payee) -> str:
    return (
        f"is already in the directory, for {other.name} at {other.account.hex()}; replace that "
        "entry, or remove it first"
    )


def _end(connection: Connection, ids: Iterable[bytes], author: str, now_ms: int) -> None:
    for some in batched(ids):
        connection.execute(
            update(PAYEES).where(PAYEES.c.id.in_(some)).values(ended_by=author, ended_ms=now_ms)
        )


def mark(
    connection: Connection, vault: Vault, bank: int, payees: Iterable[tuple[bytes, Payee]]
) -> None:
    """Add payee entries to the search index, as keyed hashes of their identifiers under the newest
    search secret.
    """
    purpose = _purpose(bank)
    rows = [
        {"token": vault.tokens(mark, purpose)[0], "payee": id_}
        for id_, payee in payees
        for mark in payee.marks
    ]
    connection.execute(insert(PAYEE_MARKS), rows)


def _person_marks(payee: Payee, shared: Collection[bytes]) -> tuple[str, ...]:
    """Return the name and account identifiers that identify a payee as a person. A ledger account
    that several payees share is omitted.
    """
    account = () if payee.account in shared else (account_mark(payee.account),)
    return (name_mark(payee.name), *payee.own_marks, *account)
