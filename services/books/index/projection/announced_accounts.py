"""Derives other banks' account ids in a database that follows a feed.

A feed omits other banks' account openings. An id is a hash of the bank and a serial number, so the
feed announces only how far each bank's serial numbers may go. Such an account has no tier or keys
here, and may not have been opened yet.
"""

from collections.abc import Sequence

from sqlalchemy import Connection, bindparam, update

from tallystick.network.proofs.feed_pages import ANNOUNCED_SERIALS
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.services.books.index.projection.writer_cache import WriterCache
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.cursor import first_block_position
from tallystick.services.database.generations.table_rows import AccountRow
from tallystick.services.sql.bulk_insert import insert_structs


def write_announced_accounts(
    connection: Connection, cache: WriterCache, blocks: Sequence[Block]
) -> None:
    """Add the other banks' accounts that these feed blocks may mention. Call it before their rows.

    The step that a bank's newest known account is in needs no announcement. That covers the
    founders, and a shard that switches to its feed.
    """
    first_header = blocks[0].header
    # First complete each bank's current group of serials, then apply the new announcements.
    announcements = [
        (bank, serial - serial % ANNOUNCED_SERIALS + ANNOUNCED_SERIALS, first_header)
        for bank, serial in cache.serials.items()
        if bank is not None
    ]
    announcements += [
        (announcement.bank, announcement.serial_end, block.header)
        for block in blocks
        if block.feed is not None
        for announcement in block.feed.announced
    ]
    for bank, serial_end, header in announcements:
        announce_accounts(connection, cache, header, bank, serial_end)


def announce_accounts(
    connection: Connection, cache: WriterCache, header: Header, bank: int, serial_end: int
) -> None:
    """Insert or complete the rows of another bank's accounts below a serial number."""
    serials = range(cache.serials.get(bank, 0) + 1, serial_end)
    if not serials or bank in (cache.shard or ()):
        return
    cache.serials[bank] = serials[-1]
    accounts = {account_id(header.chain, ParticipantId(bank), serial): serial for serial in serials}
    cache.load_accounts(connection, accounts)
    position = first_block_position(header.height)
    new_rows = []
    mentioned_rows = []
    for account, serial in accounts.items():
        if account in cache.accounts:  # a rejected payment named it before it was announced
            number, _ = cache.accounts[account]
            mentioned_rows.append({"its_number": number, "serial": serial})
        else:
            number = cache.assign_account_number(account)
            new_rows.append(AccountRow(number, account, bank, serial, opened=position))
        cache.accounts[account] = number, bank
    table = cache.tables.accounts
    insert_structs(connection, table, new_rows)
    if mentioned_rows:
        statement = update(table).where(table.c.number == bindparam("its_number"))
        connection.execute(statement.values(participant=bank, opened=position), mentioned_rows)
