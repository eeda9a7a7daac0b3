"""A bank's payee directory, which maps names, IBANs and account numbers to ledger accounts.

    find_account(connection, vault, bank, iban="DE89 3704 …")  # the ledger account, or None

Each bank has a separate directory. Entries are never edited, only ended and replaced, so every
change has an author and a time. They are encrypted, and found by search tokens of their
identifiers. This module enforces which identifiers must be unique. Access control is in
`services.books.people.routes`, and normalization in `payee_entry`.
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
from tallystick.services.personal_data.authors import resolve_pseudonyms
from tallystick.services.personal_data.identifiers import (
    account_mark,
    iban_mark,
    name_mark,
    number_mark,
)
from tallystick.services.personal_data.payee_entry import Payee, bank_mark
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.tables import NUMBER, STORE, link_records, relink_record
from tallystick.services.personal_data.vault import PersonId, Vault

KIND: Final = "payee"
"""The record kind of the links between entries and their data subjects."""
PAYEES_PER_REQUEST_MAX: Final = 10_000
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
"""The search tokens of each entry. See `Vault.search_tokens`."""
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


def find_account(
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
    mark = build_lookup_mark(iban, bic, number)
    return None if mark is None else find_accounts(connection, vault, bank, [mark]).get(mark)


def build_lookup_mark(iban: str | None, bic: str | None, number: str | None) -> str | None:
    """Return the normalized directory lookup key for an IBAN, a BIC with an account number, or a
    BIC alone. Return None if there is neither an IBAN nor a BIC.
    """
    if iban:
        return iban_mark(iban)
    if bic:
        return number_mark(bic, number) if number else bank_mark(bic)
    return None


def find_accounts(
    connection: Connection, vault: Vault, bank: int, marks: Collection[str]
) -> dict[str, AccountId]:
    """Look up identifiers, such as IBANs, in a bank's payee directory and return the ledger account
    of each. Identifiers that match no account or several are omitted.
    """
    return {
        mark: entries[0].payee.account
        for mark, entries in find_entries(connection, vault, bank, marks).items()
        if len({entry.payee.account for entry in entries}) == 1
    }


def find_entries(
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
    marks_by_token = {
        token: mark
        for mark in marks
        for token in vault.search_tokens(mark, _encryption_purpose(bank))
    }
    if not marks_by_token:
        return {}
    marks_by_entry: dict[bytes, set[str]] = defaultdict(set)
    rows: dict[bytes, Row[Any]] = {}
    for batch in batched(marks_by_token):
        statement = (
            select(PAYEES, PAYEE_MARKS.c.token)
            .join(PAYEE_MARKS, PAYEE_MARKS.c.payee == PAYEES.c.id)
            .where(PAYEE_MARKS.c.token.in_(batch), PAYEES.c.owner == bank)
        )
        if not ended:
            statement = statement.where(PAYEES.c.ended_ms.is_(None))
        for row in connection.execute(statement):
            rows[row.id] = row
            marks_by_entry[row.id].add(marks_by_token[row.token])
    by_mark: dict[str, list[Entry]] = defaultdict(list)
    for entry in _decrypt_entries(
        vault, sorted(rows.values(), key=lambda row: row.id, reverse=True)
    ):
        for mark in marks_by_entry[entry.id]:
            invariant(
                mark in entry.payee.marks,
                "a search token matched an entry that does not have the identifier",
            )
            by_mark[mark].append(entry)
    return by_mark


def find_payee_names(
    connection: Connection, vault: Vault, bank: int, accounts: Iterable[bytes]
) -> dict[bytes, str]:
    """Return the payee names that a bank's directory has for these ledger accounts.

    An account without a current entry gets its most recent name, since earlier payments went to
    that payee. An account with several payees gets a text that covers them all.
    """
    marks = {account_mark(account): account for account in accounts}
    entries_by_mark = find_entries(connection, vault, bank, marks, ended=True)
    names = {}
    for mark, entries in entries_by_mark.items():
        current_names = [entry.payee.name for entry in entries if entry.ended_ms is None]
        names[marks[mark]] = _format_alternatives(
            list(dict.fromkeys(current_names or [entries[0].payee.name]))
        )
    return names


def _format_alternatives(names: Sequence[str]) -> str:
    if len(names) <= len(("one", "other")):
        return " or ".join(names)
    return f"{names[0]} or {len(names) - 1} others"


def list_entries(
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
    return _decrypt_entries(vault, connection.execute(statement.limit(limit)).all())


def add_payees(
    connection: Connection,
    vault: Vault,
    bank: int,
    payees: Sequence[Payee],
    shared_accounts: Collection[bytes],
    author: str,
    now_ms: int,
    *,
    replace: bool = False,
    check: bool = False,
) -> AddPayeesResult:
    """Add payees to a bank's directory. If any of them has a conflict, none is added.

    Args:
        shared_accounts: Accounts that receive payments for several people, such as a bank's root
            account. They do not identify a person.
        replace: End conflicting entries instead of reporting them.
        check: Report the result without changing anything.
    """
    if len(payees) > PAYEES_PER_REQUEST_MAX:
        raise Refused(
            RejectReason.BAD_FIELD,
            f"too many payees: at most {PAYEES_PER_REQUEST_MAX} can be added in one request",
        )
    plan = _plan_additions(connection, vault, bank, payees)
    if plan.twice or (plan.taken and not replace):
        return AddPayeesResult(wrong=(*plan.twice, *plan.taken)[:CONFLICTS_MAX])
    new_payees = plan.new
    if check or not new_payees:
        return AddPayeesResult(len(new_payees), len(payees) - len(new_payees), len(plan.ending))
    _end_entries(connection, plan.ending, author, now_ms)
    person_ids = vault.get_or_create_persons(
        [_person_marks(new_payee, shared_accounts) for new_payee in new_payees]
    )
    ids = [now_ms.to_bytes(6) + urandom(10) for _ in new_payees]
    sealed = vault.encrypt_many(
        ([person], _PAYEE.encode(payee), _encryption_purpose(bank, entry_id))
        for entry_id, person, payee in zip(ids, person_ids, new_payees, strict=True)
    )
    rows = [
        {
            "id": entry_id,
            "owner": bank,
            "person": person,
            "sealed": data,
            "author": author,
            "added_ms": now_ms,
        }
        for entry_id, person, data in zip(ids, person_ids, sealed, strict=True)
    ]
    connection.execute(insert(PAYEES), rows)
    index_payees(connection, vault, bank, zip(ids, new_payees, strict=True))
    link_records(connection, KIND, zip(person_ids, ids, strict=True))
    return AddPayeesResult(len(new_payees), len(payees) - len(new_payees), len(plan.ending))


def remove_payee(
    connection: Connection, bank: int, entry_id: bytes, author: str, now_ms: int
) -> None:
    """Mark a payee in a bank's directory as removed, or raise `Refused` (NOT_FOUND) if there is no
    such current entry.
    """
    query = select(PAYEES.c.id).where(
        PAYEES.c.id == entry_id, PAYEES.c.owner == bank, PAYEES.c.ended_ms.is_(None)
    )
    if connection.execute(query).first() is None:
        raise Refused(RejectReason.NOT_FOUND, "This payee is not in your directory.")
    _end_entries(connection, {entry_id}, author, now_ms)


def fetch_entries(connection: Connection, vault: Vault, ids: Sequence[bytes]) -> list[Entry]:
    """Return the entries with these ids from any bank's directory, omitting erased ones."""
    return [
        entry
        for batch in batched(ids)
        for entry in _decrypt_entries(
            vault, connection.execute(select(PAYEES).where(PAYEES.c.id.in_(batch))).all()
        )
    ]


