"""The messages that Raft validators exchange.

Only countersignatures are signed. All other messages are trusted once the transport has
authenticated the sender, because Raft assumes crash faults only. The handlers are in
`consensus.raft.follower`, `consensus.raft.elections`, `consensus.raft.replication` and
`consensus.raft.read_index_and_transfer`.
"""

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from tallystick.consensus.accountability.rollback_detection import (
    SignedStatementsReply,
    SignedStatementsRequest,
)
from tallystick.consensus.message_fields import (
    Data,
    EpochField,
    HeightField,
    LinkField,
    RoundField,
    ViewField,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire import bounds
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import Epoch
from tallystick.network.wire.transactions import SignatureBytes

TermField = ViewField
"""A Raft term. Countersignatures, certificates and the double-sign guard store it where PBFT stores
a view.
"""

ENTRIES_PER_APPEND_MAX = 64

TERMS_AHEAD_MAX = 2**32
"""Messages more than this many terms ahead are dropped. No real network holds that many elections,
and accepting the largest encodable term would make further elections impossible.
"""


class LogEntry(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A log entry on the wire: a block and the term in which it was first proposed."""

    term: TermField
    block: Data
    carried: bool = False
    """True for an epoch's last block that a later leader carried over. The block may be old, so its
    timestamp is not checked.
    """


class RequestVote(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """A candidate's request for a vote. If `pre_vote` is set, it only asks whether the vote would
    be granted.
    """

    epoch: EpochField
    term: TermField
    pre_vote: bool
    last_term: TermField
    last_height: HeightField
    final_height: HeightField
    transfer: bool
    """True if the election is part of a leadership transfer, which overrides leader stickiness."""


class RequestVoteReply(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    epoch: EpochField
    term: TermField
    """The election's term if the vote is granted, and otherwise the voter's current term."""
    pre_vote: bool
    granted: bool


class AppendEntries(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    """Replicates the log entries that follow (`prev_height`, `prev_term`). Without entries, it is a
    heartbeat or a commit index update.
    """

    epoch: EpochField
    term: TermField
    prev_height: HeightField
    prev_term: TermField
    entries: Annotated[tuple[LogEntry, ...], Meta(max_length=ENTRIES_PER_APPEND_MAX)]
    commit: HeightField
    round: RoundField
    """If nonzero, the follower replies even when there are no new entries. It increases with every
    read that waits for a majority.
    """


class AppendAck(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=4):
    """Acknowledges that the sender's durable log matches the leader's up to `match`, which never
    exceeds the last entry of the request.
    """

    epoch: EpochField
    term: TermField
    match: HeightField
    round: RoundField
    final_height: HeightField


class AppendReject(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=5):
    """Rejects an `AppendEntries` message, because the sender lacks the preceding entry at height
    `rejected` or is in a later term.

    The hint suggests where the two logs may match, but does not guarantee it.
    """

    epoch: EpochField
    term: TermField
    rejected: HeightField
    hint_height: HeightField
    hint_term: TermField
    round: RoundField


class Declined(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=6):
    """Tells the leader that a block failed validation: it is invalid, its timestamp is out of
    range, or it executed to a different block hash.
    """

    epoch: EpochField
    term: TermField
    height: HeightField
    link: LinkField
    own: LinkField | None
    """The block hash that the sender computed. All zeros if execution failed, and None if the block
    was invalid.
    """


class Countersignature(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=7):
    """The sender's signature of a block that it has committed, executed and persisted. It has the
    format of a COMMIT vote, with the entry's term as the view.
    """

    epoch: EpochField
    term: TermField
    height: HeightField
    link: LinkField
    parent_link: LinkField
    signature: SignatureBytes


class Decided(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=8):
    """Delivers the certificate of the sender's last final block to validators that are too far
    behind to receive log entries.
    """

    certificate: Certificate


class TimeoutNow(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=9):
    """Tells a follower that has the leader's entire log to start an election immediately, as part
    of a leadership transfer.
    """

    epoch: EpochField
    term: TermField


class ReadIndexRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=10):
    """Requests a read index from the leader, so that a read at the follower reflects every final
    block.
    """

    epoch: EpochField
    term: TermField
    token: RoundField


class ReadIndexReply(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=11):
    """The reply to `ReadIndexRequest`: the leader's commit index when the request arrived, sent
    after a majority confirmed its leadership.
    """

    epoch: EpochField
    token: RoundField
    index: HeightField


Message: TypeAlias = (
    RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendAck
    | AppendReject
    | Declined
    | Countersignature
    | Decided
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
    | SignedStatementsRequest
    | SignedStatementsReply
)


def get_message_epoch(message: Message) -> Epoch:
    return message.certificate.epoch if isinstance(message, Decided) else message.epoch


MESSAGE: Codec[Message] = Codec(Message, bytes_max=bounds.CONSENSUS_MESSAGE_BYTES_MAX)
