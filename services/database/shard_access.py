"""Refuses the queries that a shard would answer incompletely, and names the instance to ask.

On full books, no function in this module refuses anything or reads the database.
"""

from collections.abc import Collection

from sqlalchemy import select

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.network_check import WrongShard
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.shard import describe_shard
from tallystick.services.database.visibility import Viewer


def wrong_shard_error(snapshot: ReadSnapshot, bank: int | None) -> Refused:
    """Return the refusal of a query about another shard's bank, or about all banks (None)."""
    network = snapshot.network
    subject = "the whole network"
    instances = [] if network is None else list(network.books_balancers or network.books)
    if bank is not None:
        subject = snapshot.banks.name_of(bank)
        shards = () if network is None else network.book_shards
        instances = [instance for instance in shards if bank in instance.banks] or instances
    own_banks = describe_shard(snapshot.shard, snapshot.banks)
    detail = f"This books instance has only the data of {own_banks}."
    if not instances:
        advice = f"Its network file lists no instance for {subject}; contact the operator."
        return Refused(RejectReason.WRONG_SHARD, f"{detail} {advice}", bank=bank)
    name, url = instances[0].name, instances[0].url
    advice = f"For {subject}, use {name} at {url}."
    return Refused(RejectReason.WRONG_SHARD, f"{detail} {advice}", bank=bank, books=name, url=url)


def is_foreign_bank(snapshot: ReadSnapshot, bank: int | None) -> bool:
    """Return whether another shard has this bank. An account without a bank is not foreign."""
    return snapshot.shard is not None and bank is not None and bank not in snapshot.shard


def find_foreign_bank(snapshot: ReadSnapshot, accounts: Collection[bytes]) -> int | None:
    """Return the bank of one of these accounts that another shard has, or None."""
    if snapshot.shard is None or not accounts:
        return None
    columns = snapshot.tables.accounts.c
    query = select(columns.participant).where(columns.account.in_(sorted(accounts)))
    return min(
        (bank for bank in snapshot.connection.scalars(query) if is_foreign_bank(snapshot, bank)),
        default=None,
    )


def require_bank(snapshot: ReadSnapshot, bank: int | None) -> None:
    """Raise `Refused(WRONG_SHARD)` unless the database has this bank, or all banks (None)."""
    if snapshot.shard is not None and bank not in snapshot.shard:
        raise wrong_shard_error(snapshot, bank)


def check_bank_on_shard(snapshot: ReadSnapshot, bank: int | None) -> None:
    """Raise `WrongShard` unless the database has the bank that a service works for (None: all)."""
    if snapshot.shard is not None and bank not in snapshot.shard:
        needed = describe_shard(None if bank is None else frozenset({bank}), snapshot.banks)
        raise WrongShard(
            f"this service needs {needed}, but its books database is a shard that has only "
            f"{describe_shard(snapshot.shard, snapshot.banks)}. Configure one of those banks, or another "
            "books.toml"
        )


def require_viewer_on_shard(snapshot: ReadSnapshot, viewer: Viewer) -> None:
    """Raise `Refused(WRONG_SHARD)` unless the database has everything that the viewer may see."""
    if viewer.everything:
        require_bank(snapshot, None)
    elif viewer.bank is not None:
        require_bank(snapshot, viewer.bank)
    elif (bank := find_foreign_bank(snapshot, viewer.accounts)) is not None:
        require_bank(snapshot, bank)
