"""Finds all the accounts whose payments count towards the limits of an account's holders."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from tallystick.services.database.queries.bank_accounts import list_pooled_accounts
from tallystick.services.database.queries.customers import list_customer_accounts
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.personal_data.holdings import CARRY_OVER_MS, HoldingGraph
from tallystick.services.personal_data.identifiers import ledger_account_identifier
from tallystick.services.personal_data.name_index import read_identifiers
from tallystick.services.personal_data.person_keys import ID_BYTES
from tallystick.services.personal_data.vault import Vault


class AccountGroup(NamedTuple):
    """Accounts whose payments are summed together."""

    people: tuple[bytes, ...]
    """The accounts' ids. An account has one for each way in which it is written."""
    accounts: tuple[bytes, ...]
    """The ledger accounts."""
    identifiers: tuple[str, ...]


def load_holder_accounts(
    snapshot: ReadSnapshot,
    vault: Vault,
    bank: int,
    now_ms: int,
    keys: Collection[bytes],
    customers: Collection[bytes] = (),
) -> dict[bytes, list[AccountGroup]]:
    """Return a group for each holder of these ids and ledger accounts, and for each customer."""
    graph, since_ms = HoldingGraph(snapshot.connection, keys, customers), now_ms - CARRY_OVER_MS
    if not graph.by_customer:
        return {}
    pooled = list_pooled_accounts(snapshot, bank)
    marks_by_id = read_identifiers(vault, graph.by_account)
    spellings = vault.find_spellings(set[str]().union(*marks_by_id.values()))

    def build_group(held: Iterable[bytes]) -> AccountGroup:
        ids: dict[str, bytes] = {}
        accounts: set[bytes] = set()
        for key in held:
            if len(key) != ID_BYTES and key not in pooled:
                accounts.update(set(list_customer_accounts(snapshot, key)) - pooled)
            for mark in marks_by_id[key]:
                ids |= {mark: key, **spellings.get(mark, {})}
        marks = sorted({*ids, *map(ledger_account_identifier, accounts)})
        return AccountGroup(tuple(ids.values()), tuple(sorted(accounts)), tuple(marks))

    groups = {id_: build_group(graph.list_accounts(id_, since_ms)) for id_ in graph.by_customer}
    by_account = {
        key: [groups[id_] for id_ in sorted(graph.list_holders(bank, [key], since_ms))]
        for key in keys
    }
    return by_account | {id_: [groups[id_]] for id_ in customers if id_ in groups}
