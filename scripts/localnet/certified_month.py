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
from localnet.bulk_client import load_root_signer
from localnet.network import OBSERVER, LocalNetwork
from tallystick.cli.ledger.ledger_source import load_node_keys
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS, MINUTE_MS
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.config import load_config
from tallystick.node.maintenance.replay.snapshot_keeper import SnapshotPolicy, SnapshotService
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
from tallystick.services.fraud.synthetic.population import generate_population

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
    rng = Random(SEED)
    span_ms = days * DAY_MS
    begin_ms = unix_ms() - span_ms - MINUTE_MS
    town = generate_population(rng, "audit", people, days)
    attempts = (
        attempt
        for day in range(days)
        for attempt in generate_legitimate_day(rng, town, day, begin_ms + day * DAY_MS)
    )
    payments = [
        attempt
        for attempt in attempts
        if attempt.time_ms < begin_ms + span_ms and attempt.payer != attempt.payee
    ]
    payments.sort(key=lambda payment: payment.time_ms)
    create_backdated_network(folder, days + 1)
    network = LocalNetwork(folder)
    validator = network.node_folder(network.members[0])
    observer = network.node_folder(OBSERVER)
    config = observer / "node.toml"
    config.write_text(
        config.read_text().replace("[storage]\n", '[storage]\nsnapshots = "snapshots"\n')
    )
    keys = load_node_keys(load_config(validator / "node.toml"))
    governor = load_root_signer(network, "central-bank")
    policy = SnapshotPolicy(observer / "snapshots", span_ms // segments, 10**10)
    levels = {
        level: begin_ms + (level - 1) * span_ms // (2 * NEWEST) for level in range(2, NEWEST + 1)
    }
    snapshots_ms = [begin_ms + number * policy.interval_ms for number in range(1, segments)]

    def after_block(writer: BlockWriter, _: object) -> None:
        for level in [
            due_level for due_level, due_ms in levels.items() if due_ms <= writer.ledger.time_ms
        ]:
            writer.upgrade_protocol(level, governor)
            del levels[level]
        if snapshots_ms and snapshots_ms[0] <= writer.ledger.time_ms:
            del snapshots_ms[0]
            writer.store.write([writer.ledger.rows.drain()])
            asyncio.run(
                SnapshotService(writer.ledger, writer.store, policy, lambda: keys).write_snapshot()
            )

    customer_ids = {
        customer_id for attempt in payments for customer_id in (attempt.payer, attempt.payee)
    }
    customers = write_history(network, town, customer_ids, payments, after_block)
    copy_ledger(validator, observer)
    return Month(network, config, customers, len(payments))
