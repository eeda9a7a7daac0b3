"""Simulates disk corruption by deleting, modifying or misplacing one database row.

This module chooses the row and determines whether a repair is still possible. A repair executes
from the first block, so it needs a validator that has an intact disk, has kept every transaction,
and is not behind the damaged nodes. At least one such validator always remains.
"""

from collections.abc import Iterable
from random import Random

from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import whole_from
from tallystick.node.maintenance.verify.checked_reads import final_of, highest
from tests.sim.disk import SimStore
from tests.sim.hosts import OBSERVER, Host

TABLES = (schema.BLOCK, schema.LINK, schema.ACCOUNT, schema.RECORD, schema.TAKEN)


def damage(draw: Random, store: SimStore) -> str | None:
    """Corrupt one row. Return a description such as "lost a row of b", or None if nothing
    changed.
    """
    table = draw.choice(TABLES)
    rows = list(store.scan(table))
    if len(rows) < 2:
        return None
    (one, its), (other, others) = draw.sample(rows, 2)
    kind = draw.choice(("lost", "swapped", "changed"))
    changed = bytes([its[0] ^ 1]) + its[1:]
    became: dict[str, dict[bytes, bytes | None]] = {
        "lost": {one: None},
        "swapped": {one: others, other: its},
        "changed": {one: changed},
    }
    store.write([became[kind]])
    return None if kind == "swapped" and its == others else f"{kind} a row of {table.decode()}"


def height_of(host: Host) -> int:
    """Return the height of the last final block that any row on the host's disk refers to."""
    final = host.disk.store.get(schema.FINAL)
    return 0 if final is None else highest(host.disk.store, final_of(final)[0])


def keepers(hosts: Iterable[Host], height: int) -> list[Host]:
    """Return the validators among these intact hosts that can serve every block up to `height`."""
    return [
        host
        for host in hosts
        if host.honest
        and host.node != OBSERVER
        and whole_from(host.disk.store) == 1
        and height_of(host) >= height
    ]