def reassign_entry(connection: Connection, vault: Vault, entry: Entry, person: PersonId) -> None:
    """Reassign a payee entry to another person, and re-encrypt it with that person's key."""
    row = connection.execute(select(PAYEES).where(PAYEES.c.id == entry.id)).one()
    if row.person != person:
        sealed = vault.seal(
            [person], _PAYEE.encode(entry.payee), _encryption_purpose(row.owner, row.id)
        )
        connection.execute(
            update(PAYEES).where(PAYEES.c.id == entry.id).values(person=person, sealed=sealed)
        )
        relink_record(connection, KIND, entry.id, [person])


class _StoredPayee(msgspec.Struct, array_like=True, frozen=True):
    """The plaintext of an encrypted directory entry."""

    name: str
    account: bytes
    iban: str
    bic: str
    number: str


class _PayeeCodec:
    """Encodes and decodes payees as MessagePack."""

    _decoder = msgspec.msgpack.Decoder(_StoredPayee)

    def encode(self, payee: Payee) -> bytes:
        stored = _StoredPayee(payee.name, payee.account, payee.iban, payee.bic, payee.number)
        return msgspec.msgpack.encode(stored)

    def decode(self, data: bytes) -> Payee:
        stored = self._decoder.decode(data)
        return Payee(stored.name, AccountId(stored.account), stored.iban, stored.bic, stored.number)


_PAYEE: Final = _PayeeCodec()


