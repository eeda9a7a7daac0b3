"""Admits transactions from other validators: forwarded batches, and responses to our requests for
specific transactions.

It limits how many are accepted from each validator and decides when we sign that we store a batch.
Anything that a client could not have submitted is dropped, and its sender is reported. Signatures
are verified in `node.core.mempool.admission`.

It also serves other validators' requests for specific pending transactions, subject to a rate
limit. `node.core.sync.block_server` serves final blocks, and `node.core.sync.fetcher` sends our own
requests.
"""

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Final

from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.network.wire.transactions.codec import body_id as id_of
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.block_time import TimeOfDay
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.mempool.batch_forwarder import FLUSH_BODIES
from tallystick.node.core.mempool.durable_batches import Batches, encode_bodies
from tallystick.node.core.mempool.peer_quota import PeerRateLimiter
from tallystick.node.core.mempool.pending_upgrades import readers_of
from tallystick.node.core.mempool.pool import Mempool
from tallystick.node.core.mempool.tx_origins import Checks, FromMember
from tallystick.node.core.messages import BODY_MESSAGE, BodiesRequest, BodiesResponse, Forward, Held

GIVEN_BYTES_MIN: Final = 16 * 1024
"""The minimum size charged for a response, which allows 1,000 requests per second. An honest
validator retries after 150 ms.
"""


def serve_transactions(
    pool: Mempool,
    allowance: PeerRateLimiter,
    to: NodeId,
    ids: tuple[BodyId, ...],
    now_ms: int,
    step: Step,
) -> None:
    """Send a validator the requested transactions that are in our mempool.

    Duplicate ids are answered once, because 512 copies of a large transaction would be 4 MB.
    """
    if not allowance.may_have(to, now_ms):
        return step.trace("peer-asks-too-much", peer=to)
    have = [pool.get(body_id) for body_id in dict.fromkeys(ids)]
    bodies = tuple(
        [each.body.raw for each in have if each is not None and may_read(each.body.transaction, to)]
    )
    answer = BODY_MESSAGE.encode(BodiesResponse(bodies))
    allowance.had(to, len(answer), now_ms)
    if bodies:
        step.send(Channel.BODIES, answer, to)
    return None


def may_read(transaction: Transaction, member: NodeId) -> bool:
    """Return whether this transaction may be sent to the validator `member`."""
    readers = readers_of(transaction)
    return readers is None or member in readers


