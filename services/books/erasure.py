"""What is known about somebody, whether the law allows to erase it, and erasing it.

Rows go first and keys last, so an erasure that was cut short is finished by asking for it again. Not here: what each kind of record is
(`services.personal_data.record_kinds`, `personal_records`), nor the commands.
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
from tallystick.services.books.queries.filters import Wanted
from tallystick.services.books.read_snapshot import Books, Look
from tallystick.services.books.view_models import Balance, Line
from tallystick.services.books.visibility import Viewer
from tallystick.services.personal_data.identifiers import ANYBODY
from tallystick.services.personal_data.record_kinds import After, Kind, Record, Somebody
from tallystick.services.personal_data.retention import kept_until
from tallystick.services.personal_data.tables import count_shared, log_erased
from tallystick.services.personal_data.vault import REMEMBERED_S, PersonId, Vault

EVERYTHING: Final = Viewer("people", everything=True)


@dataclass(frozen=True, slots=True)
class KnownAccount:
    """What the ledger says of one of his accounts."""

    account: bytes
    balances: tuple[Balance, ...]
    last: Line | None
    """His last payment."""


@dataclass(frozen=True, slots=True)
class Known:
    """Everything about somebody."""

    somebody: Somebody
    accounts: tuple[KnownAccount, ...]
    records: Mapping[str, Sequence[Record]]
    """Kind of record → what there is of it."""
    hold: tuple[str, int] | None
    """Why he may not be erased, and since when (ms)."""
    protected: int = 0
    """How many of the records are also about another person who is under a legal hold."""

    def last_ms(self) -> int | None:
        """When something was known about him last."""
        times = [each.last.time_ms for each in self.accounts if each.last]
        times += [record.when_ms for records in self.records.values() for record in records]
        return max(times, default=None)

    def obstacles(self, keep_years: int, today: date) -> list[str]:
        """Why he may not be erased today, as sentences; none: he may."""
        found = []
        if self.hold is not None:
            found.append(f"a legal hold keeps him: {self.hold[0]}")
        if self.protected:
            found.append(_protected_message(self.protected))
        for each in self.accounts:
            held = [balance for balance in each.balances if balance.balance_minor]
            if held:
                codes = ", ".join(balance.asset.code for balance in held)
                found.append(f"account {each.account.hex()} still holds {codes}: he is a customer")
        last_ms = self.last_ms()
        if last_ms is not None and (until := kept_until(last_ms, keep_years)) > today:
            found.append(
                f"the law wants records kept for {keep_years} years after the last one, so until {until}"
                " (`keep_years` in books.toml)"
            )
        return found


async def known_about(books: Books, kinds: Sequence[Kind], person: PersonId) -> Known:
    """Read everything about somebody, from one state of the books."""
    vault = books.keys
    somebody = Somebody(*await asyncio.to_thread(vault.same, person))
    hold = await asyncio.to_thread(vault.held, person)

    def read(look: Look) -> Known:
        records = {kind.name: tuple(kind.about(look.connection, vault, somebody)) for kind in kinds}
        accounts = tuple(_account(look, account) for account in somebody.accounts)
        protected = count_protected(look.connection, vault, kinds, somebody)
        return Known(somebody, accounts, records, hold, protected)

    return await books.ask(read)


def count_protected(
    connection: Connection, vault: Vault, kinds: Sequence[Kind], somebody: Somebody
) -> int:
    """Count the records that erasing a person would take from others under a legal hold."""
    ids, marks = vault.all_held()
    held = Somebody(
        tuple(each for each in ids if each not in somebody.ids),
        tuple(each for each in marks if each not in somebody.marks),
    )
    if not held.ids:
        return 0
    unlinked = (kind.shared(connection, vault, somebody, held) for kind in kinds if kind.shared)
    return count_shared(connection, somebody.ids, held.ids) + sum(unlinked)


def _protected_message(count: int) -> str:
    records = "1 record is" if count == 1 else f"{count:,} records are"
    return f"{records} shared with another person who is under a legal hold"


def _account(look: Look, account: bytes) -> KnownAccount:
    try:
        newest = history(look, EVERYTHING, account, Wanted(limit=1)).lines
        held = balances(look, EVERYTHING, account)
    except Refused as refused:
        if refused.reason is not RejectReason.NOT_FOUND:
            raise
        return KnownAccount(account, (), None)  # somebody named it, and the ledger does not know it
    return KnownAccount(account, held, newest[0] if newest else None)


async def payments_of(books: Books, account: bytes) -> list[Line]:
    """All payments of an account, the oldest first."""
    lines: list[Line] = []
    wanted: Wanted | None = Wanted(newest_first=False, limit=200)
    while wanted is not None:
        page = await books.ask(history, EVERYTHING, account, wanted)
        lines += page.lines
        wanted = wanted.next(page)
    return lines


async def erase(
    books: Books, kinds: Sequence[Kind], somebody: Somebody, wait_s: float = REMEMBERED_S
) -> tuple[int, dict[str, int]]:
    """Erase a person. The caller checks balances and the retention period (`Known.obstacles`).

    Args:
        books: The store and its vault.
        kinds: All kinds of records.
        somebody: The person.
        wait_s: How long other processes may still write tokens with an earlier search secret.

    Returns:
        The number of destroyed keys, and the number of deleted records of each kind.

    Raises:
        OperationalError: A legal hold applies, or the key database cannot be scrubbed. Nothing
            was erased.
        ScrubFailed: The person was erased, but remains of the keys are still on disk.
    """
    vault = books.keys
    await asyncio.to_thread(vault.keys.check_scrub)

    def delete_unless_held(connection: Connection) -> dict[str, int]:
        # A hold may have been placed while the operator was reading the confirmation prompt.
        if hold := vault.held(somebody.ids[0]):
            raise OperationalError(f"nothing was erased: a legal hold applies: {hold[0]}")
        if protected := count_protected(connection, vault, kinds, somebody):
            raise OperationalError(f"nothing was erased: {_protected_message(protected)}")
        return delete_records(connection, kinds, somebody)

    gone = await books.database.keep(delete_unless_held)
    keys = await destroy_keys(books, kinds, somebody.ids, wait_s)
    try:
        await asyncio.to_thread(vault.scrub)
    except OperationalError as error:
        raise ScrubFailed(error, keys, gone) from None
    return keys, gone


class ScrubFailed(OperationalError):
    """An erasure is complete except for the remains of the keys in the key database's files."""

    def __init__(self, cause: OperationalError, keys: int, records: dict[str, int]) -> None:
        super().__init__(
            f"the keys are deleted but may still be on disk: {cause}. Run `tallystick people"
            " repair` to complete the erasure"
        )
        self.keys, self.records = keys, records