def _encryption_purpose(bank: int, entry_id: bytes = b"") -> str:
    """Return the domain separation string for a bank's payee directory. It binds search hashes to
    that directory, and each ciphertext to its row.
    """
    return f"{KIND}/{bank}/{entry_id.hex()}"


def _decrypt_entries(vault: Vault, rows: Sequence[Row[Any]]) -> list[Entry]:
    """Decrypt rows into entries, omitting those whose data subject has been erased."""
    plaintexts = vault.decrypt_many(
        ([row.person], row.sealed, _encryption_purpose(row.owner, row.id)) for row in rows
    )
    user_names = resolve_pseudonyms(
        vault, {author for row in rows for author in (row.author, row.ended_by or "")}
    )
    return [
        Entry(
            row.id,
            _PAYEE.decode(data),
            user_names[row.author],
            row.added_ms,
            row.ended_by and user_names[row.ended_by],
            row.ended_ms,
        )
        for row, data in zip(rows, plaintexts, strict=True)
        if data is not None
    ]


@dataclass(frozen=True, slots=True)
class _AddPlan:
    """The changes and conflicts that would result from adding a list of payees."""

    new: Sequence[Payee]
    ending: Collection[bytes]
    """The ids of existing entries that conflict with the new payees."""
    taken: Sequence[PayeeConflict]
    """The same conflicts, reported for the new payees."""
    twice: Sequence[PayeeConflict]
    """Conflicts that replacing cannot resolve, such as duplicates within the list."""


def _plan_additions(
    connection: Connection, vault: Vault, bank: int, payees: Sequence[Payee]
) -> _AddPlan:
    marks = {name_mark(payee.name) for payee in payees}
    marks |= {mark for payee in payees for mark in payee.unique_marks}
    existing = find_entries(connection, vault, bank, marks)
    new_payees: dict[Payee, None] = {}
    payee_by_mark: dict[str, Payee] = {}
    replaced_ids: set[bytes] = set()
    replaceable: list[PayeeConflict] = []
    unresolvable: list[PayeeConflict] = []
    for index, payee in enumerate(payees):
        same_name = existing.get(name_mark(payee.name), ())
        if payee in new_payees or any(
            _is_already_listed(payee, entry.payee) for entry in same_name
        ):
            continue
        new_payees[payee] = None
        for mark in payee.unique_marks or (name_mark(payee.name),):
            field, conflicting = mark.partition(":")[0], existing.get(mark, ())
            if (other := payee_by_mark.setdefault(mark, payee)) is not payee:
                message = f"appears twice, also for {other.name} at {other.account.hex()}"
                unresolvable.append(PayeeConflict(index, field, message))
            elif len(conflicting) > 1:
                message = (
                    f"is already used by {len(conflicting)} payees; add an IBAN, or remove those "
                    "entries"
                )
                unresolvable.append(PayeeConflict(index, field, message))
            elif conflicting:
                replaced_ids.add(conflicting[0].id)
                replaceable.append(
                    PayeeConflict(index, field, _conflict_message(conflicting[0].payee))
                )
    return _AddPlan(tuple(new_payees), replaced_ids, replaceable, unresolvable)


def _is_already_listed(payee: Payee, existing: Payee) -> bool:
    """Return whether an existing entry already contains all of a payee's data."""
    return payee == existing or (not payee.unique_marks and payee.account == existing.account)


def _conflict_message(other: Payee) -> str:
    return (
        f"is already in the directory, for {other.name} at {other.account.hex()}; replace that "
        "entry, or remove it first"
    )


def _end_entries(connection: Connection, ids: Iterable[bytes], author: str, now_ms: int) -> None:
    for batch in batched(ids):
        connection.execute(
            update(PAYEES).where(PAYEES.c.id.in_(batch)).values(ended_by=author, ended_ms=now_ms)
        )


def index_payees(
    connection: Connection, vault: Vault, bank: int, payees: Iterable[tuple[bytes, Payee]]
) -> None:
    """Add payee entries to the search index, as keyed hashes of their identifiers under the newest
    search secret.
    """
    purpose = _encryption_purpose(bank)
    rows = [
        {"token": vault.search_tokens(mark, purpose)[0], "payee": entry_id}
        for entry_id, payee in payees
        for mark in payee.marks
    ]
    connection.execute(insert(PAYEE_MARKS), rows)


def _person_marks(payee: Payee, shared_accounts: Collection[bytes]) -> tuple[str, ...]:
    """Return the name and account identifiers that identify a payee as a person. A ledger account
    that several payees share is omitted.
    """
    account = () if payee.account in shared_accounts else (account_mark(payee.account),)
    return (name_mark(payee.name), *payee.unique_marks, *account)
