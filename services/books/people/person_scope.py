"""Decides which accounts and records belong to the one person that a request is about.

Records are encrypted by account. An account that only this person has used is theirs entirely. On
any other, a record is theirs if the bank's holding dates and the chosen names both say so.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sqlalchemy import Connection

from tallystick.common.errors import OperationalError
from tallystick.services.personal_data.holdings import (
    Holding,
    read_account_holdings,
    read_customer_holdings,
)
from tallystick.services.personal_data.identifiers import (
    NAME,
    NUMBER_ALIAS,
    customer_number_alias,
    name_identifier,
)
from tallystick.services.personal_data.name_index import read_identifiers
from tallystick.services.personal_data.name_spelling import derive_name_key
from tallystick.services.personal_data.payee_directory import KIND as PAYEE_KIND
from tallystick.services.personal_data.person_keys import ID_BYTES, NAMES
from tallystick.services.personal_data.record_kinds import (
    DataSubject,
    Record,
    RecordKind,
    record_identifier,
)
from tallystick.services.personal_data.vault import PersonId, Vault

_ENTRY_PREFIX: Final = record_identifier(PAYEE_KIND, b"")


class NameChoice(NamedTuple):
    """The names that an officer says are the person's."""

    names: Collection[str] = ()
    is_all: bool = False


ALL_NAMES: Final = NameChoice(is_all=True)


class NameChoiceRequired(OperationalError):
    """The person's accounts have several names, and the officer has not chosen among them."""

    def __init__(self, names: Sequence[str]) -> None:
        super().__init__("the records of this person's accounts have several names")
        self.names = names


@dataclass(frozen=True, slots=True)
class SharedAccounts:
    """The accounts that a person shares with others, and whose keys an erasure must keep."""

    subject: DataSubject = field(default_factory=lambda: DataSubject((), ()))
    own_records: tuple[str, ...] = ()
    """The marks of the records on them that are no other holder's."""
    own_names: tuple[str, ...] = ()
    """The names that only those records give."""
    ledger_holdings: tuple[Holding, ...] = ()

    @property
    def identifiers(self) -> list[str]:
        """The accounts' identifiers, without anyone's name."""
        return [mark for mark in self.subject.identifiers if not mark.startswith(NAME)]

    def add_to(self, own: DataSubject) -> DataSubject:
        """Return a person with these accounts, whose holds and cases also prevent an erasure."""
        return DataSubject(own.ids + self.subject.ids, own.identifiers + self.subject.identifiers)

    def is_own_payment(self, account: bytes, time_ms: int) -> bool:
        """Return whether a payment of one of the person's ledger accounts is theirs."""
        rows = [row for row in self.ledger_holdings if row.account == account]
        return not rows or any(row.covers(time_ms) for row in rows)


class PersonScope(NamedTuple):
    """One person's part of the store."""

    subject: DataSubject
    """The ids that are only this person's. There may be none."""
    records: Mapping[str, Sequence[Record]]
    shared: SharedAccounts
    names: Sequence[str]
    """The names among which the officer must choose, if there are several."""


def find_people(connection: Connection, vault: Vault, text: str) -> list[PersonId]:
    """Return who a search text could mean. An account stands for its holders, if it has any."""
    matches = vault.search_persons(text) or vault.find_people(customer_number_alias(text))
    people: set[bytes] = set()
    for person in matches:
        ids, marks = vault.get_ids_and_identifiers(person)
        holders = {row.customer for row in read_account_holdings(connection, ids) if row.is_stated}
        if holders.isdisjoint(matches):
            is_by_name = name_identifier(text) in marks
            meant = _select_by_name(vault, holders, text) if is_by_name else holders
            people.update(meant or [person])
    return sorted(map(PersonId, people))


def _select_by_name(vault: Vault, ids: Iterable[bytes], name: str) -> set[bytes]:
    """Return the ids that have had this name, in any spelling."""
    key, names_by_id = derive_name_key(name), read_identifiers(vault, ids, NAMES)
    return {id_ for id_, names in names_by_id.items() if key in map(_derive_key, names)}


