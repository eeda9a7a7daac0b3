"""Certified histories for the export's tests, and helpers that export and edit them."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import date
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from msgspec.structs import replace

from tallystick.contracts.aml.rule_outcome import REPORT
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.wire.ids import NodeId
from tallystick.network.wire.transactions import RaiseLevel, Ready, Ruling
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.core.ledger.block_record import BlockRecord
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance.export.exporter import Exporter
from tallystick.node.storage.memory_store import MemoryStore
from tests.ledger_actions import limit_row
from tests.vectors.levels.history_builder import (
    ALDER,
    BIRCH,
    GOVERNOR,
    START_MS,
    HistoryBuilder,
    genesis,
    vote_key,
)
from tests.vectors.levels.queues import FOR_CUSTOMER, UNFUNDED, QueueScenario
from tests.vectors.levels.scenario import Scenario

FIRST, SECOND, THIRD, FOURTH = (date(2024, 10, day) for day in (4, 5, 6, 7))
FORMAT_1_EXPORT = Path(__file__).with_name("format_1")
"""The first day of `ThreeDayHistory`, as the last release with format 1 exported it. Never
regenerate it.
"""


def upgrade_to(play: HistoryBuilder, *levels: int) -> None:
    for level in levels:
        until_ms, digest = play.time_ms + 60_000, level_digest(LEVELS[level])
        message = ready_message(play.ledger.chain, 0, level, digest, until_ms)
        ready = tuple(
            Ready(NodeId(node), until_ms, vote_key(0x10 + node).sign(message)) for node in range(4)
        )
        fields = {"level": level, "meaning": digest, "ready": ready}
        assert play.block(
            play.sign_transaction(RaiseLevel, play.root(GOVERNOR), (1,), **fields)
        ) == [0]


class ThreeDayHistory(QueueScenario):
    """Three closed days through all protocol levels. `test_example_queries` has their totals."""

    def __init__(self) -> None:
        play = HistoryBuilder(1)
        alder, birch = play.root(ALDER), play.root(BIRCH)
        play.block(play.issue(birch, 1_000))
        play.block(play.transfer(birch, alder, 100, 3), play.transfer(birch, alder, 6_000_000, 3))
        upgrade_to(play, 2, 3)
        Scenario.__init__(self, play)
        self.expect(self.change_rules({(1, "EUR"): 5_000, (2, "EUR"): 7_000}))
        self.at(0, 23, 50)
        held = self.payment(self.savings, self.bob, 6_000, valid_until_ms=self.now_ms + 1_800_000)
        self.expect((held, "A_PERSON_DECIDES"))
        self.at(1, 0, 5)
        self.expect(self.decide(self.reviewer, held, int(Ruling.LET_GO)))
        self.expect(self.change_rules({(1, "EUR"): 10**8}))
        upgrade_to(play, 4, 5, 6)
        self._run_netting_day()
        self._run_controls_day()
        self.at(3, 0, 1)
        play.block()
        play.block()

    def at(self, day: int, hour: int, minute: int = 0) -> None:
        self.skip_to(START_MS + ((day * 24 + hour) * 60 + minute) * 60_000)

    def _run_netting_day(self) -> None:
        alice, bob = self.alice, self.bob
        self.assign_roles()
        self.expect(
            self.assign_bank_role(self.alder, "settlement-account", alice),
            self.assign_bank_role(self.birch, "settlement-account", bob),
            self.calendar(self.central, self.day(1), self.day(2)),
        )
        self.at(1, 9)
        self.expect(self.transfer(alice, bob, 1_000))
        self.at(1, 10)
        self.expect((self.queue(alice, bob, 50_000, priority=2, options=FOR_CUSTOMER), UNFUNDED))
        self.at(1, 10, 30)
        self.expect((self.queue(bob, alice, 45_000), UNFUNDED))
        self.at(1, 15)
        self.expect(self.transfer(bob, alice, 14_000))
        assert self.builder.block(self.builder.activate_spare(ALDER, (2, 9), 1, 101)) == [0]

    def _run_controls_day(self) -> None:
        alice, bob, carol = self.alice, self.bob, self.carol
        self.at(2, 7, 30)
        self.expect(
            self.set_limits(self.compliance, limit_row("sent_amount", 800, action=REPORT)),
            self.set_limits(self.birch, limit_row("balance", 500, action=REPORT), holder=carol),
            self.link(self.alder, 7, self.savings, self.blocked),
        )
        self.at(2, 8)
        self.expect((hotel := self.authorize(alice, carol, 900), "AWAITING_CAPTURE"))
        self.at(2, 9)
        self.expect(self.resolve(carol, hotel, ResolveAction.CAPTURE, 600))
        legs = self.leg(alice, bob, 200), self.leg(bob, alice, 300, "JPY")
        until_ms = self.now_ms + 60_000
        self.expect(
            self.split(alice, (bob, 10), (self.savings, 20)),
            (self.commit(alice, 1, legs, until_ms), "AWAITING_COUNTERPARTY"),
        )
        self.expect(self.commit(bob, 1, legs, until_ms))
        flag = RestrictionFlag.NO_DEBITS
        self.expect(
            self.restrict(self.authority, self.savings, flag, order=9, whole_customer=True),
            (self.transfer(self.savings, bob, 5), "DECLINED"),
            (self.authorize(alice, bob, 70), "AWAITING_CAPTURE"),
        )
        self.at(2, 18)
        self.builder.block()  # the last block of the business day
        self.at(2, 19)
        self.expect(self.transfer(bob, alice, 50))


@cache
def _vote_keys_by_public_key() -> dict[bytes, Any]:
    return {key.public_key().public_bytes_raw(): key for key in map(vote_key, range(256))}


def certify_blocks(play: HistoryBuilder) -> list[BlockRecord]:
    """Return a play's blocks as a node stores them. Every other one has only the next block's
    certificate, where that is possible.
    """
    ledger, checker, records = Ledger(genesis(), MemoryStore()), BodyChecker(genesis()), []
    for time_ms, transactions, _ in play.history.blocks:
        bodies, parent = [checker.check(bytes.fromhex(raw)) for raw in transactions], ledger.link
        layer = ledger.execute(parent, time_ms, ledger.members.ids[0], bodies)
        position = ledger.members.epoch, 0, layer.header.height
        message = vote_message(ledger.chain, 0, *position, Phase.COMMIT, layer.link, parent)
        votes = tuple(
            CertVote(voter.id, _vote_keys_by_public_key()[voter.vote_key].sign(message))
            for voter in ledger.voters
        )
        ledger.apply(layer.link, Certificate(Phase.COMMIT, *position, layer.link, parent, votes))
        records.append(layer.record)
    for index in range(0, len(records) - 1, 2):
        if records[index].header.epoch == records[index + 1].header.epoch:
            records[index] = replace(records[index], certificate=records[index + 1].certificate)
    return records


@dataclass
class MemoryBlockSource:
    """A block source in memory. It raises `KeyboardInterrupt` before the block at `crash_at`."""

    records: list[BlockRecord]
    crash_at: int = 0
    starts: list[int] = field(default_factory=list)

    @property
    def height(self) -> int:
        return len(self.records)

    def blocks(self, first: int) -> Iterator[tuple[str, BlockRecord]]:
        self.starts.append(first)
        for record in self.records[first - 1 :]:
            if record.header.height == self.crash_at:
                raise KeyboardInterrupt
            yield "memory", record


def run_export(folder: Path, source: MemoryBlockSource, through: date = THIRD) -> Exporter:
    exporter = Exporter(folder, genesis(), source, through)
    exporter.run()
    return exporter


def forge_table(folder: Path, day: date, table: str, edit: Callable[[list[dict]], object]) -> None:
    """Edit a table's rows, and update its manifest as a careful forger would."""
    path = folder / f"day={day}" / f"{table}.parquet"
    original = pq.ParquetFile(path).read()
    rows = original.to_pylist()
    edit(rows)
    pq.write_table(pa.Table.from_pylist(rows, original.schema), path)
    summary = {"rows": len(rows), "sha256": sha256(path.read_bytes()).hexdigest()}
    forge_manifest(folder, day, lambda manifest: manifest["tables"][table].update(summary))


def forge_manifest(folder: Path, day: date, edit: Callable[[dict], object]) -> None:
    path = folder / f"day={day}" / "manifest.json"
    manifest = json.loads(path.read_text())
    edit(manifest)
    path.write_text(json.dumps(manifest))
