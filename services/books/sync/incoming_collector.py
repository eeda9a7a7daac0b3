"""Fetches the findings on incoming payments, which the block feed does not contain.

The collector proves the head of their hash-linked log, and follows the links back to what it has
stored. A node that withholds or alters a batch is skipped. If no node has a batch, the gap stays
open, readers report it, and the operator gets an alert.
"""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

import structlog
from sqlalchemy import Connection
from sqlalchemy.exc import SQLAlchemyError

from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.network.proofs.incoming_findings import IncomingBatch, IncomingHead, verify_batch
from tallystick.network.wire.errors import Refused
from tallystick.services.books.index.base_store import read_last_base_height
from tallystick.services.books.sync.alerts import BooksAlertKind, raise_alert, resolve_alert
from tallystick.services.books.sync.node_client import NodeRequestError
from tallystick.services.database.incoming_findings import (
    GAP_ALERT,
    Gap,
    record_findings_log_head,
    store_batches,
)
from tallystick.services.sql.changes import Topic
from tallystick.services.sql.connections import Database

POLL_INTERVAL_S: Final = 2.0
"""Pause between rounds. A round without new findings costs a node one state proof."""
RETRY_MS: Final = 30_000
"""Delay before a gap that no node could fill is tried again. A second failure raises the alert."""

log = structlog.get_logger("tallystick.books")


class IncomingSource(Protocol):
    """The nodes from which the log is fetched. Both methods can raise `NodeRequestError`."""

    @property
    def names(self) -> Sequence[str]: ...

    async def fetch_incoming_head(self) -> tuple[IncomingHead | None, int]:
        """Return the log's verified head, or None if it does not exist, and the proof's block."""
        ...

    async def incoming_batches(self, name: str, height: int, after: int) -> Sequence[bytes]:
        """Return the named node's unverified batches from block `height` downwards."""
        ...


class IncomingCollector:
    """Keeps the stored findings on incoming payments complete."""

    def __init__(
        self, database: Database, source: IncomingSource, now_ms: Callable[[], int] = unix_ms
    ) -> None:
        self._database, self._source, self._now_ms = database, source, now_ms
        self._failed_ms: dict[Gap, int] = {}
        """When each open gap last could not be filled."""
        self._preferred_node: str | None = None
        """The node that provided the last batches. It is asked first."""

    async def run(self) -> None:
        """Collect findings until cancelled."""
        changes = self._database.watch(Topic.LEDGER)
        while True:
            try:
                await self.collect_once()
            except NodeRequestError as no_answer:
                log.debug("could not prove the findings on incoming payments", why=str(no_answer))
            except (Refused, OperationalError, SQLAlchemyError, OSError) as error:
                log.warning("could not store the findings on incoming payments", why=str(error))
            await changes.wait(interval_s=POLL_INTERVAL_S)

    async def collect_once(self) -> None:
        """Prove the log's head, and fetch every missing batch that a node has."""
        head, height = await self._source.fetch_incoming_head()
        gaps = await self._database.write(record_findings_log_head, head, height)
        previous_failures = self._failed_ms
        self._failed_ms = {}
        for gap in gaps:
            if gap in previous_failures and self._now_ms() - previous_failures[gap] < RETRY_MS:
                self._failed_ms[gap] = previous_failures[gap]
            elif (remaining_gap := await self._fill_gap(gap)) is not None:
                self._failed_ms[remaining_gap] = self._now_ms()
                if remaining_gap in previous_failures:
                    await self._database.write(self._raise_gap_alert, remaining_gap)
        if gaps and not self._failed_ms:
            await self._database.write(
                resolve_alert, BooksAlertKind.HISTORY_GONE, GAP_ALERT, self._now_ms()
            )

    async def _fill_gap(self, gap: Gap) -> Gap | None:
        """Store as much of a gap as the nodes have, and return the rest."""
        remaining_gap: Gap | None = gap
        while remaining_gap is not None and (batches := await self._fetch_batches(remaining_gap)):
            remaining_gap = await self._database.write(store_batches, remaining_gap, batches)
        return remaining_gap

    async def _fetch_batches(self, gap: Gap) -> list[IncomingBatch]:
        for name in sorted(
            self._source.names, key=lambda node_name: node_name != self._preferred_node
        ):
            try:
                encoded = await self._source.incoming_batches(name, gap.height, gap.after)
            except NodeRequestError as no_answer:
                log.debug("a node has no findings on incoming payments", why=str(no_answer))
                continue
            if batches := _verify_batches(name, gap, encoded):
                self._preferred_node = name
                return batches
        return []

    def _raise_gap_alert(self, connection: Connection, gap: Gap) -> None:
        if gap.height <= read_last_base_height(connection):
            return  # `GapFiller` reports the missing blocks
        # Banks can read alerts, so only the log names the block that has findings.
        message = (
            f"no node provides some findings on incoming payments after block {gap.proven}. "
            "Restore the pruned blocks on a node from its archive"
        )
        alert_args = BooksAlertKind.HISTORY_GONE, GAP_ALERT, gap.proven, message, self._now_ms()
        if raise_alert(connection, *alert_args):
            log.error("findings on incoming payments are missing", height=gap.height)


def _verify_batches(
    node_name: str, gap: Gap, encoded_batches: Sequence[bytes]
) -> list[IncomingBatch]:
    """Return the batches of a gap that a node sent, up to the first invalid one."""
    batches: list[IncomingBatch] = []
    height, expected_hash = gap.height, gap.hash
    for encoded_batch in encoded_batches:
        if height <= gap.after:
            break
        try:
            batch = verify_batch(encoded_batch, expected_hash)
        except Refused as error:
            log.warning("a node sent invalid findings", node=node_name, why=error.detail)
            break
        batches.append(batch)
        height, expected_hash = batch.previous_height, batch.previous_hash
    return batches
