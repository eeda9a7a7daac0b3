"""Admits transactions from other validators: forwarded batches, and responses to our requests for
specific transactions.

It limits how many are accepted from each validator and decides when we sign that we store a batch.
Anything that a client could not have submitted is dropped, and its sender is reported. Signatures
are verified in `node.core.mempool.admission`.

It also serves other validators' requests for specific pending transactions, subject to a rate
limit. `node.core.sync.block_server` serves final blocks, and `node.core.sync.fetcher` sends our own
requests.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from tallystick.network.wire.frames import Channel
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.transactions import RaiseLevel, Transaction
from tallystick.network.wire.transactions.codec import body_id as id_of
from tallystick.network.wire.transactions.codec import body_ids
from tallystick.network.wire.vote_signing import batch_digest
from tallystick.node.core.block_time import WallClockTracker
from tallystick.node.core.effect_collector import Step
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.mempool.attached_payments import (
    AttachedPayment,
    allows_attached_payments,
    encode_attached_messages,
)
from tallystick.node.core.mempool.batch_forwarder import FLUSH_BODIES
from tallystick.node.core.mempool.durable_batches import Batches, encode_bodies
from tallystick.node.core.mempool.peer_quota import PeerRateLimiter
from tallystick.node.core.mempool.pending_upgrades import allowed_recipients
from tallystick.node.core.mempool.pool import BANK_NOT_LOOKED_UP, Mempool, PendingTransaction
from tallystick.node.core.mempool.tx_origins import FromMember, PendingVerifications
from tallystick.node.core.messages import (
    BODY_MESSAGE,
    AttachedPayments,
    BodiesRequest,
    BodiesResponse,
    Forward,
    Held,
)

RESPONSE_CHARGE_BYTES_MIN: Final = 16 * 1024
"""The minimum size charged for a response, which allows 1,000 requests per second. An honest
validator retries after 150 ms.
"""


def serve_transactions(
    pool: Mempool,
    rate_limiter: PeerRateLimiter,
    peer: NodeId,
    ids: tuple[BodyId, ...],
    now_ms: int,
    step: Step,
) -> None:
    """Send a validator the requested transactions that are in our mempool.

    Duplicate ids are answered once, because 512 copies of a large transaction would be 4 MB.
    """
    if not rate_limiter.is_within_limit(peer, now_ms):
        step.trace("peer-asks-too-much", peer=peer)
        return
    bodies: list[bytes] = []
    attached: list[AttachedPayment] = []
    for body in pool.get_bodies(dict.fromkeys(ids)):
        if body.body_id in pool.attached:
            attached.append((pool.attached[body.body_id], body.raw))
        elif can_send_to(body.transaction, peer):
            bodies.append(body.raw)
    responses = encode_attached_messages(attached)
    if bodies:
        responses.append(BODY_MESSAGE.encode(BodiesResponse(tuple(bodies))))
    rate_limiter.charge(peer, sum(map(len, responses)), now_ms)
    for response in responses:
        step.send(Channel.BODIES, response, peer)


def can_send_to(transaction: Transaction, member: NodeId) -> bool:
    """Return whether this transaction may be sent to the validator `member`."""
    readers = allowed_recipients(transaction)
    return readers is None or member in readers


@dataclass(slots=True)
class PeerIntake:
    """Handles transaction messages from other validators, and resends our pending transactions to
    them.
    """

    batches: Batches
    checks: PendingVerifications
    clock: WallClockTracker
    is_valid_in_waiting_block: Callable[[CheckedBody], bool]
    serve_limiter: PeerRateLimiter = field(
        default_factory=lambda: PeerRateLimiter(RESPONSE_CHARGE_BYTES_MIN)
    )
    """Rate limit on the transactions that each validator may request from us."""
    _checking: dict[BodyId, bool] = field(default_factory=dict)
    """Transactions whose signatures are being verified, and whether each was forwarded again."""
    _forwarded_by: dict[NodeId, int] = field(default_factory=dict)
    """How many of those each validator forwarded. They count against its limit, so that a flood
    cannot build up a verification backlog.
    """

    def on_frame(
        self,
        sender: NodeId,
        payload: bytes,
        requested_ids: Container[BodyId],
        now_ms: int,
        step: Step,
    ) -> None:
        """Handle one transaction message from a validator. Raises `Refused` if the payload cannot
        be decoded.

        `requested_ids` contains the transactions that we requested. Responses do not count against
        the sender's limit, so only these are accepted from a response.
        """
        match BODY_MESSAGE.decode(payload):
            case Forward(bodies, needs_ack):
                self._on_forward(sender, bodies, needs_ack, step)
            case BodiesResponse(bodies):
                requested_bodies = tuple([raw for raw in bodies if id_of(raw) in requested_ids])
                self._begin_check(sender, requested_bodies, (), step, sign=False)
            case AttachedPayments(payments):
                self._on_attached(sender, payments, requested_ids, step)
            case BodiesRequest(ids):
                serve_transactions(self.batches.pool, self.serve_limiter, sender, ids, now_ms, step)
            case Held(digest, signature):
                batch = self.batches.forwarding.sent_batches.get(digest)
                if batch is not None and sender not in batch.holders:
                    batch.unverified_acks[sender] = signature
                    if self.batches.submissions.accept_waiters:
                        self.batches.notify_if_accepted(digest, batch)

    def on_checked(
        self, origin: FromMember, results: tuple[BodyVerdict, ...], now_ms: int, step: Step
    ) -> None:
        """Handle the verification results for another validator's transactions, and add the new
        ones to the mempool. If the sender asked for it, send a signed acknowledgement once we have
        the whole batch.
        """
        repeated_ids = [body_id for body_id in origin.checked_ids if self._checking.pop(body_id)]
        if origin.forwarded_ids:
            self._forwarded_by[origin.sender] -= len(origin.checked_ids)
        valid_bodies = [result for result in results if isinstance(result, CheckedBody)]
        until_ms = self._deadline_ms_max(now_ms)
        timely_bodies = [
            body for body in valid_bodies if body.transaction.valid_until_ms <= until_ms
        ]
        admissible_bodies = timely_bodies
        transaction_types = {type(body.transaction) for body in timely_bodies}
        if not transaction_types <= self.batches.pool.supported_types:
            admissible_bodies = [body for body in timely_bodies if self._can_admit(body)]
        new_bodies = self.batches.filter_orderable(admissible_bodies)
        if origin.attestations is not None:
            if arrivals := [
                PendingTransaction(body, BANK_NOT_LOOKED_UP, origin.sender, b"")
                for body in new_bodies
                if type(body.transaction) in self.batches.pool.supported_types
            ]:
                self.batches.add_attached(arrivals, origin.attestations, step)
                self.batches.detach(repeated_ids)
        elif new_bodies:
            digest = batch_digest([body.body_id for body in new_bodies])
            rows = step.pairs if origin.needs_ack else step.later
            rows[schema.BATCH + digest] = encode_bodies([body.raw for body in new_bodies])
            self.batches.add_stored(new_bodies, origin.sender, digest)
        if len(valid_bodies) != len(results):
            step.trace("bad-bodies", sender=origin.sender, bad=len(results) - len(valid_bodies))
            # An honest validator verifies what it forwards, and an invalid transaction costs us as
            # much to verify as a valid one.
            step.trace("peer-garbage", peer=origin.sender, reason="bad-bodies")
        elif len(timely_bodies) != len(valid_bodies):
            too_far_count = len(valid_bodies) - len(timely_bodies)
            step.trace("too-far-bodies", sender=origin.sender, bad=too_far_count)
        elif origin.needs_ack:
            known_ids = self.batches.pool.filter_known(origin.forwarded_ids)
            held_ids = known_ids.union([body.body_id for body in admissible_bodies])
            if held_ids.issuperset(origin.forwarded_ids):
                self._send_acknowledgement(origin.sender, origin.forwarded_ids, step)

    def _can_admit(self, body: CheckedBody) -> bool:
        """Return whether a transaction of this type may enter the mempool.

        It may if the current protocol level supports the type, if it is a protocol upgrade that
        would succeed, or if it is valid in a block that is waiting for it. That block may be at a
        higher level than we are. Any other transaction could not be ordered, and would occupy its
        sender's quota until it expires, although a malicious leader may have made us request it.
        """
        if type(body.transaction) in self.batches.pool.supported_types:
            return True
        if self.is_valid_in_waiting_block(body):
            return True
        ledger = self.batches.ledger
        is_upgrade = type(body.transaction) is RaiseLevel
        return is_upgrade and ledger.block_fault(ledger.link, ledger.time_ms, [body]) is None

    def is_being_checked(self, body_id: BodyId) -> bool:
        """Return whether the transaction has arrived and its signatures are being verified."""
        return body_id in self._checking

    def resend_oldest(self, peer: NodeId, arrived_before: int, count: int, step: Step) -> int:
        """Resend the oldest pending transactions to a validator.

        Return the arrival number up to which all pending transactions have now been sent to it.
        """
        raw_bodies, last_number = self.batches.pool.list_oldest(arrived_before, count)
        chunk_size = 4 * FLUSH_BODIES
        for start in range(0, len(raw_bodies), chunk_size):
            forward = Forward(tuple(raw_bodies[start : start + chunk_size]), sign=False)
            step.send(Channel.BODIES, BODY_MESSAGE.encode(forward), peer)
        for upgrade in self.batches.pool.pending_upgrades:
            if can_send_to(upgrade.body.transaction, peer):
                upgrade_forward = Forward((upgrade.body.raw,), sign=False)
                step.send(Channel.BODIES, BODY_MESSAGE.encode(upgrade_forward), peer)
        return last_number

    def _on_forward(
        self, sender: NodeId, bodies: tuple[bytes, ...], sign: bool, step: Step
    ) -> None:
        if len(bodies) > self._remaining_capacity(sender):
            return step.trace("peer-over-its-bound", sender=sender)
        ids = body_ids(bodies)
        self.batches.detach(ids)
        self._checking.update(dict.fromkeys(self._checking.keys() & ids, True))
        return self._begin_check(sender, bodies, ids, step, sign)

    def _on_attached(
        self,
        sender: NodeId,
        payments: Sequence[AttachedPayment],
        requested_ids: Container[BodyId],
        step: Step,
    ) -> None:
        # At an earlier level, this node could be made to serve them to a release that bans it.
        if not allows_attached_payments(self.batches.ledger):
            return
        if len(payments) > self._remaining_capacity(sender):
            payments = [payment for payment in payments if id_of(payment[1]) in requested_ids]
        bodies = tuple([raw for _, raw in payments])
        ids = body_ids(bodies)
        attestations = {key: value for key, (value, _) in zip(ids, payments, strict=True)}
        self._begin_check(sender, bodies, ids, step, False, attestations)

    def _remaining_capacity(self, sender: NodeId) -> int:
        return self.batches.pool.remaining_capacity(sender) - self._forwarded_by.get(sender, 0)

    def _begin_check(
        self,
        sender: NodeId,
        bodies: tuple[bytes, ...],
        forwarded_ids: tuple[BodyId, ...],
        step: Step,
        sign: bool,
        attestations: Mapping[BodyId, BodyId] | None = None,
    ) -> None:
        """Request verification of the transactions that are neither pending nor already being
        verified.
        """
        pool = self.batches.pool
        ids = forwarded_ids or body_ids(bodies)
        new_bodies = dict(zip(ids, bodies, strict=True))
        known_ids = pool.filter_known(ids) | (self._checking.keys() & new_bodies.keys())
        for body_id in known_ids:
            del new_bodies[body_id]
        if new_bodies:
            origin = FromMember(sender, forwarded_ids, tuple(new_bodies), sign, attestations)
            self._checking.update(dict.fromkeys(new_bodies, False))
            if forwarded_ids:
                self._forwarded_by[sender] = self._forwarded_by.get(sender, 0) + len(new_bodies)
            step.request_transaction_check(
                self.checks.begin(origin), tuple(new_bodies.values()), origin.checked_ids
            )
        elif sign and pool.filter_known(forwarded_ids).issuperset(forwarded_ids):
            self._send_acknowledgement(sender, forwarded_ids, step)

    def _deadline_ms_max(self, now_ms: int) -> int:
        """Return the latest deadline that an honest validator could have accepted from a client,
        allowing for clock differences.

        A transaction with a later deadline might not be orderable for years, and would stay in the
        mempool all that time.
        """
        ledger = self.batches.ledger
        parameters = ledger.genesis.parameters
        latest_ms = max(ledger.time_ms, self.clock.to_wall_ms(now_ms))
        return latest_ms + parameters.max_validity_ms + parameters.late_ms

    def _send_acknowledgement(self, sender: NodeId, ids: tuple[BodyId, ...], step: Step) -> None:
        """Send a signed acknowledgement that this node has stored a forwarded batch of
        transactions.

        All of the transactions are in our mempool or ledger, so they are durable once this step's
        writes are.
        """
        self.batches.detach(ids)  # one may have arrived as attached during the verification
        self.batches.flush(0, step, force=True)
        digest = batch_digest(ids)
        acknowledgement = Held(digest, self.batches.acknowledgements.sign_acknowledgement(digest))
        step.send_after_sync(Channel.BODIES, BODY_MESSAGE.encode(acknowledgement), sender)