def read_person_scope(
    connection: Connection,
    vault: Vault,
    kinds: Sequence[RecordKind],
    person: PersonId,
    choice: NameChoice,
) -> PersonScope:
    """Return a person's ids and records, or raise `NameChoiceRequired`."""

    def list_records(subject: DataSubject) -> dict[str, Sequence[Record]]:
        return {kind.name: tuple(kind.about(connection, vault, subject)) for kind in kinds}

    accounts = _Accounts(connection, vault, person)
    everything = accounts.build_subject(accounts.ids)
    by_kind = list_records(everything)
    records = [record for group in by_kind.values() for record in group]
    names = accounts.list_names(records)
    chosen_keys = accounts.resolve_choice(names, choice)
    attributed = [record for record in records if accounts.list_parties(record)]
    own = [record for record in attributed if accounts.is_own(record, chosen_keys)]
    sole = [record for record in own if not accounts.is_joint(record)]
    sole_links = _list_links(records, attributed, sole)
    others = [record for record in attributed if record.link not in sole_links]
    shared_ids = accounts.find_shared_ids(others)
    choices = sorted(names.values()) if len(names) > 1 else []
    if not shared_ids:
        return PersonScope(everything, by_kind, SharedAccounts(), choices)
    subject = accounts.build_subject(accounts.ids - shared_ids)
    own_names = accounts.collect_names(sole) - accounts.collect_names(others)
    unshared = list_records(subject) if subject.ids else {}
    own_links = _list_links(records, attributed, own)
    for name, group in by_kind.items():
        selected = [record for record in group if record.link in own_links]
        selected += [record for record in unshared.get(name, ()) if record.link not in own_links]
        by_kind[name] = sorted(selected, key=lambda record: record.when_ms)
    shared_subject = accounts.build_subject(shared_ids)
    holdings = tuple(row for row in accounts.holdings if row.account in shared_subject.accounts)
    sole_links -= {record.link for group in unshared.values() for record in group}
    aliases = {mark for mark in subject.identifiers if mark.startswith(NUMBER_ALIAS)}
    shared = SharedAccounts(shared_subject, tuple(sole_links), (*own_names, *aliases), holdings)
    subject = DataSubject(subject.ids, tuple(sorted(own_names.union(subject.identifiers))))
    return PersonScope(subject, by_kind, shared, choices)


def _list_links(
    records: Sequence[Record], attributed: Sequence[Record], selected: Sequence[Record]
) -> set[str]:
    """Return the links of selected records, and of their payments' returns, recalls and so on."""
    links = {record.link for record in selected}
    payments = {uetr for record in selected for uetr in record.payments}
    excluded = {record.link for record in attributed} - links
    related = {record.link for record in records if record.payments and record.payments <= payments}
    return links | (related - excluded)


def _derive_key(name: str) -> str:
    return derive_name_key(name.removeprefix(NAME))


