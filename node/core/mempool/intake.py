"""Routes transactions into the mempool, and removes them when a block becomes final.

Transactions come from clients (`node.core.mempool.client_intake`), from other validators
(`node.core.mempool.peer_intake`), or from disk after a restart (`DiskIntake`). Their
signatures are verified outside the core, and each result is routed back to the source that
requested it.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec

from tallystick.contracts.protocol_levels import LEVEL_KEY, level_in
from tallystick.contracts.state_machine import kinds_of
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.node.core.block_time import TimeOfDay
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.availability_acks import BatchAcknowledgements
from tallystick.node.core.mempool.client_intake import ClientIntake
from tallystick.node.core.mempool.durable_batches import Batches
from tallystick.node.core.mempool.peer_intake import MemberIntake
from tallystick.node.core.mempool.pending_upgrades import PendingUpgrades
from tallystick.node.core.mempool.pool import Mempool, PendingTransaction
from tallystick.node.core.mempool.prechecks import explain_clock_skew, reassign_banks
from tallystick.node.core.mempool.tx_origins import Checks, FromClient, FromDisk, FromMember
from tallystick.node.core.ports import VerifyVote, VoteSigner

_BODIES = msgspec.msgpack.Decoder(list[bytes])


@dataclass(slots=True)
class DiskIntake:
    """Restores pending transactions after a restart, by verifying the batches in the `schema.BATCH`
    rows again and adding them to the mempool.
    """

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


class Intake:
    """The mempool's three sources of transactions: clients, other validators and the disk."""

    __slots__ = ("batches", "checks", "clients", "clock", "disk", "members", "raises")

    def __init__(
        self,
        ledger: Ledger,
        pool: Mempool,
        signer: VoteSigner,
        verify: VerifyVote,
        clock: TimeOfDay,
        is_awaited: Callable[[BodyId], bool],
    ) -> None:
        """Set up the handlers for transactions from clients, from other validators and from disk.

        `is_awaited` returns whether a non-final block consists of only the given transaction.
        """
        self.clock = clock
        self.checks = Checks()
        self.batches = Batches(ledger, pool, BatchAcknowledgements(ledger, signer, verify))
        self.clients = ClientIntake(self.batches, self.checks, clock, is_awaited)
        self.members = MemberIntake(self.batches, self.checks, clock)
        self.disk = DiskIntake(self.batches, self.checks)
        self.raises = PendingUpgrades(ledger, pool)

    def on_checked(
        self, token: int, verdicts: tuple[BodyVerdict, ...], now_ms: int, step: Step
    ) -> None:
        """Route verification results to the source that requested them."""
        origin = self.checks.end(token)
        if isinstance(origin, FromClient):
            self.clients.on_checked(origin, verdicts, now_ms, step)
        elif isinstance(origin, FromMember):
            self.members.on_checked(origin, verdicts, now_ms, step)
        else:
            self.disk.on_checked(origin, verdicts, step)

    def on_final(self, layer: Layer, step: Step) -> None:
        """Remove a final block's transactions from the mempool, and tell waiting clients where
        their receipts are.
        """
        batches, header = self.batches, layer.header
        ledger, pool, submissions = batches.ledger, batches.pool, batches.submissions
        body_ids = [body.body_id for body in layer.bodies]
        batches.remove(body_ids, step)
        reassign_banks(pool, ledger, layer)
        places: Iterable[tuple[int, BodyId]] = enumerate(body_ids)
        rivals = pool.rivals(layer.changes.taken)
        if rivals:
            # Other encodings with the same digest are duplicates, so their clients get the same
            # receipt.
            batches.remove([body_id for each in rivals.values() for body_id in each], step)
            places = [
                (index, each)
                for index, body in enumerate(layer.bodies)
                for each in (body.body_id, *rivals.get(body.digest, ()))
            ]
        if layer.changes.ended:  # a payment that also ended in this block gets its final outcome
            ends = {each.digest: at for at, each in enumerate(layer.changes.ended, len(body_ids))}
            places = [(ends.get(layer.bodies[at].digest, at), each) for at, each in places]
        submissions.final(header.height, places)
        for waiting in batches.remove(pool.expired(header.time_ms), step):
            past = RejectReason.PAST_DEADLINE
            detail = explain_clock_skew(ledger, past, self.clock, self.clock.final_ms)
            submissions.tell(Answer("refused", waiting.body.body_id, past, detail))
        if LEVEL_KEY in layer.changes.records:
            level = level_in(ledger.state.record(LEVEL_KEY))
            pool.raised(kinds_of(level))
            late = [each.body.body_id for each in pool.raises if _leads_to(each) <= level.number]
            for each in batches.remove(late, step):
                submissions.tell(Answer("refused", each.body.body_id, RejectReason.WRONG_LEVEL))
            step.trace("level-raised", level=level.number, height=header.height)
        pool.ripen(header.time_ms + ledger.genesis.parameters.max_validity_ms)


def _leads_to(waiting: PendingTransaction) -> int:
    """Return the protocol level (version) that a pending upgrade transaction would activate."""
    return getattr(waiting.body.transaction, "level", 0)
