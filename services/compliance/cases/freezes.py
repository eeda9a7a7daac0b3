"""Finds the accounts that a confirmed hit freezes, and whether they are frozen."""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import Connection, Select, Table, func, select, update

from tallystick.common.errors import require_present
from tallystick.contracts.aml.profile import STOPS_DEBITS
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.services.compliance.restrictions import list_active_restrictions
from tallystick.services.compliance.screening.freeze_scope import (
    find_affected_freezes,
    list_covered_ledger_accounts,
)
from tallystick.services.compliance.screening.hits import (
    Hit,
    has_bank,
    load_hits,
)
from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customer_names import find_customer_name
from tallystick.services.database.queries.filters import LIMIT_MAX
from tallystick.services.database.queries.name_lookup import load_parties_by_account
from tallystick.services.database.queries.restriction_lookup import reference_condition
from tallystick.services.database.queries.versions import ControlQuery
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.controls import HAS_STOP_FLAG
from tallystick.services.database.tables.screening import HITS
from tallystick.services.database.visibility import Viewer
from tallystick.services.personal_data import payee_directory
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched
from tallystick.services.sql.changes import Topic, announce, change_rows

IS_DUE: Final = HITS.c.freeze_state.in_(("due", "lift"))
"""Selects the hits whose freeze must still be applied or lifted on the ledger."""
FREEZE_FLAGS: Final = RestrictionFlag.NO_DEBITS | RestrictionFlag.NO_CREDITS


def freeze_reference(hit_id: bytes) -> bytes:
    """Return the reference of the restriction that a hit causes. A hit's id is random."""
    return hit_id.ljust(32, b"\0")


def find_role_holder(snapshot: ReadSnapshot, bank: int, role: str) -> bytes | None:
    """Return the account that currently holds one of a bank's roles."""
    query = _select_role_holder(snapshot.tables.controls.bank_roles, bank, role)
    holder: bytes | None = snapshot.connection.scalar(query)
    return holder


@lru_cache(maxsize=16)
def _select_role_holder(roles: Table, bank: int, role: str) -> Select[Any]:
    query = select(roles.c.holder).filter_by(bank=bank, role=role)
    return query.order_by(roles.c.position.desc()).limit(1)


def list_accounts_to_freeze(
    snapshot: ReadSnapshot, vault: Vault | None, bank: int, hit: Hit
) -> list[bytes]:
    """Return the accounts that a hit's party has at the bank, according to its directory."""
    vault = require_present(vault, "hits require the vault")
    marks = [hit.party.mark] if hit.party.mark else []
    entries = payee_directory.find_entries(snapshot.connection, vault, bank, marks)
    accounts = {bytes(entry.payee.account) for group in entries.values() for entry in group}
    accounts.update(filter(None, [hit.party.account]))
    accounts |= list_covered_ledger_accounts(snapshot.connection, vault, bank, hit)
    parties = load_parties_by_account(snapshot, accounts - list_pooled_accounts(snapshot, bank))
    return sorted(account for account, party in parties.items() if party.participant == bank)


def is_hub_customer(snapshot: ReadSnapshot, vault: Vault, bank: int, hit: Hit) -> bool:
    """Return whether a hit's party is the bank's customer, and only the gateway can freeze them."""
    if hit.is_freeze:
        return True
    party = hit.party
    if not (party.name and party.has_account) or party.account is not None:
        return False
    if list_accounts_to_freeze(snapshot, vault, bank, hit):
        return False
    if snapshot.connection.scalar(select(HITS.c.stops_debtor).filter_by(id=hit.id)):
        return True
    if party.role == "customer" or (party.is_own and party.role == "debtor"):
        return True
    return find_customer_name(replace(snapshot, vault=vault), bank, hit.person) is not None


def list_unfrozen_accounts(
    snapshot: ReadSnapshot, bank: int, accounts: Iterable[bytes]
) -> list[bytes]:
    """Return those of the bank's accounts whose debits no restriction stops."""
    viewer = Viewer("screening", participant=bank)
    unfrozen_accounts = []
    for account in accounts:
        query = ControlQuery(account=account, limit=LIMIT_MAX)
        restrictions = list_active_restrictions(snapshot, viewer, query).lines
        if not any(restriction.flags & STOPS_DEBITS for restriction in restrictions):
            unfrozen_accounts.append(account)
    return unfrozen_accounts


def has_freeze(snapshot: ReadSnapshot, bank: int, reference: bytes) -> bool:
    """Return whether a restriction with this reference stops any of the bank's accounts."""
    query = select(snapshot.tables.controls.restrictions).where(HAS_STOP_FLAG)
    query = query.filter_by(bank=bank, ended=None, reference=reference)
    return snapshot.connection.execute(query.limit(1)).first() is not None


def has_plain_freeze(snapshot: ReadSnapshot, bank: int, account: bytes) -> bool:
    """Return whether the bank stops an account's debits without a reference."""
    table = snapshot.tables.controls.restrictions
    query = select(table.c.flags).filter_by(ended=None, by_authority=False)
    query = query.where(reference_condition(table, bank, account, [ZERO]))
    return any(flags & STOPS_DEBITS for flags in snapshot.connection.scalars(query).all())