@dataclass(slots=True)
class MemberIntake:
    """Handles transaction messages from other validators, and resends our pending transactions to
    them.
    """

    batches: Batches
    checks: Checks
    clock: TimeOfDay
    given: PeerRateLimiter = field(default_factory=lambda: PeerRateLimiter(GIVEN_BYTES_MIN))
    """Rate limit on the transactions that each validator may request from us."""
    _checking: set[BodyId] = field(default_factory=set)
    """Transactions whose signatures are being verified."""
    _forwarded_by: dict[NodeId, int] = field(default_factory=dict)
    """How many of those each validator forwarded. They count against its limit, so that a flood
    cannot build up a verification backlog.
    """

    def on_frame(
        self,
        sender: NodeId,
        payload: bytes,
        wanted: Container[BodyId],
        now_ms: int,
        step: Step,
    ) -> None:
        """Handle one transaction message from a validator. Raises `Refused` if the payload cannot
        be decoded.

        `wanted` contains the transactions that we requested. Responses do not count against the
        sender's limit, so only these are accepted from a response.
        """
        match BODY_MESSAGE.decode(payload):
            case Forward(bodies, sign):
                self._on_forward(sender, bodies, sign, step)
            case BodiesResponse(bodies):
                asked = tuple([raw for raw in bodies if id_of(raw) in wanted])
                self._begin_check(sender, asked, (), step, sign=False)
            case BodiesRequest(ids):
                serve_transactions(self.batches.pool, self.given, sender, ids, now_ms, step)
            case Held(digest, signature):
                batch = self.batches.forwarding.out.get(digest)
                if batch is not None and sender not in batch.holders:
                    batch.claims[sender] = signature
                    if self.batches.submissions.accept_waiters:
                        self.batches.tell_acceptance(digest, batch)

    def on_checked(
        self, origin: FromMember, verdicts: tuple[BodyVerdict, ...], now_ms: int, step: Step
    ) -> None:
        """Handle the verification results for another validator's transactions, and add the new
        ones to the mempool. If the sender asked for it, send a signed acknowledgement once we have
        the whole batch.
        """
        self._checking.difference_update(origin.checked)
        if origin.forwarded:
            self._forwarded_by[origin.sender] -= len(origin.checked)
        good = [verdict for verdict in verdicts if isinstance(verdict, CheckedBody)]
        until_ms = self._deadline_ms_max(now_ms)
        timely = [body for body in good if body.transaction.valid_until_ms <= until_ms]
        wanted = timely
        if not self.batches.pool.kinds >= {type(body.transaction) for body in timely}:
            wanted = [body for body in timely if self._may_wait(body, origin)]
        fresh = self.batches.unknown(wanted)
        if fresh:
            digest = batch_digest([body.body_id for body in fresh])
            rows = step.pairs if origin.sign else step.later
            rows[schema.BATCH + digest] = encode_bodies([body.raw for body in fresh])
            self.batches.add_stored(fresh, origin.sender, digest)
        if len(good) != len(verdicts):
            step.trace("bad-bodies", sender=origin.sender, bad=len(verdicts) - len(good))
            # An honest validator verifies what it forwards, and an invalid transaction costs us as
            # much to verify as a valid one.
            return step.trace("peer-garbage", peer=origin.sender, reason="bad-bodies")
        if len(timely) != len(good):
            return step.trace("too-far-bodies", sender=origin.sender, bad=len(good) - len(timely))
        if origin.sign:
            seen = self.batches.pool.known(origin.forwarded)
            if seen.union([body.body_id for body in wanted]).issuperset(origin.forwarded):
                self._sign_held(origin.sender, origin.forwarded, step)
        return None

    def _may_wait(self, body: CheckedBody, origin: FromMember) -> bool:
        """Return whether a transaction of this type may enter the mempool.

        It may if the current protocol level supports the type, if it is a protocol upgrade that
        would succeed, or if we requested it because a block contains it. The sender may be at a
        higher level than we are.
        """
        if type(body.transaction) in self.batches.pool.kinds or not origin.forwarded:
            return True
        ledger = self.batches.ledger
        raises = type(body.transaction) is RaiseLevel
        return raises and ledger.block_fault(ledger.link, ledger.time_ms, [body]) is None

    def is_being_checked(self, body_id: BodyId) -> bool:
        """Return whether the transaction has arrived and its signatures are being verified."""
        return body_id in self._checking

    def send_oldest(self, to: NodeId, arrived_before: int, count: int, step: Step) -> int:
        """Resend the oldest pending transactions to a validator.

        Return the arrival number up to which all pending transactions have now been sent to it.
        """
        raws, up_to = self.batches.pool.oldest(arrived_before, count)
        for at in range(0, len(raws), 4 * FLUSH_BODIES):
            forward = Forward(tuple(raws[at : at + 4 * FLUSH_BODIES]), sign=False)
            step.send(Channel.BODIES, BODY_MESSAGE.encode(forward), to)
        for waiting in self.batches.pool.raises:
            if may_read(waiting.body.transaction, to):
                alone = Forward((waiting.body.raw,), sign=False)
                step.send(Channel.BODIES, BODY_MESSAGE.encode(alone), to)
        return up_to

    def _on_forward(
        self, sender: NodeId, bodies: tuple[bytes, ...], sign: bool, step: Step
    ) -> None:
        capacity = self.batches.pool.room_of(sender) - self._forwarded_by.get(sender, 0)
        if len(bodies) > capacity:
            return step.trace("peer-over-its-bound", sender=sender)
        return self._begin_check(sender, bodies, body_ids(bodies), step, sign)

    def _begin_check(
        self,
        sender: NodeId,
        bodies: tuple[bytes, ...],
        forwarded: tuple[BodyId, ...],
        step: Step,
        sign: bool,
    ) -> None:
        """Request verification of the transactions that are neither pending nor already being
        verified.
        """
        pool, ids = self.batches.pool, forwarded or body_ids(bodies)
        fresh = dict(zip(ids, bodies, strict=True))
        for body_id in pool.known(ids) | (self._checking & fresh.keys()):
            del fresh[body_id]
        if fresh:
            origin = FromMember(sender, forwarded, tuple(fresh), sign)
            self._checking.update(fresh)
            if forwarded:
                self._forwarded_by[sender] = self._forwarded_by.get(sender, 0) + len(fresh)
            step.check(self.checks.begin(origin), tuple(fresh.values()), origin.checked)
        elif sign and pool.known(forwarded).issuperset(forwarded):
            self._sign_held(sender, forwarded, step)

    def _deadline_ms_max(self, now_ms: int) -> int:
        """Return the latest deadline that an honest validator could have accepted from a client,
        allowing for clock differences.

        A transaction with a later deadline might not be orderable for years, and would stay in the
        mempool all that time.
        """
        ledger = self.batches.ledger
        parameters = ledger.genesis.parameters
        latest_ms = max(ledger.time_ms, self.clock.at(now_ms))
        return latest_ms + parameters.max_validity_ms + parameters.late_ms

    def _sign_held(self, sender: NodeId, ids: tuple[BodyId, ...], step: Step) -> None:
        """Send a signed acknowledgement that this node has stored a forwarded batch of
        transactions.

        All of the transactions are in our mempool or ledger, so they are durable once this step's
        writes are.
        """
        self.batches.flush(0, step, force=True)
        digest = batch_digest(ids)
        held = Held(digest, self.batches.holding.signature(digest))
        step.send_after_sync(Channel.BODIES, BODY_MESSAGE.encode(held), sender)
