"""A bank's directory of payees: which ledger account a name, an IBAN, or a number at another bank stands for.

    account_for(connection, vault, bank, iban="DE89 3704 …")        # whom that pays, or None

Each bank has a directory of its own. An entry is never edited: what replaces it ends it, so each change says who made it and when. Entries
are sealed, and found by tokens of their marks. Decided here: what nobody else may have beside a payee. Not here: who may read and change it
(`services.books.api.payees`), and spellings (`payee_entry`).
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
"""Of the links that say whom an entry is about."""
TOGETHER_MAX: Final = 10_000
"""Payees in one change."""
WRONG_MAX: Final = 1_000
"""Faults that are told of one change."""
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
"""`id`: the time in 6 bytes and 10 random ones, so that the newest is the last. `owner`: the bank whose directory it is. `ended_ms` NULL: it holds."""
Index("payees_of", PAYEES.c.owner, PAYEES.c.id)

PAYEE_MARKS: Final = Table(
    "payee_marks",
    STORE,
    Column("token", LargeBinary, primary_key=True),
    Column("payee", LargeBinary, primary_key=True),
)
"""By what an entry is found: see `Vault.tokens`."""
Index("payee_marks_of", PAYEE_MARKS.c.payee)


@dataclass(frozen=True, slots=True)
class Entry:
    """A payee in the directory, and who has put him there."""

    id: bytes
    payee: Payee
    author: str
    added_ms: int
    ended_by: str | None = None
    ended_ms: int | None = None
    """None: it holds."""


@dataclass(frozen=True, slots=True)
class Wrong:
    """Why a payee cannot be added."""

    place: int
    """Which of the payees that were to be added, counted from 0."""
    field: str
    sentence: str


@dataclass(frozen=True, slots=True)
class Added:
    """What came of adding payees. With any in `wrong`, nothing was changed."""

    added: int = 0
    known: int = 0
    """Were in the directory already, just so."""
    replaced: int = 0
    """Earlier entries that ended."""
    wrong: tuple[Wrong, ...] = ()


def account_for(
    connection: Connection,
    vault: Vault,
    bank: int,
    *,
    iban: str | None = None,
    bic: str | None = None,
    number: str | None = None,
) -> AccountId | None:
    """The ledger account that this bank's directory has for an IBAN, for a number at the bank with this BIC, or for a BIC alone: that bank's
    own account. None if it has none, or more than one. `bic` may also be a clearing system's number, as in `USABA/021000021`. An IBAN is
    looked up by itself, whatever stands beside it, and never taken for its bank."""
    mark = mark_for(iban, bic, number)
    return None if mark is None else accounts_for(connection, vault, bank, [mark]).get(mark)


def mark_for(iban: str | None, bic: str | None, number: str | None) -> str | None:
    """Return the mark by which `account_for` looks these up; None if they name no account."""
    if iban:
        return iban_mark(iban)
    if bic:
        return number_mark(bic, number) if number else bank_mark(bic)
    return None


def accounts_for(
    connection: Connection, vault: Vault, bank: int, marks: Collection[str]
) -> dict[str, AccountId]:
    """Return the ledger account of each mark that leads to exactly one in this bank's directory."""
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
    """The entries of a bank's directory that have each of these marks, the newest first; nothing for a mark that none has. `ended`: also
    those that hold no more."""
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
            invariant(mark in entry.payee.marks, "an entry was found by a mark that it has not")
            by_mark[mark].append(entry)
    return by_mark


def names_of(
    connection: Connection, vault: Vault, bank: int, accounts: Iterable[bytes]
) -> dict[bytes, str]:
    """What a bank calls whoever is paid at these accounts, those that it knows. An account that nobody has now goes by its last name, since
    earlier payments went to him; where several are paid at one account, each may be meant."""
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
    """A bank's directory, the newest entries first, those before an id if one is named. `ended`: also what holds no more."""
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
) -> Added:
    """Put these payees into a bank's directory, all of them or, if anybody is in the way, none. `replace` ends whoever is in the way;
    `check` only says what would come of it.
    `shared`: accounts that are paid for several people, as a bank's own is, and so tell nobody who somebody is."""
    if len(payees) > TOGETHER_MAX:
        raise Refused(RejectReason.BAD_FIELD, f"at most {TOGETHER_MAX} payees at once")
    plan = _plan(connection, vault, bank, payees)
    if plan.twice or (plan.taken and not replace):
        return Added(wrong=(*plan.twice, *plan.taken)[:WRONG_MAX])
    new = plan.new
    if check or not new:
        return Added(len(new), len(payees) - len(new), len(plan.ending))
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
    return Added(len(new), len(payees) - len(new), len(plan.ending))


def remove(connection: Connection, bank: int, id_: bytes, author: str, now_ms: int) -> None:
    """End an entry of a bank's directory. `Refused(NOT_FOUND)` if it has none with this id."""
    mine = select(PAYEES.c.id).where(
        PAYEES.c.id == id_, PAYEES.c.owner == bank, PAYEES.c.ended_ms.is_(None)
    )
    if connection.execute(mine).first() is None:
        raise Refused(RejectReason.NOT_FOUND, "Your directory has no such payee.")
    _end(connection, {id_}, author, now_ms)