def delete_records(
    connection: Connection, kinds: Sequence[Kind], somebody: Somebody
) -> dict[str, int]:
    """Delete a person's records and log that in the store. Return the count of each kind."""
    gone = {kind.name: kind.erase(connection, somebody) for kind in kinds}
    log_erased(connection, somebody.ids)
    return gone


async def destroy_keys(
    books: Books, kinds: Sequence[Kind], ids: Sequence[PersonId], wait_s: float
) -> int:
    """Discard stored reports, rotate the search secret and destroy keys. Return their number."""
    vault = books.keys
    if (anybody := await asyncio.to_thread(vault.known, ANYBODY)) is not None:
        await books.database.keep(delete_records, kinds, Somebody((anybody,), ()))
        await asyncio.to_thread(vault.destroy, [anybody])
    await asyncio.to_thread(vault.renew_secrets)
    await asyncio.sleep(wait_s)
    await rebuild_tokens(books, kinds)
    await asyncio.to_thread(vault.drop_secrets)
    return await asyncio.to_thread(vault.destroy, ids)


async def rebuild_tokens(books: Books, kinds: Sequence[Kind]) -> None:
    """Rewrite all search tokens with the newest secret."""
    for kind in kinds:
        if kind.renew is not None:
            after: After | None = None
            while after := await books.database.keep(kind.renew, books.keys, after):
                pass
