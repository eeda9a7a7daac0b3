"""Reads the history for a rules replay from the books database, which has every block since genesis
and the banks' payment references.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property

from sqlalchemy import select

from tallystick.cli.rules.history_sources import PaymentKey, ReplayHistory
from tallystick.network.proofs.governance_records import Limit
from tallystick.network.wire.errors import OperationalError
from tallystick.services.books.block_store.block_ranges import NOT_WHOLE, blocks_from
from tallystick.services.books.certified_block import Block
from tallystick.services.books.queries.active_limits import limits_of_any_format
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.store import payment_references as references


class BooksHistory(ReplayHistory):
    """Replay history backed by the books database: all blocks since genesis, with payment
    references.
    """

    first = 1

    def __init__(self, look: ReadSnapshot) -> None:
        if look.shard is not None:
            raise OperationalError(NOT_WHOLE)
        self._look, self.genesis, self.height = look, look.genesis, look.as_of.height

    def limits(self) -> tuple[Limit, ...]:
        return limits_of_any_format(self._look)

    def blocks(self, height: int) -> Iterator[Block]:
        while height <= self.height and (some := blocks_from(self._look.connection, height)):
            yield from some
            height = some[-1].header.height + 1

    def tier(self, account: bytes) -> int:
        return self._tiers.get(account, 0)

    @cached_property
    def _tiers(self) -> dict[bytes, int]:
        accounts = self._look.tables.accounts.c
        rows = self._look.connection.execute(
            select(accounts.account, accounts.tier).where(accounts.tier.is_not(None))
        )
        return {row.account: row.tier for row in rows}

    def references(self, payments: Iterable[PaymentKey]) -> Mapping[PaymentKey, str]:
        connection, vault = self._look.connection, self._look.vault
        if references.are_plain(connection):
            return references.plain_of(connection, payments)
        return {} if vault is None else references.of(connection, vault, payments)
