"""Finds a key's signature on an account's payments.

The tables do not record who signed, so the signatures come from the stored blocks. To bound that
work, only the account's first and latest debit in each asset are read.
"""

from collections.abc import Iterator

from sqlalchemy import select

from tallystick.network.ethereum.addresses import derive_address
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.ethereum.account_cache import CachedAccount
from tallystick.services.database.blocks.receipts import ReceiptBuilder
from tallystick.services.database.cursor import decode_position
from tallystick.services.database.read_snapshot import ReadSnapshot


def has_signed_debit(snapshot: ReadSnapshot, account: CachedAccount, address: bytes) -> bool:
    """Return whether the key with this Ethereum address signed one of those debits."""
    builder = ReceiptBuilder(snapshot.connection)
    for position in _iter_outer_debits(snapshot, account.number):
        try:
            receipt = builder.build_receipt(decode_position(position))
            transaction = decode_canonical(receipt.transaction)
        except Refused:  # the block is in a gap, or the transaction's type is unknown
            continue
        is_own = transaction.account == account.holder.account  # a seizure has another sender
        if is_own and address in (derive_address(witness.key) for witness in transaction.witnesses):
            return True
    return False


def _iter_outer_debits(snapshot: ReadSnapshot, account: int) -> Iterator[int]:
    """Yield the positions of the account's first and latest debit in each asset."""
    entries, assets = snapshot.tables.entries.c, snapshot.tables.assets.c
    debits = select(entries.position).where(
        entries.account == account, entries.asset == assets.number, entries.amount_minor < 0
    )
    first = debits.order_by(entries.position).limit(1).scalar_subquery()
    latest = debits.order_by(entries.position.desc()).limit(1).scalar_subquery()
    query = select(first, latest).select_from(snapshot.tables.assets)
    for row in snapshot.connection.execute(query.where(assets.exponent.is_not(None))).all():
        yield from filter(None, dict.fromkeys(row))
