"""Parses a node's HTTP answers. Only their shape is checked here; whether they are true is checked in `verification.response_checks`.

Unknown fields are ignored, so that a newer node may say more. What does not fit raises `Untrusted`: a node that answers
nonsense is treated like one that lies.
"""

import re
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, Struct

from tallystick.wallet.errors import Untrusted, WalletError, from_problem
from tallystick.wallet.transport.endpoints import HttpAnswer

T = TypeVar("T")

Text = Annotated[str, Meta(max_length=4_096)]
HexText = Annotated[str, Meta(pattern="^([0-9a-f]{2})*$")]
State = Literal["refused", "pending", "received", "accepted", "waiting", "final"]

OPENINGS_MAX: Final = 8_192
"""Brackets and braces in one JSON answer; the fullest honest one opens a few hundred, and a few thousand after many changes of
members. It bounds the nesting: msgspec follows
that as deep as Python's recursion limit, which an app's libraries may have raised until the C stack overruns."""

RANK: Final = {"refused": 0, "pending": 0, "received": 1, "accepted": 2, "waiting": 3, "final": 3}
"""How far a transaction got. Pending: it was not on the node's disk yet when the time was up. Waiting: it was ordered, and its receipt says
for what it waits."""


class Holder(Struct, frozen=True):
    node: int
    signature: HexText


class SubmitResult(Struct, frozen=True):
    """A node's answer about one submitted transaction."""

    state: State
    reason: Text | None = None
    detail: Text = ""
    retryable: bool = False
    receipt: dict[str, Any] | None = None
    holders: tuple[Holder, ...] = ()
    batch: HexText | None = None
    siblings: tuple[HexText, ...] = ()


class SubmitAnswer(Struct, frozen=True):
    results: tuple[SubmitResult, ...]


class Problem(Struct, frozen=True):
    """RFC 9457."""

    code: Text
    detail: Text = ""
    title: Text = ""
    retryable: bool = False
    transactions_max: Annotated[int, Meta(ge=1)] | None = None
    """What one request may hold, if this one held more."""


class Ordered(Struct, frozen=True):
    """Why a node has no proof of absence: the transaction was ordered, with this body id."""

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
    """Only `proof` is evidence; `headroom` is the node's word."""

    proof: AccountProof
    headroom: tuple[Headroom, ...] = ()


class TransactionAnswer(Struct, frozen=True):
    state: State
    body_id: HexText | None = None
    """None while it waits, like `digest`: the node names only what the ledger holds."""
    digest: HexText | None = None


class MemberSaid(Struct, frozen=True):
    """A member of the newest epoch, as a node knows it. `up`: whether that node is connected to it; None: it is the node itself."""

    id: int
    name: Text
    up: bool | None = None


class StatusAnswer(Struct, frozen=True):
    """What a node says about itself."""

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
    release: Text = ""
    """Releases before 0.2.0 say neither this nor the next two."""
    level: int = 1
    """The ledger's."""
    level_newest: int = 1
    """The highest that the node's release knows."""
    members: tuple[MemberSaid, ...] = ()


class BulkResult(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One transaction of a binary bulk answer. Closed, so that its type bounds its nesting."""

    state: Annotated[int, Meta(ge=0, le=4)]
    body_id: bytes
    reason: Annotated[int, Meta(ge=0, lt=65_536)]
    height: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    index: Annotated[int, Meta(ge=0, le=2**63 - 1)]


class BulkAnswer(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    results: tuple[BulkResult, ...]
    bundles: tuple[bytes, ...]


def read_json(answer: HttpAnswer, type_: type[T]) -> T:
    """The body of a 200 answer. `Untrusted` if it does not fit; a problem document is raised as its `WalletError`."""
    if answer.status != 200:
        raise problem_of(answer)
    if _opens_too_much(answer):
        raise Untrusted(f"{answer.node} answered with more than {OPENINGS_MAX} brackets")
    try:
        return msgspec.json.decode(answer.body, type=type_)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Untrusted(f"{answer.node} answered what does not fit: {error}") from None


def read_bulk(answer: HttpAnswer) -> BulkAnswer:
    """The body of a binary bulk answer."""
    if answer.status != 200:
        raise problem_of(answer)
    try:
        return msgspec.msgpack.decode(answer.body, type=BulkAnswer)
    except (msgspec.DecodeError, RecursionError) as error:
        raise Untrusted(f"{answer.node} answered what does not fit: {error}") from None


def problem_of(answer: HttpAnswer) -> WalletError:
    """The error for an answer that is not 200."""
    try:
        problem = msgspec.json.decode(b"" if _opens_too_much(answer) else answer.body, type=Problem)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return Untrusted(f"{answer.node} answered HTTP {answer.status} without a problem document")
    detail = problem.detail or problem.title
    return from_problem(problem.code, detail, problem.transactions_max or _quota_in(detail))


def _quota_in(detail: str) -> int | None:
    """The limit in the sentence of a node that has no field for it."""
    found = re.search(r"quota is ([1-9][0-9]{0,8}) transactions per second", detail)
    return None if found is None else int(found[1])


def _opens_too_much(answer: HttpAnswer) -> bool:
    return answer.body.count(b"[") + answer.body.count(b"{") > OPENINGS_MAX
