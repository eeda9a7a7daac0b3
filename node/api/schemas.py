"""Pydantic models of the node's JSON requests and responses, from which the OpenAPI document is
generated.

Responses encode bytes as lowercase hex without 0x; requests may use 0x and uppercase. Amounts are
integers in minor units, and times are Unix times in milliseconds. The receipt format is specified
in docs/reference/wire-formats.md.
"""

from collections.abc import Mapping
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Annotated, Any, Literal, TypeAlias

from msgspec import Struct
from pydantic import Field, StringConstraints

from tallystick.server import bounds
from tallystick.server.http.schemas import Document, Hex, HexIn, Model


class TransactionsRequest(Model):
    """A request to submit one or more signed transactions."""

    transactions: Annotated[
        list[HexIn], Field(min_length=1, max_length=bounds.REQUEST_TRANSACTIONS_MAX)
    ]
    """The encoded transactions, in hex."""
    wait: Literal["received", "accepted", "final"] = "final"
    """The state to wait for. received: stored on this node's disk. accepted: f+1 validators have
    signed that they store it. final: it has a receipt.
    """
    timeout_ms: Annotated[int, Field(ge=0, le=bounds.TIMEOUT_MS_MAX, strict=True)] = (
        bounds.TIMEOUT_MS_DEFAULT
    )
    payee_credentials: Annotated[
        list[Annotated[str, StringConstraints(max_length=bounds.PAYEE_CREDENTIAL_LENGTH_MAX)]],
        Field(max_length=bounds.REQUEST_TRANSACTIONS_MAX),
    ] = []
    """One payee credential as text (or an empty string) per transaction, in the same order. The
    node passes each credential to the screening service and never stores it.
    """


class Holder(Model):
    """A validator's signed acknowledgement that it has durably stored a batch."""

    node: int
    signature: Hex


Decided: TypeAlias = Literal["settled", "rejected", "expired", "queued", "held"]
"""The ledger's decision. A payment that is queued (for funds) or held (for review) may still
settle.
"""


class TransactionResult(Model):
    """The current result of a submitted transaction. `account`, `id` and `digest` are null if the
    transaction could not be decoded.
    """

    body_id: Hex
    account: Hex | None
    id: Hex | None
    digest: Hex | None
    state: Literal["refused", "pending", "received", "accepted", "waiting", "final"]
    status: Decided | None
    """The ledger's decision, or null if there is none yet. Money has moved only if it is
    settled.
    """
    reason: str | None
    """The reason code if the transaction was refused or has not settled."""
    detail: str
    retryable: bool
    receipt: Document | None
    holders: list[Holder]
    batch: Hex | None
    siblings: list[Hex]


class TransactionsResponse(Model):
    """One result per submitted transaction, in order. If the wait times out, each result shows the
    state that its transaction has reached so far.
    """

    results: list[TransactionResult]


class Batch(Model):
    """A batch of transactions that validators have stored. Each validator in `holders` has signed a
    digest of the hashes (body ids) of all transactions in the batch.
    """

    batch: Hex
    holders: list[Holder]
    siblings: list[Hex]


class ShortTransactionsResponse(TransactionsResponse):
    """A compact submission response that lists each batch once. In each entry of `results`, the
    fields `holders` and `siblings` are empty. To find a result's `holders` and `siblings`, use its
    `batch` field to look up the entry in `batches`.
    """

    batches: list[Batch]


class IdsRequest(Model):
    """The payment ids to look up for one account."""

    ids: Annotated[
        list[Annotated[str, StringConstraints(pattern=r"^[0-9a-f]{64}$")]],
        Field(min_length=1, max_length=bounds.REQUEST_IDS_MAX),
    ]


class IdsResponse(Model):
    """The requested ids that the account has already used."""

    used: list[Hex]
    """The ids of transactions that were included in a block, regardless of their outcome."""
    complete: bool
    """False if this node lacks the ids of some blocks, which may have used the remaining ids."""
    transactions: list[Hex] = []
    """With `?receipts=yes`, the signed transactions with the used ids, up to the response size
    limit.
    """
    bundles: list[Hex] = []
    """The receipts of those transactions, as one bundle per block
    (docs/reference/wire-formats.md).
    """
    from_height: int | None = None
    """The height from which this node has every id."""
    statements: list[Hex] = []
    """With `?nonce=`, validators' signed statements (docs/reference/wire-formats.md)."""


