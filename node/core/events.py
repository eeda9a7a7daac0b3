"""All event types that `Replica.handle` accepts."""

from enum import IntEnum
from typing import TypeAlias

from msgspec import Struct

from tallystick.network.wire.ids import BodyId, NodeId, ParticipantId, TxDigest
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transaction


class Wait(IntEnum):
    """The transaction state that a client waits for before it gets a response."""

    RECEIVED = 1
    """The transaction is stored durably on this node."""
    ACCEPTED = 2
    """f+1 validators have signed that they store it durably."""
    FINAL = 3
    """The transaction is final and has a receipt."""


class CheckedBody(Struct, frozen=True, gc=False):
    """A transaction whose encoding and signatures are valid. It has not been checked against the
    ledger state.

    One is created for every transaction, so this is a struct, which is five times faster to
    construct than a dataclass.
    """

    raw: bytes
    transaction: Transaction
    body_id: BodyId
    digest: TxDigest
    key: bytes
    """account ‖ id (52 bytes), the key that the transaction consumes on the ledger. Cached because
    it is looked up often.
    """


class InvalidBody(Struct, frozen=True):
    """A transaction that failed verification. An honest node never forwards one."""

    body_id: BodyId
    reason: RejectReason
    detail: str = ""


BodyVerdict: TypeAlias = CheckedBody | InvalidBody


class PeerUp(Struct, frozen=True):
    peer: NodeId


class PeerDown(Struct, frozen=True):
    peer: NodeId


class PeerFrame(Struct, frozen=True):
    """A frame from an authenticated peer. Its content is untrusted."""

    peer: NodeId
    frame: bytes


class Submit(Struct, frozen=True):
    """A client's request to submit one or more transactions.

    `participant` is the bank that the client may submit for, or None if it may submit for any bank.
    """

    token: int
    bodies: tuple[bytes, ...]
    wait: Wait
    participant: ParticipantId | None = None
    attached_count: int = 0
    """How many of the last transactions are payments, each attached to the attestation at the same
    index from the start (`node.core.mempool.attached_payments`).
    """


class SubmitMany(Struct, frozen=True):
    """Several submissions that arrived together. They are admitted in one step and in order, and
    each gets its own reply.
    """

    submits: tuple[Submit, ...]


class ClientGone(Struct, frozen=True):
    """The client has stopped waiting for a submission. Its transactions are still processed."""

    token: int


class ReadAtQuorum(Struct, frozen=True):
    """A request for a linearizable read. It waits until the local ledger contains every block that
    was final on any node at the time of the request.

    `ClientGone` cancels it.
    """

    token: int


class HandOver(Struct, frozen=True):
    """The operator, or a node that is shutting down, requests a leadership transfer to validator
    `to`, or to the best candidate if it is None.
    """

    to: NodeId | None = None


class BodiesChecked(Struct, frozen=True):
    """The results of a `CheckBodies` effect, in the same order as its transactions."""

    token: int
    verdicts: tuple[BodyVerdict, ...]


class Persisted(Struct, frozen=True):
    """Reports that a batch of database writes, and every earlier batch, is now durable."""

    token: int


class PruneRows(Struct, frozen=True):
    """A request to prune old database rows that are archived or no longer needed.

    `pairs` is applied with this step's writes, and None deletes a row.
    """

    pairs: dict[bytes, bytes | None]
    read_height: int
    """Height of the last final block when the rows were read."""


class ClockSet(Struct, frozen=True):
    """Reports a new offset between the wall clock and the monotonic clock, for example after the
    system time was changed.

    The wall clock is `ahead_ms` ahead of `now_ms` for this and all later events. The initial offset
    is 0.
    """

    ahead_ms: int


class Tick(Struct, frozen=True):
    pass


Event: TypeAlias = (
    PeerUp
    | PeerDown
    | PeerFrame
    | Submit
    | SubmitMany
    | ClientGone
    | ClockSet
    | ReadAtQuorum
    | HandOver
    | BodiesChecked
    | PruneRows
    | Persisted
    | Tick
)
