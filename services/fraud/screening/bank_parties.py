"""Reads the parties that a bank knows: the entries of its payee directory, which include its own
customers, and the parties of its ISO 20022 payments.

A bank's root account receives payments for many people, so it identifies none of them. Their
directory entries apply to a payment only if its message names their IBAN or account number.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, func, select

from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store.screening_hits import ScreenedParty, uncleared_hits
from tallystick.services.books.store.screening_requests import outgoing_key, requests_with_keys
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.identifiers import account_mark
from tallystick.services.personal_data.payee_directory import PAYEES, Entry
from tallystick.services.personal_data.person_keys import batched
from tallystick.services.personal_data.vault import Vault

CUSTOMER: Final = "customer"
"""The role of a directory entry whose account is at the bank itself."""


class PaymentToScreen(NamedTuple):
    """A payment that has not been ordered yet."""

    digest: bytes
    bank: int
    """The payer's bank."""
    payer: bytes
    id: bytes
    counterparties: tuple[bytes, ...]
    """The accounts of all other parties."""
    asset: str
    amount_minor: int


class _Account(NamedTuple):
    bank: int | None
    is_root: bool


def parties_of_payments(
    look: ReadSnapshot, vault: Vault, bank: int, payments: Sequence[PaymentToScreen]
) -> list[list[ScreenedParty]]:
    """Return every party that the bank associates with each of its payments."""
    connection = look.connection
    keys = [outgoing_key(each.payer, each.id) for each in payments]
    named = {each.key: each.parties for each in requests_with_keys(connection, vault, keys)}
    accounts = {account for each in payments for account in (each.payer, *each.counterparties)}
    accounts -= {account for account, it in _accounts(look, accounts).items() if it.is_root}
    marks = {party.mark for some in named.values() for party in some if party.mark}
    found = payee_directory.find(connection, vault, bank, {*marks, *map(account_mark, accounts)})
    entries = {each.id: each for some in found.values() for each in some}
    parties = dict(zip(entries, _parties(look, bank, entries.values()), strict=True))
    by_mark = defaultdict(list, {m: [parties[it.id] for it in some] for m, some in found.items()})
    # Removing or renaming a directory entry must not lift a hit that nobody has cleared.
    for hit in uncleared_hits(connection, vault, bank, accounts):
        by_mark[account_mark(hit.party.account or b"")].append(hit.party)
    results = []
    for key, payment in zip(keys, payments, strict=True):
        own = named.get(key, ())
        sought = (
            *map(account_mark, (payment.payer, *payment.counterparties)),
            *(it.mark for it in own),
        )
        results.append(list(dict.fromkeys([*(it for m in sought for it in by_mark[m]), *own])))
    return results


def directory_page(
    look: ReadSnapshot, vault: Vault, bank: int, after: bytes, limit: int
) -> tuple[list[ScreenedParty], bytes | None]:
    """Return the current entries after an id, and the id to continue from, or None at the end."""
    current = select(PAYEES.c.id).filter_by(owner=bank, ended_ms=None).where(PAYEES.c.id > after)
    ids = look.connection.scalars(current.order_by(PAYEES.c.id).limit(limit)).all()
    return directory_entries(look, vault, bank, ids), ids[-1] if len(ids) == limit else None


def directory_entries(
    look: ReadSnapshot, vault: Vault, bank: int, ids: Sequence[bytes]
) -> list[ScreenedParty]:
    """Return the parties of those of these directory entries that are current."""
    entries = payee_directory.entries(look.connection, vault, ids)
    return _parties(look, bank, [each for each in entries if each.ended_ms is None])


def recent_entry_ids(
    connection: Connection, bank: int, within_ms: int, known: Collection[bytes]
) -> set[bytes] | None:
    """Return the ids of the entries that were added within this time of the newest one, or None
    if they are still the `known` ones.

    Ids start with their writer's clock, so an entry can become visible after one with a higher id.
    """
    ids = select(PAYEES.c.id).filter_by(owner=bank)
    newest = connection.scalar(ids.order_by(PAYEES.c.id.desc()).limit(1))
    if newest is None:
        return None
    recent = ids.where(PAYEES.c.id >= max(0, int.from_bytes(newest[:6]) - within_ms).to_bytes(6))
    count = connection.scalar(select(func.count()).select_from(recent.subquery()))
    return None if newest in known and count == len(known) else set(connection.scalars(recent))


def count_unnamed_accounts(look: ReadSnapshot, vault: Vault, bank: int) -> int:
    """Count the bank's accounts that cannot be screened because its directory has no name."""
    accounts = look.tables.accounts.c
    own = select(accounts.account).where(accounts.participant == bank, accounts.serial != 0)
    return sum(
        len(marks) - len(payee_directory.find(look.connection, vault, bank, marks))
        for marks in batched(map(account_mark, look.connection.scalars(own).all()))
    )


def _parties(look: ReadSnapshot, bank: int, entries: Iterable[Entry]) -> list[ScreenedParty]:
    payees = [each.payee for each in entries]
    accounts = _accounts(look, {each.account for each in payees})
    found = []
    for payee in payees:
        holder, is_root = accounts.get(payee.account, _Account(None, False))
        marks = (*payee.own_marks, "" if is_root else account_mark(payee.account))
        found.append(
            ScreenedParty(
                payee.name,
                CUSTOMER if holder == bank else "payee",
                marks[0],
                tuple(filter(None, (payee.iban, payee.bic))),
                account=None if is_root else bytes(payee.account),
            )
        )
    return found


def _accounts(look: ReadSnapshot, wanted: Iterable[bytes]) -> dict[bytes, _Account]:
    accounts = look.tables.accounts.c
    columns = select(accounts.account, accounts.participant, accounts.serial)
    return {
        row.account: _Account(row.participant, row.serial == 0)
        for some in batched(wanted)
        for row in look.connection.execute(columns.where(accounts.account.in_(some)))
    }
