"""What becomes of a disk: one row is lost, changed, or stands where another belongs.

Decided here: which row, and whether somebody could still mend it. A repair executes from the first block, so it needs a member whose
disk is sound, that kept every transaction, and that is not behind the damaged ones: of such members one is left at least.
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
    """Damage one row; how, as in "lost a row of b", or None when nothing is different now."""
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
    """Of the last final block that any row on its disk speaks of."""
    final = host.disk.store.get(schema.FINAL)
    return 0 if final is None else highest(host.disk.store, final_of(final)[0])


def keepers(hosts: Iterable[Host], height: int) -> list[Host]:
    """Of these sound hosts, the members that could give anybody every block up to `height`."""
    return [
        host
        for host in hosts
        if host.honest
        and host.node != OBSERVER
        and whole_from(host.disk.store) == 1
        and height_of(host) >= height
    ]
