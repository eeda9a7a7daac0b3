"""Collects the data stored about a person, checks whether it may legally be erased, and erases it.

Rows are deleted first and keys last, so repeating an interrupted erasure completes it. The record
kinds and the CLI commands are defined in other modules.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from typing import Final

from sqlalchemy import Connection

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries.account_history import balances, history
from tallystick.services.books.queries.filters import PaymentQuery
from tallystick.services.books.queries.index_ranges import counterparty_range
from tallystick.services.books.queries.index_scan import search, span_of
from tallystick.services.books.queries.name_lookup import account_number
from tallystick.services.books.queries.row_mapping import lines_of
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.books.shard_access import foreign_bank
from tallystick.services.books.view_models import Balance, Line
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.identifiers import ANYBODY
from tallystick.services.personal_data.record_kinds import After, DataSubject, Kind, Record
from tallystick.services.personal_data.retention import kept_until
from tallystick.services.personal_data.tables import count_shared, log_erased
from tallystick.services.personal_data.vault import KEY_CACHE_S, PersonId, Vault

EVERYTHING: Final = Viewer("people", everything=True)
_CONFIDENTIAL: Final = "confidential: do not tell the person this reason"
_OPEN: Final = f"a compliance review is open ({_CONFIDENTIAL})"


@dataclass(frozen=True, slots=True)
class SubjectAccount:
    """The balances and latest payment of one of a data subject's accounts."""

    account: bytes
    balances: tuple[Balance, ...]
    last: Line | None
    """The account's most recent payment."""


@dataclass(frozen=True, slots=True)
class SubjectData:
    """All data stored about one data subject."""

    subject: DataSubject
    accounts: tuple[SubjectAccount, ...]
    records: Mapping[str, Sequence[Record]]
    """The person's records, by kind."""
    hold: tuple[str, int] | None
    """The reason and start time (ms) of the legal hold on the person, if there is one."""
    protected: int = 0
    """How many of the records are also about another person who is under a legal hold."""

    def last_ms(self) -> int | None:
        """Return the time of the person's most recent payment or record, or None if there is
        none.
        """
        times = [each.last.time_ms for each in self.accounts if each.last]
        times += [record.when_ms for records in self.records.values() for record in records]
        return max(times, default=None)

    def obstacles(self, keep_years: int, today: date) -> list[str]:
        """Return the reasons why the person cannot be erased today. An empty list means that they
        can.
        """
        found = []
        if self.hold is not None:
            found.append(f"a legal hold applies: {self.hold[0]}")
        if self.protected:
            found.append(_protected_message(self.protected))
        for each in self.accounts:
            held = [balance for balance in each.balances if balance.balance_minor]
            if held:
                codes = ", ".join(balance.asset.code for balance in held)
                found.append(
                    f"account {each.account.hex()} still holds {codes}, so the person is still a "
                    "customer"
                )
        last_ms = self.last_ms()
        if last_ms is not None and (until := kept_until(last_ms, keep_years)) > today:
            found.append(
                f"records must be retained until {until}, {keep_years} years after the most "
                "recent one (`keep_years` in books.toml)"
            )
        return found


async def subject_data(books: Books, kinds: Sequence[Kind], person: PersonId) -> SubjectData:
    """Read all data about a person from one consistent snapshot, except confidential records."""
    vault, kinds = books.keys, [kind for kind in kinds if not kind.is_confidential]
    subject = DataSubject(*await asyncio.to_thread(vault.same, person))
    hold = await asyncio.to_thread(vault.held, person)

    def read(look: ReadSnapshot) -> SubjectData:
        records = {kind.name: tuple(kind.about(look.connection, vault, subject)) for kind in kinds}
        accounts = tuple(_account(look, account) for account in subject.accounts)
        protected = count_protected(look.connection, vault, kinds, subject)
        return SubjectData(subject, accounts, records, hold, protected)

    return await books.ask(read)


def confidential_obstacles(
    connection: Connection,
    vault: Vault,
    kinds: Sequence[Kind],
    subject: DataSubject,
    keep_years: int,
    today: date,
) -> list[str]:
    """Return the reasons why confidential records prevent an erasure today.

    The reasons are for the operator, and must not be passed on to the person.
    """
    records = _confidential_records(connection, vault, kinds, subject)
    if any(record.is_open for record in records):
        return [_OPEN]
    last_ms = max((record.when_ms for record in records), default=None)
    if last_ms is not None and (until := kept_until(last_ms, keep_years)) > today:
        return [f"compliance records must be retained until {until} ({_CONFIDENTIAL})"]
    return []


def _confidential_records(
    connection: Connection, vault: Vault, kinds: Sequence[Kind], subject: DataSubject
) -> list[Record]:
    confidential = (kind for kind in kinds if kind.is_confidential)
    return [record for kind in confidential for record in kind.about(connection, vault, subject)]


def count_protected(
    connection: Connection, vault: Vault, kinds: Sequence[Kind], subject: DataSubject
) -> int:
    """Count a person's records that also concern another person who is under a legal hold."""
    ids, marks = vault.all_held()
    held = DataSubject(
        tuple(each for each in ids if each not in subject.ids),
        tuple(each for each in marks if each not in subject.marks),
    )
    if not held.ids:
        return 0
    unlinked = (kind.shared(connection, vault, subject, held) for kind in kinds if kind.shared)
    return count_shared(connection, subject.ids, held.ids) + sum(unlinked)


