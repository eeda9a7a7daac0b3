"""Generates a stopped network with a month of certified history, for audits.

The history starts at protocol level 1 and passes through every level. The regulator's observer has
the ledger and its state snapshots. Any node of the network can be started afterwards.
"""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from random import Random

from localnet.backdated_network import (
    BlockWriter,
    Customer,
    copy_ledger,
    create_backdated_network,
    write_history,
)
from localnet.bulk_client import keystore_signer
from localnet.network import OBSERVER, LocalNetwork
from tallystick.cli.ledger.ledger_source import keys_of
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.config import load_config
from tallystick.node.maintenance.replay.snapshot_keeper import SnapshotKeeper, SnapshotPolicy
from tallystick.services.fraud.synthetic.normal_activity import ordinary
from tallystick.services.fraud.synthetic.population import DAY_MS, MINUTE_MS, generate_town

SEED = 3_000_000


@dataclass(frozen=True, slots=True)
class Month:
    """A generated network, and the size of its history."""

    network: LocalNetwork
    config: Path
    """The observer's node.toml."""
    customers: dict[bytes, Customer]
    payments: int


def generate_month(folder: Path, people: int = 300, days: int = 30, segments: int = 8) -> Month:
    """Create a network in `folder` whose history ends now, with snapshots that split it into about
    `segments` parts. The protocol upgrades are spread over the first half.
    """
    dice, span_ms = Random(SEED), days * DAY_MS
    begin_ms = unix_ms() - span_ms - MINUTE_MS
    town = generate_town(dice, "audit", people, days)
    drawn = (
        each for day in range(days) for each in ordinary(dice, town, day, begin_ms + day * DAY_MS)
    )
    moves = [
        each for each in drawn if each.time_ms < begin_ms + span_ms and each.payer != each.payee
    ]
    moves.sort(key=lambda move: move.time_ms)
    create_backdated_network(folder, days + 1)
    network = LocalNetwork(folder)
    validator, observer = network.folder_of(network.members[0]), network.folder_of(OBSERVER)
    config = observer / "node.toml"
    config.write_text(
        config.read_text().replace("[storage]\n", '[storage]\nsnapshots = "snapshots"\n')
    )
    keys, governor = (
        keys_of(load_config(validator / "node.toml")),
        keystore_signer(network, "central-bank"),
    )
    policy = SnapshotPolicy(observer / "snapshots", span_ms // segments, 10**10)
    levels = {
        level: begin_ms + (level - 1) * span_ms // (2 * NEWEST) for level in range(2, NEWEST + 1)
    }
    snapshots_ms = [begin_ms + number * policy.interval_ms for number in range(1, segments)]

    def after_block(blocks: BlockWriter, _: object) -> None:
        for level in [each for each, due_ms in levels.items() if due_ms <= blocks.ledger.time_ms]:
            blocks.upgrade(level, governor)
            del levels[level]
        if snapshots_ms and snapshots_ms[0] <= blocks.ledger.time_ms:
            del snapshots_ms[0]
            blocks.store.write([blocks.ledger.rows.drain()])
            asyncio.run(SnapshotKeeper(blocks.ledger, blocks.store, policy, lambda: keys).write())

    names = {name for each in moves for name in (each.payer, each.payee)}
    customers = write_history(network, town, names, moves, after_block)
    copy_ledger(validator, observer)
    return Month(network, config, customers, len(moves))
