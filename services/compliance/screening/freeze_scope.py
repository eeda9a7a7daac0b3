"""Decides which accounts an officer's freeze covers.

A freeze of a customer covers every account that the directory has listed for them at any time since
it began. A freeze of an account is also one of its first listed holder, unless it was a joint
account. A later import changes neither, so it can only widen a freeze.
"""

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection, select

from tallystick.services.compliance.screening.hits import ANY_ACCOUNT, Hit
from tallystick.services.database.tables.screening import HITS
from tallystick.services.personal_data.account_links import LinkedIds, merge_linked_ids
from tallystick.services.personal_data.holdings import HoldingGraph, read_customer_holdings
from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tallystick.services.personal_data.person_keys import ID_BYTES, KEY_LIST
from tallystick.services.personal_data.vault import PersonId, Vault
from tallystick.services.sql.batches import batched

CLOCK_SKEW_MS: Final = 60_000
"""How far the clock of a server that withdraws a holding may be behind that of the freeze."""

_HITS: Final = select(*HITS.c["id", "bank", "person", "found_ms", "account", "state"]).where(
    HITS.c.person.in_(KEY_LIST)
)


def find_freeze_subjects(
    connection: Connection, vault: Vault, bank: int | None, keys: Collection[bytes | str]
) -> LinkedIds:
    """Return the ids and ledger accounts whose freeze would stop each customer or account.

    A key is an id, a ledger account or an account identifier. Without a bank, any bank's count.
    """
    linked = vault.find_linked_ids(keys)
    ids = merge_linked_ids(linked)
    graph = HoldingGraph(connection, ids, [key for key in keys if isinstance(key, bytes)])
    if not graph.by_customer:
        return linked
    spellings = vault.find_linked_ids([key for key in graph.by_account if len(key) == ID_BYTES])
    candidates = merge_linked_ids(spellings).union(graph.by_customer)
    subjects: dict[bytes, set[bytes]] = {}
    for batch in batched(candidates):
        for row in connection.execute(_HITS, {"keys": batch}).all():
            if row.account == ANY_ACCOUNT and row.state != "cleared" and bank in (None, row.bank):
                for key in _list_covered_ids(graph, spellings, row.bank, row.person, row.found_ms):
                    subjects.setdefault(key, set()).add(row.person)
    widened = {
        own_ids: own_ids.union(*(subjects.get(id_, ()) for id_ in own_ids))
        for own_ids in set(linked.values())
    }
    return {key: widened[own_ids] for key, own_ids in linked.items()}


def find_affected_freezes(
    connection: Connection, vault: Vault, bank: int, marks: Collection[str]
) -> set[bytes]:
    """Return the ids of the freezes that entries with these customers and accounts could widen."""
    ids = merge_linked_ids(vault.find_linked_ids(marks))
    ids.update([row.account for row in read_customer_holdings(connection, ids)])
    ids |= merge_linked_ids(vault.find_linked_ids(ids))
    return {
        row.id
        for batch in batched(ids)
        for row in connection.execute(_HITS, {"keys": batch})
        if row.account == ANY_ACCOUNT and row.state != "cleared" and row.bank == bank
    }


def read_freeze_links(
    connection: Connection, vault: Vault, freezes: Collection[bytes]
) -> set[object]:
    """Return the ids and holdings around frozen people and ledger accounts. The freezes cover no
    further account while these stay the same.
    """
    keys: list[bytes | str] = [
        key if len(key) == ID_BYTES else ledger_account_identifier(key) for key in freezes
    ]
    ids = merge_linked_ids(vault.find_linked_ids(keys)).union(freezes)
    accounts = HoldingGraph(connection, ids, ids).by_account
    spellings = vault.find_linked_ids([key for key in accounts if len(key) == ID_BYTES])
    return set[object](ids).union(accounts, *accounts.values(), merge_linked_ids(spellings))


def list_covered_ledger_accounts(
    connection: Connection, vault: Vault, bank: int, freeze: Hit
) -> set[bytes]:
    """Return the ledger accounts of the customer whom a freeze covers. Other hits have none."""
    if not freeze.is_freeze:
        return set()
    return list_holder_ledger_accounts(connection, vault, bank, freeze.person, freeze.found_ms)


def list_holder_ledger_accounts(
    connection: Connection, vault: Vault, bank: int, person: PersonId, frozen_ms: int
) -> set[bytes]:
    """Return the ledger accounts that a freeze of a customer or an account at this time covers."""
    own_ids = vault.find_linked_ids([person])[person]
    graph = HoldingGraph(connection, own_ids, [person])
    spellings: LinkedIds = dict.fromkeys(own_ids, own_ids)
    covered = _list_covered_ids(graph, spellings, bank, person, frozen_ms)
    return {key for key in covered if len(key) != ID_BYTES}


def _list_covered_ids(
    graph: HoldingGraph,
    spellings: LinkedIds,
    bank: int,
    person: bytes,
    frozen_ms: int,
) -> set[bytes]:
    """Return the customer whom the freeze of `person` covers, and that customer's accounts."""
    since_ms = frozen_ms - CLOCK_SKEW_MS
    if person in graph.by_customer:
        return {person, *graph.list_accounts(person, since_ms)}
    # Each spelling counts separately, or an import could make the account look joint.
    holders = {
        graph.find_first_holder(bank, account, time_ms)
        for time_ms in (since_ms, frozen_ms)
        for account in graph.by_account
        if person in spellings.get(account, ())
    }
    customers = set(filter(None, holders))
    return customers.union(*(graph.list_accounts(customer, since_ms) for customer in customers))
