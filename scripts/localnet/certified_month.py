"""Generates a stopped network with a month of certified history, for audits.

The history starts at protocol level 1 and passes through every level. The regulator's observer has
the ledger and its state snapshots. Any node of the network can be started afterwards.
"""

import asyncio
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path
from random import Random
from secrets import token_bytes

from localnet.backdated_network import (
    ASSET,
    BlockWriter,
    Customer,
    copy_ledger,
    create_backdated_network,
    generate_payments,
    write_history,
)
from localnet.network import OBSERVER, LocalNetwork
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS, MINUTE_MS
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.node.config import load_config
from tallystick.node.maintenance.ledger_source import load_node_keys
from tallystick.node.maintenance.replay.snapshot_keeper import SnapshotPolicy, SnapshotService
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


def generate_month(
    folder: Path, people: int = 300, days: int = 30, segments: int = 8, interbank: bool = False
) -> Month:
    """Create a network in `folder` whose history ends now, with snapshots that split it into about
    `segments` parts. The protocol upgrades are spread over the first half.

    With `interbank`, the banks also pay each other from their settlement accounts every day.
    Customers' payments do not touch those accounts, so they use none of the banks' liquidity.
    """
    rng = Random(SEED)
    span_ms = days * DAY_MS
    begin_ms = unix_ms() - span_ms - MINUTE_MS
    town = generate_population(rng, "audit", people, days)
    payments = generate_payments(rng, town, days, begin_ms)
    create_backdated_network(folder, days + 1)
    network = LocalNetwork(folder)
    validator = network.node_folder(network.members[0])
    observer = network.node_folder(OBSERVER)
    config = observer / "node.toml"
    config.write_text(
        config.read_text().replace("[storage]\n", '[storage]\nsnapshots = "snapshots"\n')
    )
    keys = load_node_keys(load_config(validator / "node.toml"))
    policy = SnapshotPolicy(observer / "snapshots", span_ms // segments, 10**10)
    levels = {
        level: begin_ms + (level - 1) * span_ms // (2 * NEWEST) for level in range(2, NEWEST + 1)
    }
    snapshots_ms = [begin_ms + number * policy.interval_ms for number in range(1, segments)]
    interbank_ms = [begin_ms + day * DAY_MS for day in range(days * interbank)]

    def after_block(writer: BlockWriter, _: object) -> None:
        if interbank_ms and interbank_ms[0] <= writer.ledger.time_ms:
            del interbank_ms[0]
            _write_interbank_payments(writer, network.members, rng)
        while levels and levels[min(levels)] <= writer.ledger.time_ms:
            writer.upgrade_protocol(min(levels))
            del levels[min(levels)]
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


def _write_interbank_payments(writer: BlockWriter, banks: list[str], rng: Random) -> None:
    """Add a block in which each bank is funded and pays every other bank."""
    factory, signers = writer.factory, writer.root_signers
    issue = partial(factory.issue, "central-bank", signers["central-bank"])
    bodies = [issue(factory.root(bank), ASSET, 150_000_00, token_bytes(32)) for bank in banks]
    for payer, payee in rng.sample(list(permutations(banks, 2)), len(banks) * (len(banks) - 1)):
        parties = signers[payer], factory.root(payer), factory.root(payee)
        bodies.append(factory.transfer(*parties, ASSET, rng.randint(1, 50_000_00), token_bytes(32)))
    writer.seal(bodies)
