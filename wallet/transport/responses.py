"""Parses a node's HTTP responses. This module checks only their structure; `Checker` verifies their
content.

Unknown fields are ignored for compatibility with newer nodes. A malformed response raises
`Untrusted`, the same as a false one.
"""

import re
from itertools import accumulate
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from tallystick.network.wire.refusal_details import parse_transaction_quota
from tallystick.wallet.errors import Untrusted, WalletError, from_problem
from tallystick.wallet.transport.endpoints import HttpAnswer

T = TypeVar("T")

Text = Annotated[str, Meta(max_length=4_096)]
HexText = Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]
State = Literal["refused", "pending", "received", "accepted", "waiting", "final"]

BRACKETS_MAX: Final = 8_192
"""Maximum number of brackets and braces that may be nested in a JSON response.

msgspec recurses up to Python's recursion limit, which an application's libraries may have raised
far enough to overflow the C stack.
"""
_ALL_BUT_BRACKETS: Final = re.compile(rb'(?:"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++)++', re.DOTALL)

STATE_RANK: Final = {
    "refused": 0,
    "pending": 0,
    "received": 1,
    "accepted": 2,
    "waiting": 3,
    "final": 3,
}
"""Orders the transaction states by progress. "pending" means that the node had not stored the
transaction when the timeout expired. "waiting" means that it was ordered and has an interim
receipt.
"""


class Holder(Struct, frozen=True):
    node: int
    signature: HexText


class SubmitResult(Struct, frozen=True):
    """A node's result for one submitted transaction."""

    state: State
    reason: Text | None = None
    detail: Text = ""
    retryable: bool = False
    receipt: dict[str, Any] | None = None
    holders: tuple[Holder, ...] = ()
    batch: HexText | None = None
    siblings: tuple[HexText, ...] = ()


class SubmitResponse(Struct, frozen=True):
    results: tuple[SubmitResult, ...]


class Problem(Struct, frozen=True):
    """An RFC 9457 problem details response."""

    code: Text
    detail: Text = ""
    title: Text = ""
    retryable: bool = False
    transactions_max: Annotated[int, Meta(ge=1)] | None = None
    """The maximum number of transactions per request, if this request exceeded it."""


class Ordered(Struct, frozen=True):
    """A node's response to a request for a non-inclusion proof if the transaction was in fact
    included in a block.
    """

    body_id: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]


class AccountProof(Struct, frozen=True):
    key: HexText
    value: HexText | None
    blind: HexText
    state: dict[str, Any]
    block: dict[str, Any]


class Headroom(Struct, frozen=True):
    asset: Text
    rule: Text
    limit_minor: int
    headroom_minor: int


class AccountAnswer(Struct, frozen=True):
    """A node's response to an account query: a proof of the account's state, and the unverified
    amounts that it may still send under its AML limits.
    """

    proof: AccountProof
    headroom: tuple[Headroom, ...] = ()


class SignedAccountResponse(Struct, frozen=True):
    """Like `AccountAnswer` on a confidential network, where a signed record replaces the proof."""

    record: msgspec.Raw = msgspec.field(default_factory=msgspec.Raw)
    headroom: tuple[Headroom, ...] = ()


class TransactionResponse(Struct, frozen=True):
    state: State
    body_id: HexText | None = None
    """None until the transaction is ordered, as is `digest`. The node reports only ledger data."""
    digest: HexText | None = None


class ReportedValidator(Struct, frozen=True):
    """One entry in a node's report of the current validator set.

    `up` is whether the reporting node is connected to this validator. `up` is None in the entry for
    the reporting node itself.
    """

    id: int
    name: Text
    up: bool | None = None


class StatusAnswer(Struct, frozen=True):
    """The status that a node reports about itself."""

    network: Text
    genesis_hash: HexText
    node: int
    role: Text
    engine: Text
    epoch: int
    view: int
    leader: int
    height: int
    link: HexText
    state_root: HexText
    block_time_ms: int
    pool_size: int
    in_flight: int
    peers_up: tuple[int, ...]
    halted: Text | None
    ready: bool
    release: Text
    """The software version."""
    level: int
    """The ledger's current protocol level."""
    level_newest: int
    """The highest protocol level that the node's release supports."""
    members: tuple[ReportedValidator, ...] = ()


class BulkResult(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The result for one transaction in a node's binary response to a bulk submission.

    Unknown fields are forbidden, so that a response cannot contain arbitrarily nested data.
    """

    state: Annotated[int, Meta(ge=0, le=4)]
    body_id: bytes
    reason: Annotated[int, Meta(ge=0, lt=65_536)]
    height: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    index: Annotated[int, Meta(ge=0, le=2**63 - 1)]


class BulkResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    results: tuple[BulkResult, ...]
    bundles: tuple[bytes, ...]


def read_json(response: HttpAnswer, type_: type[T]) -> T:
    """Decode the JSON body of an HTTP 200 response.

    Raises:
        Untrusted: The body is malformed.
        WalletError: The status is not 200. The subclass matches the problem code.
    """
    if response.status != 200:
        raise error_from_http_response(response)
    if _is_nested_too_deeply(response):
        raise Untrusted(
            f"{response.node} returned JSON that is too complex to parse safely: it has more than "
            f"{BRACKETS_MAX} nested brackets"
        )
    try:
        return msgspec.json.decode(response.body, type=type_)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Untrusted(f"{response.node} returned a malformed response: {error}") from None


def read_bulk(response: HttpAnswer) -> BulkResponse:
    """Decode the MessagePack body of a bulk submission response."""
    if response.status != 200:
        raise error_from_http_response(response)
    try:
        return msgspec.msgpack.decode(response.body, type=BulkResponse)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Untrusted(f"{response.node} returned a malformed response: {error}") from None


def error_from_http_response(response: HttpAnswer) -> WalletError:
    """Convert a non-200 HTTP response to the matching `WalletError`."""
    try:
        problem = msgspec.json.decode(
            b"" if _is_nested_too_deeply(response) else response.body, type=Problem
        )
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return Untrusted(
            f"{response.node} returned HTTP {response.status} without a problem details body"
        )
    detail = problem.detail or problem.title
    quota = problem.transactions_max or parse_transaction_quota(detail)
    return from_problem(problem.code, detail, quota)


def _is_nested_too_deeply(response: HttpAnswer) -> bool:
    if response.body.count(b"[") + response.body.count(b"{") <= BRACKETS_MAX:
        return False
    brackets = _ALL_BUT_BRACKETS.sub(b"", response.body)
    depths = accumulate(1 if bracket in b"[{" else -1 for bracket in brackets)
    return max(depths, default=0) > BRACKETS_MAX


def read_account_response(response: HttpAnswer) -> AccountAnswer | SignedAccountResponse:
    """Like `read_json`, for either form of the response to an account query."""
    signed = read_json(response, SignedAccountResponse)
    return signed if bytes(signed.record).startswith(b"{") else read_json(response, AccountAnswer)