class ReturnsRequest(Model):
    """An encoded query about the returns of a payment (docs/reference/wire-formats.md)."""

    query: Annotated[str, StringConstraints(pattern=r"^([0-9a-f]{2})+$")]


class ReturnsResponse(Model):
    """Validators' signed statements (docs/reference/wire-formats.md)."""

    statements: list[Hex]


class TransactionResponse(Model):
    """The state of a transaction. All fields except `account`, `id` and `state` are null until the
    transaction is included in a block.
    """

    account: Hex
    id: Hex
    state: Literal["received", "waiting", "final"]
    """received: this node has the transaction, but it is not in a block yet. waiting: it is in a
    block, and is queued for funds or held for review.
    """
    digest: Hex | None = None
    body_id: Hex | None = None
    status: Decided | None = None
    reason: str | None = None
    height: int | None = None
    index: int | None = None
    opened: Hex | None = None
    """The id of the account created by an OpenAccount transaction."""


class Balance(Model):
    """An account's balance in one asset."""

    asset: str
    exponent: int
    amount_minor: int


class Headroom(Model):
    """An account's remaining AML limits for one asset, as of the certified block time. An asset is
    listed only if it has both a per-payment limit and a 24-hour limit. The account cannot send an
    asset that has no `Headroom` entry.
    """

    asset: str
    rule: Literal["R04"]
    cap_minor: int
    """The limit per payment (rule R01)."""
    limit_minor: int
    """The rolling 24-hour limit (rule R04)."""
    sent_minor: int
    headroom_minor: int
    """The largest single payment that both rules would allow now."""


class AccountProof(Model):
    """A proof that links an account record to a certified state root."""

    key: Hex
    value: Hex | None
    blind: Hex
    state: Document
    block: Document


class AccountFields(Model):
    """The readable part of an account's state."""

    account: Hex
    participant: int
    serial: int
    tier: int
    threshold: int
    keys: list[Hex]
    balances: list[Balance]
    headroom: list[Headroom]
    height: int
    time_ms: int
    state_root: Hex


class AccountResponse(AccountFields):
    """An account's state on the certified ledger."""

    proof: AccountProof


class ConfidentialAccountResponse(AccountFields):
    """An account's state on a confidential network."""

    proof: AccountProof | None = None
    """Only for `read:all`."""
    record: Document | None = None
    """For other callers: the signed record, as `GET /v1/records` returns it."""


class AddressResponse(Model):
    """Whether an Ethereum address belongs to an account."""

    account: Hex
    address: Hex
    fits: bool


class SigningKeys(Model):
    """The current keys and signing threshold of an account."""

    keys: list[Hex]
    threshold: int


class RootKeysResponse(Model):
    """The current keys and signing threshold of a bank's root account."""

    bank: int
    name: str = ""
    """The bank's name, which payers need for a bank that the genesis document does not list."""
    keys: list[Hex]
    threshold: int
    credential_signer: SigningKeys | None = None
    """The account whose keys may sign payee credentials instead, if the bank has assigned one."""
    settlement_account: Hex = ""
    """The account at which other banks pay the bank: its root account, unless it has assigned the
    role `settlement-account`.
    """
    issuer_account: Hex = ""
    """The holder of the role `issuer`, which receives withdrawals, or else the root account."""


class AccountKeyResponse(Model):
    """Whether a key is one of an account's current keys."""

    is_current: bool


class HandOverResponse(Model):
    """The result of a leadership transfer."""

    handed_over: bool
    """False if no other validator took over in time. This node may then still be the leader."""
    leader: int
    view: int


class ReadyForLevelResponse(Model):
    """A validator's signed statement that it supports a protocol level. The field `meaning` is the
    hash of the protocol level's definition.
    """

    member: int
    level: int
    meaning: Hex
    until_ms: int
    """The latest block time at which the statement is valid."""
    signature: Hex
    """The signature made with the validator's vote key."""


class BlockResponse(Model):
    """A certified block. `certificate` is null if the block has no quorum certificate of its own
    and is certified through a later block."""

    height: int
    link: Hex
    header: Document
    result: Document
    certificate: Document | None
    body_ids: list[Hex]


class ConsistencyResponse(Model):
    """A proof that the history up to `from` is a prefix of the history up to `to` (RFC 6962,
    section 2.1.2). Verify the proof as described in RFC 9162, section 2.1.4.2.
    """

    sizes: list[int]
    """The leaf counts of the two trees, each equal to the height plus one."""
    roots: list[Hex]
    proof: list[Hex]


