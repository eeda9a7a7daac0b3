"""The interface through which each kind of personal record is listed, erased and re-indexed.

Each kind of record in the store defines one `RecordKind` next to its table, and `tallystick
personal-data` combines them. Kinds whose rows contain no account are found through
`tables.link_records` and `tables.find_linked_records`.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Final, TypeAlias

from sqlalchemy import Connection

from tallystick.network.proofs.uetr_ids import parse_uetr_id
from tallystick.services.personal_data.identifiers import RECORD
from tallystick.services.personal_data.vault import PersonId, Vault

SAMPLE_SIZE: Final = 20
"""Rows at each end of a table that `RecordKind.is_stale` checks."""


@dataclass(frozen=True, slots=True)
class DataSubject:
    """A data subject, with all of their ids and identifiers (`identifiers`)."""

    ids: tuple[PersonId, ...]
    identifiers: tuple[str, ...]

    @property
    def records(self) -> list[tuple[str, bytes]]:
        """The kind and key of each of the person's records on an account that others have used."""
        marks = (mark.removeprefix(RECORD) for mark in self.identifiers if mark.startswith(RECORD))
        return [(kind, bytes.fromhex(key)) for kind, key in (mark.split("/") for mark in marks)]

    @property
    def accounts(self) -> tuple[bytes, ...]:
        """The data subject's ledger accounts."""
        split_marks = (identifier.partition("account:") for identifier in self.identifiers)
        return tuple(
            bytes.fromhex(account)
            for prefix, separator, account in split_marks
            if separator and not prefix
        )


@dataclass(frozen=True, slots=True)
class Record:
    """One record about a data subject, as shown in response to an access request."""

    when_ms: int
    """When the record was written or the event occurred. The retention period starts at the latest
    one.
    """
    fields: Mapping[str, str]
    """The record's fields and their values, for display."""
    is_open: bool = False
    """Whether the record belongs to an investigation in progress, which prevents erasure."""
    link: str = ""
    """The record's `record_identifier`, if it can be erased without its account."""
    parties: tuple[tuple[str, str], ...] = ()
    """The identifier of each account in the record, with that of the name that it gives, or ""."""
    payments: frozenset[str] = frozenset()
    """The UETRs that the record is about. Without `parties`, it belongs to those payments' own."""


@dataclass(frozen=True, slots=True)
class Separation:
    """The ids and identifiers that were attributed to one person and are about to be split among
    several people.
    """

    ids: frozenset[PersonId]
    owners: Mapping[str, PersonId]
    """The id of each of the group's unique identifiers."""


After: TypeAlias = tuple[bytes | int | str, ...]
"""A cursor: the key of the last row that was processed."""


@dataclass(frozen=True, slots=True)
class RecordKind:
    """The operations on one kind of personal record. Each call runs in one store transaction."""

    name: str
    """The plural display name, such as `references`."""
    about: Callable[[Connection, Vault, DataSubject], Iterable[Record]]
    """Return the records about a data subject, oldest first."""
    erase: Callable[[Connection, DataSubject], int]
    """Delete a data subject's rows, including those shared with others, and return their count."""
    renew: Callable[[Connection, Vault, After | None], After | None] | None = None
    """Rewrite the search tokens (`Vault.search_tokens`) of about 1,000 rows, and return the next
    cursor, or None at the end. Not set for kinds without tokens.
    """
    shared: Callable[[Connection, Vault, DataSubject, DataSubject], int] | None = None
    """Count the second person's records that erasing the first would delete. Not needed for records
    that are linked (`tables.link_records`) to all of their data subjects.
    """
    reassign: Callable[[Connection, Vault, Separation], None] | None = None
    """Re-encrypt each record of a group under the id of the identifier that the record names."""
    is_stale: Callable[[Connection, Vault], bool] | None = None
    """Check on a sample whether the search tokens were made with a secret that no longer exists."""
    is_confidential: bool = False
    """Whether the data subject must not learn that these records exist (tipping off). They are
    retained and erased like any others, but no report, export or certificate mentions them.
    """
    tombstones: Callable[[Connection, Vault, DataSubject], Iterable[str]] | None = None
    """Return the texts that must still be recognized after these records' erasure, including those
    of `DataSubject.records`. It only reads.
    """
    is_per_payment: bool = False
    """Whether each payment adds a record whose time never changes. Listing these is slow, so
    the last check before an erasure looks only for new links and recent payments.
    """


def record_identifier(kind: str, key: bytes) -> str:
    """Return the mark by which an erasure names one record (`tables.link_records`)."""
    return f"{RECORD}{kind}/{key.hex()}"


def list_payment_uetrs(payment_id: bytes) -> frozenset[str]:
    """Return `Record.payments` for a record about one payment."""
    parsed = parse_uetr_id(payment_id)
    return frozenset([parsed.uetr] if parsed else [])


def retention_end_date(last_ms: int, years: int) -> date:
    """Return the first day on which records may be erased, `years` after `last_ms`.

    AMLR (EU) 2024/1624, Article 77: five years after the end of the business relationship. OFAC,
    31 CFR 501.601: ten years.
    """
    last_date = datetime.fromtimestamp(last_ms / 1000, UTC).date()
    try:
        return last_date.replace(year=last_date.year + years)
    except ValueError:  # 29 February does not exist in that year
        return date(last_date.year + years, 3, 1)
