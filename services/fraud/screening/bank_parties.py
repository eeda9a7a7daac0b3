"""Reads the parties that a bank knows: the entries of its payee directory, which include its own
customers, and the parties of its ISO 20022 payments.

A bank's root account or settlement account serves many people, so it identifies none of them. Their
directory entries apply to a payment only if its message names their IBAN or account number.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection, func, select

from tallystick.services.books.compliance.screening.hits import ScreenedParty, list_uncleared_hits
from tallystick.services.books.compliance.screening.requests import load_requests, outgoing_key
from tallystick.services.books.database.read_snapshot import ReadSnapshot
from tallystick.services.books.queries.bank_accounts import get_settlement_accounts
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
    is_shared: bool


def read_payment_parties(
    snapshot: ReadSnapshot, vault: Vault, bank: int, payments: Sequence[PaymentToScreen]
) -> list[list[ScreenedParty]]:
    """Return every party that the bank associates with each of its payments."""
    connection = snapshot.connection
    keys = [outgoing_key(payment.payer, payment.id) for payment in payments]
    request_parties = {
        request.key: request.parties for request in load_requests(connection, vault, keys)
    }
    accounts = {
        account for payment in payments for account in (payment.payer, *payment.counterparties)
    }
    accounts -= {
        account for account, info in _read_accounts(snapshot, accounts).items() if info.is_shared
    }
    marks = {party.mark for group in request_parties.values() for party in group if party.mark}
    entries_by_mark = payee_directory.find_entries(
        connection, vault, bank, {*marks, *map(account_mark, accounts)}
    )
    entries = {entry.id: entry for group in entries_by_mark.values() for entry in group}
    parties = dict(zip(entries, _build_parties(snapshot, bank, entries.values()), strict=True))
    by_mark = defaultdict(
        list,
        {mark: [parties[entry.id] for entry in group] for mark, group in entries_by_mark.items()},
    )
    # Removing or renaming a directory entry must not lift a hit that nobody has cleared.
    for hit in list_uncleared_hits(connection, vault, bank, accounts):
        by_mark[account_mark(hit.party.account or b"")].append(hit.party)
    results = []
    for key, payment in zip(keys, payments, strict=True):
        message_parties = request_parties.get(key, ())
        lookup_marks = (
            *map(account_mark, (payment.payer, *payment.counterparties)),
            *(party.mark for party in message_parties),
        )
        results.append(
            list(
                dict.fromkeys(
                    [*(party for mark in lookup_marks for party in by_mark[mark]), *message_parties]
                )
            )
        )
    return results


def read_directory_page(
    snapshot: ReadSnapshot, vault: Vault, bank: int, after: bytes, limit: int
) -> tuple[list[ScreenedParty], bytes | None]:
    """Return the current entries after an id, and the id to continue from, or None at the end."""
    current = select(PAYEES.c.id).filter_by(owner=bank, ended_ms=None).where(PAYEES.c.id > after)
    ids = snapshot.connection.scalars(current.order_by(PAYEES.c.id).limit(limit)).all()
    return read_directory_parties(snapshot, vault, bank, ids), ids[-1] if len(
        ids
    ) == limit else None


def read_directory_parties(
    snapshot: ReadSnapshot, vault: Vault, bank: int, ids: Sequence[bytes]
) -> list[ScreenedParty]:
    """Return the parties of those of these directory entries that are current."""
    entries = payee_directory.fetch_entries(snapshot.connection, vault, ids)
    return _build_parties(snapshot, bank, [entry for entry in entries if entry.ended_ms is None])


def read_recent_entry_ids(
    connection: Connection, bank: int, within_ms: int, known_ids: Collection[bytes]
) -> set[bytes] | None:
    """Return the ids of the entries that were added within this time of the newest one, or None
    if they are still the `known_ids` ones.

    Ids start with their writer's clock, so an entry can become visible after one with a higher id.
    """
    ids = select(PAYEES.c.id).filter_by(owner=bank)
    newest = connection.scalar(ids.order_by(PAYEES.c.id.desc()).limit(1))
    if newest is None:
        return None
    recent = ids.where(PAYEES.c.id >= max(0, int.from_bytes(newest[:6]) - within_ms).to_bytes(6))
    count = connection.scalar(select(func.count()).select_from(recent.subquery()))
    return (
        None if newest in known_ids and count == len(known_ids) else set(connection.scalars(recent))
    )


def count_unnamed_accounts(
    snapshot: ReadSnapshot, vault: Vault, bank: int, excluded: Collection[bytes] = ()
) -> int:
    """Count the bank's accounts that cannot be screened because its directory has no name."""
    accounts = snapshot.tables.accounts.c
    bank_accounts = select(accounts.account).where(
        accounts.participant == bank, accounts.serial != 0, accounts.account.not_in(excluded)
    )
    return sum(
        len(marks) - len(payee_directory.find_entries(snapshot.connection, vault, bank, marks))
        for marks in batched(map(account_mark, snapshot.connection.scalars(bank_accounts).all()))
    )


def _build_parties(
    snapshot: ReadSnapshot, bank: int, entries: Iterable[Entry]
) -> list[ScreenedParty]:
    payees = [entry.payee for entry in entries]
    accounts = _read_accounts(snapshot, {payee.account for payee in payees})
    parties = []
    for payee in payees:
        holder, is_shared = accounts.get(payee.account, _Account(None, False))
        marks = (*payee.unique_identifiers, "" if is_shared else account_mark(payee.account))
        parties.append(
            ScreenedParty(
                payee.name,
                CUSTOMER if holder == bank else "payee",
                marks[0],
                tuple(filter(None, (payee.iban, payee.bic))),
                payee.birth_date,
                account=None if is_shared else bytes(payee.account),
                party_type=payee.customer_type,
                country=payee.country,
            )
        )
    return parties


def _read_accounts(snapshot: ReadSnapshot, account_ids: Iterable[bytes]) -> dict[bytes, _Account]:
    accounts = snapshot.tables.accounts.c
    query = select(accounts.account, accounts.participant, accounts.serial)
    settlement_accounts = set(get_settlement_accounts(snapshot).values())
    return {
        row.account: _Account(
            row.participant, row.serial == 0 or row.account in settlement_accounts
        )
        for batch in batched(account_ids)
        for row in snapshot.connection.execute(query.where(accounts.account.in_(batch)))
    }
