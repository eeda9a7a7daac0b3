"""Peer messages outside consensus: transaction forwarding, block catch-up and snapshot download."""

from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.proofs.receipts import EpochStep
from tallystick.network.wire import bounds
from tallystick.network.wire.blocks import U64, Hash, Header, Result
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.ids import BodyId
from tallystick.network.wire.membership import EpochMembers
from tallystick.network.wire.transactions import SignatureBytes
from tallystick.node.core.ledger.pruning_boundary import PruningBoundary

Raw = Annotated[bytes, Meta(max_length=bounds.TRANSACTION_BYTES_MAX)]
Id = Annotated[BodyId, Meta(min_length=32, max_length=32)]
ATTACHED_PER_FRAME_MAX = bounds.BODIES_PER_FRAME_MAX // 2


# -- Transactions ----------------------------------------------------------------------------------


class Forward(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """Forwards new or long-pending transactions, which the receiver should store until they are
    ordered.
    """

    bodies: Annotated[tuple[Raw, ...], Meta(min_length=1, max_length=bounds.BODIES_PER_FRAME_MAX)]
    sign: bool = True
    """If True, a client is waiting, and the receiver should sign a `Held` message once all of the
    transactions are durable.
    """


class Held(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    """A signed confirmation that the sender has a durable copy of every transaction in a batch."""

    batch: Hash
    signature: SignatureBytes


class BodiesRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    ids: Annotated[tuple[Id, ...], Meta(max_length=bounds.BODIES_PER_FRAME_MAX)]


class BodiesResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=4):
    bodies: Annotated[tuple[Raw, ...], Meta(max_length=bounds.BODIES_PER_FRAME_MAX)]


class AttachedPayments(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=5):
    """Forwards or serves payments that must not be ordered before their attestations."""

    payments: Annotated[tuple[tuple[Id, Raw], ...], Meta(max_length=ATTACHED_PER_FRAME_MAX)]
    """The body id of each payment's attestation, and the payment."""


class Probe(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=6):
    """Measures a round trip (`node.core.round_trip`). A reply repeats the request's `sent_ms`."""

    sent_ms: U64
    is_reply: bool


TransactionMessage: TypeAlias = Forward | Held | BodiesRequest | BodiesResponse | AttachedPayments
BodyMessage: TypeAlias = TransactionMessage | Probe
BODY_MESSAGE: Codec[BodyMessage] = Codec(BodyMessage, bytes_max=bounds.BODIES_FRAME_BYTES_MAX)


# -- Catch-up --------------------------------------------------------------------------------------


class BlocksRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """Requests final blocks starting at `height`, as many as fit in one response."""

    height: U64


class FinalBlock(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    header: Header
    result: Result
    bodies: Annotated[tuple[Raw, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]


class Blocks(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=2):
    """A range of final blocks, with a certificate for the last one. Empty if the sender has no
    blocks at the requested height.
    """

    height: U64
    """The requested height."""
    final_height: U64
    """The sender's last final height. This is unverified and is never used as a catch-up target."""
    blocks: Annotated[tuple[FinalBlock, ...], Meta(max_length=2 * bounds.CATCH_UP_BLOCKS_MAX)]
    certificate: Certificate | None


class BlockDataRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=3):
    """Requests a non-final ancestor block that the sender is missing."""

    link: Hash


class BlockDataResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=4):
    data: Annotated[bytes, Meta(max_length=bounds.CONSENSUS_MESSAGE_BYTES_MAX)]


# -- Joining from a snapshot -----------------------------------------------------------------------


class HorizonRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=12):
    """Asks a peer for the highest block that it has pruned. A ledger downloaded from that peer
    would start after this block.
    """


class HorizonResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=13):
    """Reports the highest block that the sender has pruned, or None if it has pruned nothing.
    Includes the first 64 validator set changes needed to verify the blocks after it.
    """

    horizon: PruningBoundary | None
    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]


class EpochsRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=14):
    """Requests the validator set changes that opened epoch `first` and the following ones."""

    first: Annotated[int, Meta(ge=1, lt=2**62)]


class EpochsResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=15):
    """Consecutive validator set changes, as many as fit in one response."""

    epochs: Annotated[tuple[EpochStep, ...], Meta(max_length=bounds.EPOCHS_PROVEN_MAX)]


class OutlinesRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=5):
    """Requests a range of block outlines (blocks without most of their transactions), as many as
    fit in one response.

    The range starts at `height` and ends no later than `last`.
    """

    height: U64
    last: U64


class BlockOutline(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """A compact form of a block for snapshot downloads: its header, execution result and
    transaction outcomes, without most of the transactions themselves.

    The block hash covers all of it (see `check_outline`).
    """

    header: Header
    result: Result
    outcomes: Annotated[
        tuple[Annotated[bytes, Meta(max_length=8_192)], ...],
        Meta(max_length=bounds.BLOCK_OUTCOMES_MAX),
    ]
    alone: Annotated[tuple[Raw, ...], Meta(max_length=bounds.BLOCK_TRANSACTIONS_MAX)]
    """The transactions that did not consume an id, in order. They cannot be ordered again until
    their deadlines, which the outcomes do not include.
    """


class Outlines(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=6):
    """A response with a range of block outlines (blocks without most of their transactions). Empty
    if the sender has no final block at the requested height.

    The certificate is for the last block. It is None if that block is the requested `last` and is
    covered by a later block's certificate.
    """

    height: U64
    """The requested height."""
    final_height: U64
    blocks: Annotated[tuple[BlockOutline, ...], Meta(max_length=2 * bounds.CATCH_UP_BLOCKS_MAX)]
    certificate: Certificate | None
    opens: EpochMembers | None
    """The next validator set, if the last block closes an epoch."""


class StateRequest(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=7):
    """Requests one chunk of the state snapshot taken at a given block height.

    If `height` and `number` are both 0, it requests the first chunk of a snapshot at the last final
    block.
    """

    height: U64
    number: U64


class StateChunk(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=8):
    """One chunk of a state snapshot, containing database rows of the ledger state.

    The rows are accounts, other state records and expiry window entries. Each is sent once, in the
    sender's order.
    """

    height: U64
    number: U64
    certificate: Certificate | None
    """The block's certificate, sent with chunk 0. That chunk has no state rows, but says which
    window entries have been pruned.
    """
    rows: Annotated[
        tuple[
            tuple[
                Annotated[bytes, Meta(min_length=2, max_length=512)],
                Annotated[bytes, Meta(max_length=bounds.STATE_ROW_BYTES_MAX)],
            ],
            ...,
        ],
        Meta(max_length=bounds.STATE_ROWS_MAX),
    ]
    last: bool


class StateGone(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=9):
    """The sender does not have the requested state snapshot. The receiver must restart the download
    from this peer or another.
    """

    height: U64


class RetryLater(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=10):
    """The sender is rate-limiting snapshot requests to prioritize settlement. Retry after
    `wait_ms`.
    """

    wait_ms: Annotated[int, Meta(ge=0, le=60_000)]


class BelowSnapshot(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=11):
    """Tells a peer that the sender does not store the requested blocks, and gives the lowest height
    that it can serve.

    This is a response to `BlocksRequest` or `OutlinesRequest`.
    """

    height: U64
    """The requested height."""
    whole_from: U64


CatchUpMessage: TypeAlias = (
    BlocksRequest
    | Blocks
    | BlockDataRequest
    | BlockDataResponse
    | HorizonRequest
    | HorizonResponse
    | EpochsRequest
    | EpochsResponse
    | OutlinesRequest
    | Outlines
    | StateRequest
    | StateChunk
    | StateGone
    | RetryLater
    | BelowSnapshot
)
CATCH_UP_MESSAGE: Codec[CatchUpMessage] = Codec(CatchUpMessage, bytes_max=bounds.FRAME_BYTES_MAX)