def read_credit_freezes(snapshot: ReadSnapshot, bank: int) -> dict[bytes, int]:
    """Return the position of the latest restriction on each account that may not be credited."""
    controls = snapshot.tables.controls
    query = _select_credit_freezes(controls.restrictions, controls.customers, bank)
    return {row[0]: row.position for row in snapshot.connection.execute(query)}


def list_due_freezes(connection: Connection, vault: Vault, bank: int) -> list[Hit]:
    """Return the bank's hits whose freeze must still be applied or lifted on the ledger."""
    ids = connection.scalars(_select_due_freezes(bank)).all()
    return load_hits(connection, vault, bank, ids) if ids else []


@lru_cache(maxsize=16)
def _select_due_freezes(bank: int) -> Select[Any]:
    return select(HITS.c.id).where(has_bank(bank), IS_DUE)


@contextmanager
def extend_freezes(
    connection: Connection, vault: Vault, bank: int, marks: Collection[str]
) -> Iterator[None]:
    """Make the freezes due to which the enclosed change of the directory adds a ledger account.

    `marks` identify all customers and accounts in the new entries.
    """
    scopes = [
        (hit, list_covered_ledger_accounts(connection, vault, bank, hit))
        for ids in batched(find_affected_freezes(connection, vault, bank, marks))
        for hit in load_hits(connection, vault, bank, ids)
    ]
    yield
    for hit, covered in scopes:
        _repeat_widened_freeze(connection, vault, bank, hit, covered)


def _repeat_widened_freeze(
    connection: Connection, vault: Vault, bank: int, hit: Hit, covered: set[bytes]
) -> None:
    """Make a freeze due again if it now covers more ledger accounts than these."""
    if list_covered_ledger_accounts(connection, vault, bank, hit) - covered:
        # Updating a due hit locks it, so that an attempt in progress ends after this transaction.
        statement = update(HITS).filter_by(id=hit.id).values(freeze_state="due")
        is_ordered = HITS.c.freeze_state.in_(("due", "done"))
        change_rows(connection, Topic.RECORDS, statement.where(is_ordered))


class FreezeAttempt(NamedTuple):
    """One submission of the transactions that apply or lift a hit's freeze."""

    hit: Hit
    until_ms: int
    """Not before their deadline. It also identifies the attempt."""
    earlier_until_ms: int
    """The same for an earlier attempt that can still be ordered, or else 0."""


def begin_freeze(
    connection: Connection, hit: Hit, until_ms: int, ledger_ms: int
) -> FreezeAttempt | None:
    """Record an attempt before it is sent, or return None if the decision has changed."""
    query = select(HITS.c.freeze_until_ms).filter_by(id=hit.id, freeze_state=hit.freeze_state)
    if (row := connection.execute(query.with_for_update()).first()) is None:
        return None
    earlier_ms = row.freeze_until_ms or 0
    until_ms = max(until_ms, earlier_ms + 2)
    connection.execute(update(HITS).filter_by(id=hit.id).values(freeze_until_ms=until_ms))
    announce(connection, Topic.RECORDS)
    return FreezeAttempt(hit, until_ms, earlier_ms if earlier_ms >= ledger_ms else 0)


def end_freeze(
    connection: Connection,
    vault: Vault,
    bank: int,
    attempt: FreezeAttempt,
    covered: set[bytes],
    refusal: str | None,
) -> None:
    """Record the outcome of the latest attempt. `refusal` is the ledger's reason code, if any.

    The hit stays due if its decision has changed, if an earlier attempt may still undo this one,
    or if an import has added to the ledger accounts that it `covered` before the attempt.
    """
    hit, until_ms, earlier_ms = attempt
    statement = update(HITS).filter_by(id=hit.id, freeze_until_ms=until_ms)
    state = hit.freeze_state
    if not (refusal or earlier_ms):
        state = "done" if state == "due" else None
    unchanged_hit = statement.filter_by(freeze_state=hit.freeze_state)
    unchanged_hit = unchanged_hit.values(freeze_state=state, freeze_refusal=refusal)
    change_rows(connection, Topic.RECORDS, unchanged_hit)
    # With its own value restored, the earlier attempt would count as the latest again.
    statement = statement.values(freeze_until_ms=earlier_ms + 1 if earlier_ms else None)
    change_rows(connection, Topic.RECORDS, statement)
    _repeat_widened_freeze(connection, vault, bank, hit, covered)


@lru_cache(maxsize=16)
def _select_credit_freezes(restrictions: Table, links: Table, bank: int) -> Select[Any]:
    row = restrictions.c
    is_linked = (links.c.bank == bank) & (links.c.customer == row.subject)
    return (
        select(func.coalesce(links.c.account, row.subject), row.position)
        .outerjoin_from(restrictions, links, is_linked)
        .where(row.bank == bank, row.ended.is_(None), HAS_STOP_FLAG)
        .where(row.flags.bitwise_and(int(RestrictionFlag.NO_CREDITS)) != 0)
        .order_by(row.position)
    )
