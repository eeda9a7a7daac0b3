"""Restores pending transactions after a restart, by verifying the stored batches again and adding
them to the mempool.
"""

from dataclasses import dataclass

import msgspec

from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.tx_origins import Checks, FromDisk

_BODIES = msgspec.msgpack.Decoder(list[bytes])


@dataclass(slots=True)
class DiskIntake:
    """Restores the mempool from the `schema.BATCH` rows."""

    batches: Batches
    checks: Checks

    def restart(self, step: Step) -> None:
        """Request verification of every batch in the database."""
        for key, value in list(self.batches.ledger.store.scan(schema.BATCH)):
            origin = FromDisk(key[len(schema.BATCH) :])
            raws = tuple(_BODIES.decode(value))
            step.check(self.checks.begin(origin), raws, body_ids(raws))

    def on_checked(self, origin: FromDisk, verdicts: tuple[BodyVerdict, ...], step: Step) -> None:
        """Add a restored batch's orderable transactions to the mempool, and delete its row if there
        are none.

        A transaction that this release cannot decode was valid when it was stored, so a newer
        release wrote it before a downgrade. A block that validators are locked on may need it, and
        this may be the only copy, so the row is kept until a newer release can read it.
        """
        batches = self.batches
        # A client may have resubmitted one of these transactions, which needs this row until its
        # new batch is stored.
        batches.flush(0, step, force=True)
        good = [verdict for verdict in verdicts if isinstance(verdict, CheckedBody)]
        if len(good) < len(verdicts):
            batches.forwarding.keep(origin.batch, len(verdicts) - len(good))
            step.trace("unreadable-kept", batch=origin.batch, count=len(verdicts) - len(good))
        fresh = batches.unknown(good)
        if fresh:
            batches.add_stored(fresh, batches.pool.own, origin.batch)
        elif origin.batch not in batches.forwarding.left:
            # Otherwise a validator has forwarded the same batch in the meantime, and the row is
            # still needed.
            step.pairs[schema.BATCH + origin.batch] = None