def entries(connection: Connection, vault: Vault, ids: Sequence[bytes]) -> list[Entry]:
    """The entries of these ids, of whichever directory, without those of people who have been erased."""
    return [
        entry
        for some in batched(ids)
        for entry in _opened(
            vault, connection.execute(select(PAYEES).where(PAYEES.c.id.in_(some))).all()
        )
    ]


def move(connection: Connection, vault: Vault, entry: Entry, person: PersonId) -> None:
    """Re-encrypt an entry for another person, who then owns it."""
    row = connection.execute(select(PAYEES).where(PAYEES.c.id == entry.id)).one()
    if row.person != person:
        sealed = vault.seal([person], _PAYEE.encode(entry.payee), _purpose(row.owner, row.id))
        connection.execute(
            update(PAYEES).where(PAYEES.c.id == entry.id).values(person=person, sealed=sealed)
        )
        relink(connection, KIND, entry.id, [person])


class _Sealed(msgspec.Struct, array_like=True, frozen=True):
    """What is sealed of a payee."""

    name: str
    account: bytes
    iban: str
    bic: str
    number: str


class _Payees:
    """A payee as bytes."""

    _decoder = msgspec.msgpack.Decoder(_Sealed)

    def encode(self, payee: Payee) -> bytes:
        said = _Sealed(payee.name, payee.account, payee.iban, payee.bic, payee.number)
        return msgspec.msgpack.encode(said)

    def decode(self, data: bytes) -> Payee:
        said = self._decoder.decode(data)
        return Payee(said.name, AccountId(said.account), said.iban, said.bic, said.number)


_PAYEE: Final = _Payees()


def _purpose(bank: int, id_: bytes = b"") -> str:
    """Binds tokens to a bank's directory, and what is sealed to its row there."""
    return f"{KIND}/{bank}/{id_.hex()}"


def _opened(vault: Vault, rows: Sequence[Row[Any]]) -> list[Entry]:
    """The entries in these rows, without those of people who have been erased."""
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
    """What adding some payees comes to."""

    new: Sequence[Payee]
    ending: Collection[bytes]
    """Entries that are in the way."""
    taken: Sequence[Wrong]
    """The same, said of those who cannot be added beside them."""
    twice: Sequence[Wrong]
    """Payees that are in each other's way, which nobody can replace."""


def _plan(connection: Connection, vault: Vault, bank: int, payees: Sequence[Payee]) -> _Plan:
    sought = {name_mark(payee.name) for payee in payees}
    sought |= {mark for payee in payees for mark in payee.own_marks}
    there = find(connection, vault, bank, sought)
    new: dict[Payee, None] = {}
    said: dict[str, Payee] = {}
    ending: set[bytes] = set()
    taken: list[Wrong] = []
    twice: list[Wrong] = []
    for place, payee in enumerate(payees):
        called = there.get(name_mark(payee.name), ())
        if payee in new or any(_is_said(payee, each.payee) for each in called):
            continue
        new[payee] = None
        for mark in payee.own_marks or (name_mark(payee.name),):
            field, in_the_way = mark.partition(":")[0], there.get(mark, ())
            if (other := said.setdefault(mark, payee)) is not payee:
                sentence = f"stands twice, also for {other.name} at {other.account.hex()}"
                twice.append(Wrong(place, field, sentence))
            elif len(in_the_way) > 1:
                sentence = f"{len(in_the_way)} payees have it already: add an IBAN, or remove those"
                twice.append(Wrong(place, field, sentence))
            elif in_the_way:
                ending.add(in_the_way[0].id)
                taken.append(Wrong(place, field, _has_it(in_the_way[0].payee)))
    return _Plan(tuple(new), ending, taken, twice)


def _is_said(payee: Payee, known: Payee) -> bool:
    """Whether the directory says all that of a payee already."""
    return payee == known or (not payee.own_marks and payee.account == known.account)


def _has_it(other: Payee) -> str:
    return f"is in the directory already, for {other.name} at {other.account.hex()}: replace that entry, or remove it first"


def _end(connection: Connection, ids: Iterable[bytes], author: str, now_ms: int) -> None:
    for some in batched(ids):
        connection.execute(
            update(PAYEES).where(PAYEES.c.id.in_(some)).values(ended_by=author, ended_ms=now_ms)
        )


def mark(
    connection: Connection, vault: Vault, bank: int, payees: Iterable[tuple[bytes, Payee]]
) -> None:
    """Write by what these entries are found, with the vault's newest secret."""
    purpose = _purpose(bank)
    rows = [
        {"token": vault.tokens(mark, purpose)[0], "payee": id_}
        for id_, payee in payees
        for mark in payee.marks
    ]
    connection.execute(insert(PAYEE_MARKS), rows)


def _person_marks(payee: Payee, shared: Collection[bytes]) -> tuple[str, ...]:
    """By what a payee is known as a person. An account that is paid for several people would make one of them all."""
    account = () if payee.account in shared else (account_mark(payee.account),)
    return (name_mark(payee.name), *payee.own_marks, *account)
