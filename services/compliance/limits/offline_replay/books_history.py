"""Reads the history for a rules replay from the books database, which has every block since genesis
and the banks' payment references.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property

from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.network.proofs.governance_records import Limit
from tallystick.services.compliance.limits.offline_replay.history_sources import (
    PaymentKey,
    ReplayHistory,
)
from tallystick.services.database.blocks.block_ranges import (
    NO_FULL_BLOCKS_MESSAGE,
    load_blocks_from,
)
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.queries.active_limits import get_limits_on_any_schema
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.store import payment_references as references


class BooksHistory(ReplayHistory):
    """Replay history backed by the books database: all blocks since its last gap, with payment
    references.
    """

    def __init__(self, snapshot: ReadSnapshot) -> None:
        if snapshot.shard is not None:
            raise OperationalError(NO_FULL_BLOCKS_MESSAGE)
        self._snapshot = snapshot
        self.first = snapshot.gaps[-1].last + 1 if snapshot.gaps else 1
        self.genesis = snapshot.genesis
        self.height = snapshot.as_of.height

    def limits(self) -> tuple[Limit, ...]:
        return get_limits_on_any_schema(self._snapshot)

    def blocks(self, height: int) -> Iterator[Block]:
        while height <= self.height and (
            batch := load_blocks_from(self._snapshot.connection, height)
        ):
            yield from batch
            height = batch[-1].header.height + 1

    def tier(self, account: bytes) -> int:
        return self._tiers.get(account, 0)

    @cached_property
    def _tiers(self) -> dict[bytes, int]:
        accounts = self._snapshot.tables.accounts.c
        rows = self._snapshot.connection.execute(
            select(accounts.account, accounts.tier).where(accounts.tier.is_not(None))
        )
        return {row.account: row.tier for row in rows}

    def references(self, payments: Iterable[PaymentKey]) -> Mapping[PaymentKey, str]:
        connection, vault = self._snapshot.connection, self._snapshot.vault
        if references.has_plaintext_references(connection):
            return references.load_plaintext_references(connection, payments)
        return {} if vault is None else references.load_references(connection, vault, payments)
