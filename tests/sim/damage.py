"""Simulates disk corruption by deleting, modifying or misplacing one database row.

This module chooses the row and determines whether a repair is still possible. A repair executes
from the first block, so it needs a validator that has an intact disk, has kept every transaction,
and is not behind the damaged nodes. At least one such validator always remains.
"""

from collections.abc import Iterable
from random import Random

from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.pruning_boundary import first_complete_height
from tallystick.node.maintenance.verify.checked_reads import decode_final_row, find_highest_height
from tests.sim.disk import SimStore
from tests.sim.hosts import OBSERVER, Host

TABLES = (schema.BLOCK, schema.LINK, schema.ACCOUNT, schema.RECORD, schema.TAKEN)


def corrupt_row(rng: Random, store: SimStore) -> str | None:
    """Corrupt one row. Return a description such as "lost a row of b", or None if nothing
    changed.
    """
    table = rng.choice(TABLES)
    rows = list(store.scan(table))
    if len(rows) < 2:
        return None
    (key, value), (other_key, other_value) = rng.sample(rows, 2)
    kind = rng.choice(("lost", "swapped", "changed"))
    flipped = bytes([value[0] ^ 1]) + value[1:]
    writes_by_kind: dict[str, dict[bytes, bytes | None]] = {
        "lost": {key: None},
        "swapped": {key: other_value, other_key: value},
        "changed": {key: flipped},
    }
    store.write([writes_by_kind[kind]])
    return (
        None if kind == "swapped" and value == other_value else f"{kind} a row of {table.decode()}"
    )


def read_disk_height(host: Host) -> int:
    """Return the height of the last final block that any row on the host's disk refers to."""
    final = host.disk.store.get(schema.FINAL)
    return 0 if final is None else find_highest_height(host.disk.store, decode_final_row(final)[0])


def find_hosts_with_full_history(hosts: Iterable[Host], height: int) -> list[Host]:
    """Return the validators among these intact hosts that can serve every block up to `height`."""
    return [
        host
        for host in hosts
        if host.honest
        and host.node != OBSERVER
        and first_complete_height(host.disk.store) == 1
        and read_disk_height(host) >= height
    ]
