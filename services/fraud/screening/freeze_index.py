"""Selects the freezes that can concern a batch, so that the others are decrypted only once.

The key database cannot tell which they are. A freeze covers the identifiers that it names, even
after they have been separated from its person. Those identifiers never change, so a process
remembers their hashes. Which hits are freezes, and whose they are, is read for every batch.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, bindparam, select

from tallystick.services.compliance.screening.hits import (
    ANY_ACCOUNT,
    FROZEN_CUSTOMER,
    Hit,
    load_hits,
)
from tallystick.services.database.tables.screening import HITS
from tallystick.services.personal_data.identifiers import ledger_account_identifier, split_account
from tallystick.services.personal_data.person_keys import KEY_LIST
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.batches import batched

_UNCLEARED: Final = select(*HITS.c["id", "person", "account"]).where(
    HITS.c.state != "cleared", HITS.c.bank == bindparam("bank"), HITS.c.account.in_(KEY_LIST)
)
_INDEXES: Final = WeakKeyDictionary[Vault, dict[int, "_FreezeIndex"]]()
"""Each bank's index of the freezes that were in force at its last batch with any."""


def read_uncleared_ids(
    connection: Connection, bank: int, accounts: Collection[bytes]
) -> tuple[set[bytes], dict[bytes, bytes]]:
    """Return the uncleared hits on these ledger accounts, and the person of every freeze by id."""
    hit_ids, freezes = set(), {}
    for batch in batched({*accounts, ANY_ACCOUNT}):
        rows = connection.execute(_UNCLEARED, {"bank": bank, "keys": batch}).all()
        for hit_id, person, account in rows:
            if account == ANY_ACCOUNT:
                freezes[hit_id] = person
            else:
                hit_ids.add(hit_id)
    return hit_ids, freezes


def find_candidate_freezes(
    connection: Connection,
    vault: Vault,
    bank: int,
    freezes: Mapping[bytes, bytes],
    marks: Collection[str],
    people: set[bytes],
) -> set[bytes]:
    """Return the `freezes` that are on one of these people, or may name one of these accounts."""
    indexes = _INDEXES.setdefault(vault, {})
    index = indexes.get(bank) or _FreezeIndex({})
    if index.hashes.keys() != freezes.keys():
        hashes = {id_: index.hashes[id_] for id_ in freezes if id_ in index.hashes}
        for ids in batched(freezes.keys() - hashes.keys()):
            hashes |= {hit.id: _hash_freeze(hit) for hit in load_hits(connection, vault, bank, ids)}
        index = indexes[bank] = _FreezeIndex(hashes)
    named = {id_ for mark in marks for id_ in index.ids.get(_hash_account(mark), ())}
    return named | {id_ for id_, person in freezes.items() if person in people}


def list_frozen_marks(freeze: Hit) -> tuple[str, ...]:
    """Return the identifiers that a freeze names."""
    party = freeze.party
    return party.identifiers if party.role == FROZEN_CUSTOMER else (party.mark,)


class _FreezeIndex:
    """Maps freezes to their accounts' hashes and back. Threads share it, so it never changes."""

    def __init__(self, hashes: Mapping[bytes, tuple[int, ...]]) -> None:
        self.hashes = hashes
        self.ids = defaultdict[int, list[bytes]](list)
        for hit_id, account_hashes in hashes.items():
            for account_hash in account_hashes:
                self.ids[account_hash].append(hit_id)


def _hash_freeze(freeze: Hit) -> tuple[int, ...]:
    marks = list_frozen_marks(freeze)
    if freeze.party.account is not None:
        marks += (ledger_account_identifier(freeze.party.account),)
    return tuple(map(_hash_account, marks))


def _hash_account(mark: str) -> int:
    """Return a hash that is equal for all identifiers that `iter_same_accounts` can pair."""
    return hash(split_account(mark)[1] or mark)
