"""What is known about somebody, of every kind: how it is shown to him, erased, and found again under new secrets.

Each kind of record that the store keeps is one `Kind`, made where its table is; `tallystick people` joins them all. A kind whose rows name
no account finds them by `store.link` and `store.linked`.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from sqlalchemy import Connection

from tallystick.services.personal_data.vault import PersonId, Vault

SAMPLE: Final = 20
"""Rows at each end of a table that `Kind.is_stale` checks."""


@dataclass(frozen=True, slots=True)
class Somebody:
    """One person: all ids that stand for him, and all marks by which he is found (`marks`)."""

    ids: tuple[PersonId, ...]
    marks: tuple[str, ...]

    @property
    def accounts(self) -> tuple[bytes, ...]:
        """His accounts on the ledger."""
        found = (mark.partition("account:") for mark in self.marks)
        return tuple(
            bytes.fromhex(account) for before, kind, account in found if kind and not before
        )


@dataclass(frozen=True, slots=True)
class Record:
    """One thing that is known about somebody."""

    when_ms: int
    """When it was written or happened: from the last one on counts the duty to keep."""
    says: Mapping[str, str]
    """Field → text, as he gets it."""


@dataclass(frozen=True, slots=True)
class Separation:
    """A group of ids that is about to be split into several people."""

    ids: frozenset[PersonId]
    owners: Mapping[str, PersonId]
    """The id of each of the group's unique marks."""


After: TypeAlias = tuple[bytes | int | str, ...]
"""The key of the row that was done last."""


@dataclass(frozen=True, slots=True)
class Kind:
    """One kind of record. Its functions get the store's connection, in one transaction each."""

    name: str
    """For people, of several: `references`."""
    about: Callable[[Connection, Vault, Somebody], Iterable[Record]]
    """What is known about him, the oldest first."""
    erase: Callable[[Connection, Somebody], int]
    """Delete the rows that are about him, also those that concern others as well. Their number."""
    renew: Callable[[Connection, Vault, After | None], After | None] | None = None
    """Write the newest tokens (`Vault.tokens`) beside the next 1,000 rows or so, and return where to go on; None at the end. For a kind whose
    table has no tokens: None."""
    shared: Callable[[Connection, Vault, Somebody, Somebody], int] | None = None
    """Count the records that erasing the first person would take from the second. Not needed for
    records that are linked (`store.link`) to everyone they concern."""
    reassign: Callable[[Connection, Vault, Separation], None] | None = None
    """Re-encrypt each record of a group under the id of the mark that the record names."""
    is_stale: Callable[[Connection, Vault], bool] | None = None
    """Check on a sample whether the search tokens were made with a secret that is gone."""