class _Accounts:
    """The accounts that a person has held, and who else has held them."""

    def __init__(self, connection: Connection, vault: Vault, person: PersonId) -> None:
        own_ids = vault.get_ids_and_identifiers(person)[0]
        rows = read_customer_holdings(connection, own_ids)
        self.holdings = [row for row in rows if row.is_stated]
        self.ids = set[bytes](own_ids)
        self._is_numbered = bool(rows)
        held = {row.account for row in self.holdings if len(row.account) == ID_BYTES}
        self._spellings = {id_: {id_} for id_ in self.ids | held}
        for id_, marks in read_identifiers(vault, held).items():
            for group in vault.find_spellings(marks).values():
                self._spellings[id_].update(group.values())
        self.ids.update(*self._spellings.values())
        self._marks = read_identifiers(vault, self.ids)
        self._id_by_mark = {mark: id_ for id_, marks in self._marks.items() for mark in marks}
        rows += read_account_holdings(connection, self._spellings)
        self._others = [row for row in rows if row.customer not in own_ids]
        self._is_own_entry = {
            record_identifier(PAYEE_KIND, row.entry): row.customer in own_ids for row in rows
        }
        other_ids = {row.customer for row in self._others if row.is_stated}
        self._names = read_identifiers(vault, self.ids | other_ids, NAMES)
        self._listed_names = self._group_names(own_ids if self._is_numbered else ())
        self._other_holders_names = self._group_names(other_ids)

    def build_subject(self, ids: Collection[bytes]) -> DataSubject:
        marks = {mark for id_ in ids for mark in self._marks[id_] | self._names[id_]}
        return DataSubject(tuple(map(PersonId, sorted(ids))), tuple(sorted(marks)))

    def list_parties(self, record: Record) -> list[tuple[bytes, str]]:
        """Return the id of each of these accounts in a record, with the name that it has there."""
        ids = self._id_by_mark
        return [(ids[mark], name) for mark, name in record.parties if mark in ids]

    def collect_names(self, records: Iterable[Record]) -> set[str]:
        return {name for record in records for _, name in self.list_parties(record) if name}

    def list_names(self, records: Sequence[Record]) -> dict[str, str]:
        """Return the names that may be the person's, by their keys."""
        names = {
            _derive_key(name): name.removeprefix(NAME)
            for record in records
            if record.link not in self._is_own_entry
            for id_, name in self.list_parties(record)
            if name and self._is_held(id_, record) and not self._names_joint_holder(record, name)
        }
        names = {key: name for key, name in names.items() if key not in self._listed_names}
        return names | dict(sorted(self._listed_names.items())[:1])

    def resolve_choice(self, names: Mapping[str, str], choice: NameChoice) -> set[str]:
        """Return the keys of the person's names. With all names, nameless records count too."""
        chosen, known = set(map(derive_name_key, choice.names)), {*names, *self._listed_names}
        if not chosen <= known or not (chosen or choice.is_all or len(names) < 2):
            raise NameChoiceRequired(sorted(names.values()))
        chosen = chosen.union(self._listed_names) if chosen else known
        return chosen | {""} if chosen == known else chosen

    def is_own(self, record: Record, name_keys: Collection[str]) -> bool:
        if record.link in self._is_own_entry:
            return self._is_own_entry[record.link]
        return any(
            _derive_key(name) in name_keys or self._names_joint_holder(record, name)
            for id_, name in self.list_parties(record)
            if self._is_held(id_, record)
        )

    def is_joint(self, record: Record) -> bool:
        """Return whether a payment's record is also that of another holder."""
        return not record.link.startswith(_ENTRY_PREFIX) and any(
            self._is_covered(self._others, id_, record) for id_, _ in self.list_parties(record)
        )

    def find_shared_ids(self, others: Sequence[Record]) -> set[bytes]:
        """Return the accounts that other people have held, or that these records of others name."""
        ids = {id_ for record in others for id_, _ in self.list_parties(record)}
        return ids.union(row.account for row in self._others)

    def _names_joint_holder(self, record: Record, name: str) -> bool:
        """A former holder may be a predecessor, unless the person's own first day is known."""
        is_holder = self._is_numbered and _derive_key(name) in self._other_holders_names
        if not (is_holder and self.is_joint(record)):
            return False
        rows = [row for row in self.holdings if row.from_ms is not None]
        rows += [row for row in self._others if row.is_current]
        return any(self._is_covered(rows, id_, record) for id_, _ in self.list_parties(record))

    def _is_held(self, id_: bytes, record: Record) -> bool:
        """Return whether the holding dates allow a record to be the person's."""
        if not self._is_numbered or record.link.startswith(_ENTRY_PREFIX):
            return True
        return self._is_covered(self.holdings, id_, record)

    def _is_covered(self, rows: Sequence[Holding], id_: bytes, record: Record) -> bool:
        return any(
            id_ in self._spellings.get(row.account, ()) and row.covers(record.when_ms)
            for row in rows
        )

    def _group_names(self, ids: Iterable[bytes]) -> dict[str, str]:
        names = (name for id_ in ids for name in self._names[id_])
        return {
            _derive_key(name): name.removeprefix(NAME)
            for name in names
            if not name.startswith(NUMBER_ALIAS)
        }