class LinksResponse(Model):
    """The hashes of consecutive blocks, in order."""

    first: int
    """Height of the first block."""
    links: list[Hex]


class EpochsResponse(Model):
    """Consecutive validator set changes, in order."""

    epoch: int
    """The node's current epoch. If the last change starts an earlier epoch, request the next
    page."""
    epochs: list[dict[str, Any]]
    """The changes, in the same format as in a receipt."""


class BackupResponse(Model):
    """The ledger state that a backup started now would contain."""

    height: int
    link: Hex
    state_root: Hex


class Member(Model):
    """A validator. `up` says whether the responding node is connected to this validator, and is
    null in that node's own entry."""

    id: int
    name: str
    up: bool | None


class Audit(Model):
    """The results of an observer's independent execution of every block."""

    lag_ms: int
    blocks_executed: int
    divergence: str | None


class StatusResponse(Model):
    """The status of a node. `audit` is null unless the node is an observer."""

    network: str
    chain: int
    genesis_hash: Hex
    node: int
    role: Literal["member", "observer"]
    engine: str
    epoch: int
    view: int
    leader: int
    height: int
    first: int
    """Height of the oldest stored block. Older blocks were archived or predate this node's
    joining.
    """
    link: Hex
    state_root: Hex
    block_time_ms: int
    pool_size: int
    in_flight: int
    peers_up: list[int]
    members: list[Member]
    waiting_for: str
    """A description of what the node needs to make progress."""
    alarm: str | None
    halted: str | None
    ready: bool
    release: str
    """The node's software version."""
    level: int
    """The protocol level under which the next block will be executed."""
    level_newest: int
    """The highest protocol level that this software version supports."""
    audit: Audit | None


class EvidenceResponse(Model):
    """The equivocation evidence that this node has collected. Each document can be checked with
    `tallystick evidence verify`.
    """

    evidence: list[Document]
    total: int
    """The total number of documents. If the response has fewer, request the rest with `?from=`."""


class AwaitedMember(Model):
    """A validator that the node is waiting for. `up` is null if the entry describes the responding
    node itself, which means that the node is waiting for its own disk or host.
    """

    id: int
    name: str
    up: bool | None
    down_since_ms: int | None


class WhyStalledResponse(Model):
    """The diagnosis of a consensus stall. If `stalled` is false, the response describes the next
    expected consensus step.
    """

    stalled: bool
    sentence: str
    phase: str
    """What the node is waiting for, such as a proposal, prepare votes, commit votes, view-change
    messages or a new view (docs/operations/troubleshooting.md).
    """
    awaited: list[AwaitedMember]
    needed: int
    """The number of validators in `awaited` that must respond."""
    since_ms: int
    """The time at which the next final block became due. A future time means it is not due yet."""
    waited_ms: int
    engine: str
    epoch: int
    view: int
    """The PBFT view or Raft term."""
    leader: int
    height: int
    """Height of the next block to become final."""
    unblocks: str
    halted: str | None
    alarm: str | None
    peers_down: list[AwaitedMember]
    catch_up_to: int | None
    """A certified height that this node has not reached, or null if it knows of none."""
    last_final_height: int
    last_final_time_ms: int
    last_final_age_ms: int
    oldest_pending_ms: int = 0
    """How long the oldest payment in this node's mempool has waited for a final block."""
    not_voting_ms: int = 0
    """For how long blocks have become final without this validator's vote."""


class ReadyResponse(Model):
    """Whether the node is ready for requests. If the node is not ready, `missing` lists the
    reasons."""

    ready: bool
    missing: list[str]


def to_json_value(value: object) -> Any:
    """Convert a value, such as a proof, to JSON types. Structs and dataclasses become objects, and
    bytes become hex.
    """
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Enum):
        return to_json_value(value.value)
    if value is None or isinstance(value, str | int | float | bool):
        return value
    if isinstance(value, Struct):
        return {name: to_json_value(getattr(value, name)) for name in value.__struct_fields__}
    if is_dataclass(value):
        return {field.name: to_json_value(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, Mapping):
        return {str(to_json_value(key)): to_json_value(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [to_json_value(item) for item in value]
    raise TypeError(f"cannot convert {type(value).__name__} to JSON")
