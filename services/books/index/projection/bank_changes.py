"""Writes admissions, changes of a bank's status, root key recoveries and changes of an asset.

The tables `banks` and `assets` get the current values. The signed bytes go into `bank_changes`,
from which queries derive earlier values and the state of each recovery.
"""

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy import Connection, select, update

from tallystick.common.errors import require_present
from tallystick.contracts.authorization import ROOT_SERIAL
from tallystick.network.proofs.bank_records import BankEntry, apply_bank_change
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.transactions import ChangeAsset, ChangeBank, ReplaceKeys
from tallystick.network.wire.transactions.banks import STATUS_ACTIONS, BankAction
from tallystick.network.wire.transactions.codec import encode
from tallystick.services.database.cursor import INDEX_BITS
from tallystick.services.database.tables.ledger import Tables
from tallystick.services.sql.bulk_insert import insert_row, insert_rows


class BankChange(NamedTuple):
    """A settled transaction that belongs in `bank_changes`."""

    position: int
    bank: int
    transaction: ChangeBank | ChangeAsset | ReplaceKeys


def get_root_account(chain: int, bank: int) -> AccountId:
    return account_id(chain, ParticipantId(bank), ROOT_SERIAL)


def write_bank_changes(
    connection: Connection, tables: Tables, changes: Sequence[BankChange]
) -> None:
    """Apply the changes of one batch. The assets that it adds must already be written."""
    rows = [(position, bank, encode(transaction)) for position, bank, transaction in changes]
    insert_rows(connection, tables.bank_changes, rows)
    for position, _, change in changes:
        if isinstance(change, ChangeAsset):
            asset_update = update(tables.assets).where(tables.assets.c.code == change.asset)
            connection.execute(asset_update.values(issuer=change.issuer))
        elif isinstance(change, ChangeBank) and change.action == BankAction.ADMIT:
            insert_row(connection, tables.banks, number=change.bank, name=change.name, flags=0)
        elif isinstance(change, ChangeBank) and change.action in STATUS_ACTIONS:
            _update_flags(connection, tables, change, position >> INDEX_BITS)


def _update_flags(connection: Connection, tables: Tables, change: ChangeBank, height: int) -> None:
    banks = tables.banks
    is_bank = banks.c.number == change.bank
    name, flags = connection.execute(select(banks.c.name, banks.c.flags).where(is_bank)).one()
    entry = apply_bank_change(BankEntry(change.bank, name, flags), name, change, height)
    new_flags = require_present(entry, "a change of status left no entry").flags
    connection.execute(update(banks).where(is_bank).values(flags=new_flags))
