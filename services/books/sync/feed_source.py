"""Connects a bank's feed to the follower: its findings on incoming payments, and its faults."""

from collections.abc import Callable, Sequence
from typing import Final

from sqlalchemy import Connection, insert, select

from tallystick.common.clock import unix_ms
from tallystick.common.errors import require_present
from tallystick.network.proofs.block_range import BlockRange
from tallystick.network.proofs.feed_pages import FEED_PAGE, FeedBlock
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.proofs.trust import get_shared_trust
from tallystick.network.wire import json_codec
from tallystick.network.wire.genesis import Genesis
from tallystick.services.books.sync.alerts import (
    BooksAlertKind,
    list_open_alerts_of_kind,
    raise_alert,
    resolve_alert,
)
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.books.sync.feed_reader import FeedFault, FeedReader, FeedValidators
from tallystick.services.books.sync.node_history import NodeHistory
from tallystick.services.books.sync.node_selection import NodeSelector
from tallystick.services.database.blocks.block_ranges import load_validator_set_changes
from tallystick.services.database.blocks.certified_block import VerifiedRange
from tallystick.services.database.generations.table_generations import read_generation_state
from tallystick.services.database.incoming_findings import read_proven_height, store_feed_findings
from tallystick.services.database.tables.ledger import define_generation_tables
from tallystick.services.database.tables.permanent import FEED_EVIDENCE
from tallystick.services.sql.connections import Database

POLL_INTERVAL_S: Final = 0.2
"""Every bank polls, and each page costs f+1 validators a request and a signature."""


class BankFeed:
    """The `RangeSource` for one bank's feed."""

    poll_interval_s = POLL_INTERVAL_S
    rotates_nodes = True

    def __init__(
        self,
        genesis: Genesis,
        bank: int,
        validators: FeedValidators,
        selector: NodeSelector,
        database: Database,
        now_ms: Callable[[], int] = unix_ms,
    ) -> None:
        self._history = NodeHistory(genesis, selector, self)
        self._database, self._now_ms = database, now_ms
        self._reader = FeedReader(
            bank, validators, get_shared_trust(genesis), self._report_faulty_validator
        )

    async def prepare(self, database: Database) -> None:
        """Fetch the findings of the last blocks before a switch from whole blocks. They were
        collected separately, and may lag by a few seconds.
        """
        height, link, steps, indexed_height = await database.write(_find_findings_start)
        ranges = self._history.iter_ranges(height, link, steps)
        while height < indexed_height:
            block_range = await anext(ranges)
            await database.write(store_feed_findings, _list_feed_blocks([block_range]))
            height = block_range.blocks[-1].header.height

    async def verify_range(
        self, verifier: BlockRangeVerifier, data: bytes, node: str
    ) -> VerifiedRange:
        return await self._reader.verify_next_page(verifier, data, node)

    def decode_range(self, data: bytes) -> BlockRange:
        return FEED_PAGE.decode(data).to_header_range()

    def store_supplementary_data(
        self, connection: Connection, ranges: Sequence[VerifiedRange]
    ) -> None:
        """Store the findings. A validator set change, which is how a faulty validator is removed,
        resolves the alerts. A validator that remains is reported again at its next fault.
        """
        store_feed_findings(connection, _list_feed_blocks(ranges))
        if any(block_range.epoch_step for block_range in ranges):
            for validator in list_open_alerts_of_kind(connection, BooksAlertKind.FALSE_FEED):
                resolve_alert(connection, BooksAlertKind.FALSE_FEED, validator, self._now_ms())

    async def _report_faulty_validator(self, fault: FeedFault) -> None:
        await self._database.write_durably(_record_faulty_validator, fault, self._now_ms())


def _list_feed_blocks(ranges: Sequence[VerifiedRange]) -> list[FeedBlock]:
    return [block.feed for block_range in ranges for block in block_range.blocks if block.feed]


def _find_findings_start(connection: Connection) -> tuple[int, bytes, list[EpochStep], int]:
    """Return the height, hash and validator set changes of the last indexed block whose findings
    are known, and the height of the last indexed block.
    """
    state = require_present(read_generation_state(connection), "the database has no tables")
    height = min(state.height, read_proven_height(connection))
    blocks = define_generation_tables(state.number).blocks.c
    link = connection.execute(select(blocks.link).where(blocks.height == height)).scalar_one()
    steps = [
        step for step in load_validator_set_changes(connection) if step.header.height <= height
    ]
    return height, link, steps, state.height


def _record_faulty_validator(connection: Connection, fault: FeedFault, now_ms: int) -> None:
    """Raise an alert that names the validator. Only its first signed contradiction in an epoch is
    kept, so that it cannot fill the disk.
    """
    message = (
        f"{fault.validator} sent a false feed from block {fault.height}: {fault.reason}. The feed "
        "continues from the other validators. Report this to the network's governor"
    )
    raise_alert(
        connection, BooksAlertKind.FALSE_FEED, fault.validator, fault.height, message, now_ms
    )
    if not fault.evidence:
        return
    cosignature = fault.evidence[0].cosignature
    key = {"epoch": cosignature.epoch, "signer": cosignature.signer}
    if connection.execute(select(FEED_EVIDENCE).filter_by(**key)).first() is None:
        documents = ",".join(json_codec.to_json(signed).decode() for signed in fault.evidence)
        connection.execute(insert(FEED_EVIDENCE).values(**key, summaries=f"[{documents}]"))