def _protected_message(count: int) -> str:
    records = "1 record is" if count == 1 else f"{count:,} records are"
    return f"{records} shared with another person who is under a legal hold"


def _account(look: ReadSnapshot, account: bytes) -> SubjectAccount:
    if foreign_bank(look, [account]) is not None:
        # The retention period runs from the shard's last payment to or from the account.
        last, paid = (
            PaymentQuery(limit=1),
            counterparty_range(look, account_number(look, account), ()),
        )
        rows = search(look, [paid], span_of(look, EVERYTHING, last), last).rows
        return SubjectAccount(account, (), next(iter(lines_of(look, EVERYTHING, rows)), None))
    try:
        newest = history(look, EVERYTHING, account, PaymentQuery(limit=1)).lines
        held = balances(look, EVERYTHING, account)
    except Refused as refused:
        if refused.reason is not RejectReason.NOT_FOUND:
            raise
        # the account was entered by a user but does not exist on the ledger
        return SubjectAccount(account, (), None)
    return SubjectAccount(account, held, newest[0] if newest else None)


async def payments_of(books: Books, account: bytes) -> list[Line]:
    """Return all payments of an account, oldest first. Another shard's account has none."""
    lines: list[Line] = []
    if await books.ask(foreign_bank, [account]) is not None:
        return lines
    wanted: PaymentQuery | None = PaymentQuery(newest_first=False, limit=200)
    while wanted is not None:
        page = await books.ask(history, EVERYTHING, account, wanted)
        lines += page.lines
        wanted = wanted.next(page)
    return lines


async def erase(
    books: Books, kinds: Sequence[Kind], subject: DataSubject, wait_s: float = KEY_CACHE_S
) -> tuple[int, dict[str, int]]:
    """Erase a person. The caller checks balances and the retention period
    (`SubjectData.obstacles` and `confidential_obstacles`).

    Args:
        books: The store and its vault.
        kinds: All kinds of records.
        somebody: The person.
        wait_s: How long other processes may still write tokens with an earlier search secret.

    Returns:
        The number of destroyed keys, and the number of deleted records of each kind.

    Raises:
        OperationalError: A legal hold applies, or the key database cannot be scrubbed. Nothing was
            erased.
        ScrubFailed: The person was erased, but remains of the keys are still on disk.
    """
    vault = books.keys
    await asyncio.to_thread(vault.keys.check_scrub)

    def delete_unless_held(connection: Connection) -> dict[str, int]:
        # A hold may have been placed while the operator was reading the confirmation prompt.
        if hold := vault.held(subject.ids[0]):
            raise OperationalError(f"nothing was erased: a legal hold applies: {hold[0]}")
        if protected := count_protected(connection, vault, kinds, subject):
            raise OperationalError(f"nothing was erased: {_protected_message(protected)}")
        if any(each.is_open for each in _confidential_records(connection, vault, kinds, subject)):
            raise OperationalError(f"nothing was erased: {_OPEN}")
        return delete_records(connection, kinds, subject)

    gone = await books.database.keep(delete_unless_held)
    keys = await destroy_keys(books, kinds, subject.ids, wait_s)
    try:
        await asyncio.to_thread(vault.scrub)
    except OperationalError as error:
        raise ScrubFailed(error, keys, gone) from None
    return keys, gone


class ScrubFailed(OperationalError):
    """The erasure succeeded, but traces of the deleted keys may remain in the key database's
    files.
    """

    def __init__(self, cause: OperationalError, keys: int, records: dict[str, int]) -> None:
        super().__init__(
            f"the keys are deleted but may still be on disk: {cause}. Run `tallystick people"
            " repair` to complete the erasure"
        )
        self.keys, self.records = keys, records


def delete_records(
    connection: Connection, kinds: Sequence[Kind], subject: DataSubject
) -> dict[str, int]:
    """Delete a person's records from the books database and log the erasure there. Return the
    number deleted for each record type that is not confidential.
    """
    gone = {kind.name: kind.erase(connection, subject) for kind in kinds}
    log_erased(connection, subject.ids)
    return {kind.name: gone[kind.name] for kind in kinds if not kind.is_confidential}


async def destroy_keys(
    books: Books, kinds: Sequence[Kind], ids: Sequence[PersonId], wait_s: float
) -> int:
    """Destroy the encryption keys of these people, so that their data can no longer be read. Return
    the number of keys destroyed.

    First discard the stored reports, which may name anyone, and rotate the secret that is used to
    index encrypted records for search.
    """
    vault = books.keys
    if (anybody := await asyncio.to_thread(vault.known, ANYBODY)) is not None:
        await books.database.keep(delete_records, kinds, DataSubject((anybody,), ()))
        await asyncio.to_thread(vault.destroy, [anybody])
    await asyncio.to_thread(vault.renew_secrets)
    await asyncio.sleep(wait_s)
    await rebuild_tokens(books, kinds)
    await asyncio.to_thread(vault.drop_secrets)
    return await asyncio.to_thread(vault.destroy, ids)


async def rebuild_tokens(books: Books, kinds: Sequence[Kind]) -> None:
    """Recompute the search tokens (keyed hashes used to look up encrypted records) with the newest
    secret.
    """
    for kind in kinds:
        if kind.renew is not None:
            after: After | None = None
            while after := await books.database.keep(kind.renew, books.keys, after):
                pass
