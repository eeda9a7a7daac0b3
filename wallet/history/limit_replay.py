"""Asks the books service what a change of limit rows would have done to past payments."""

from typing import Annotated, Final, TypeVar

import msgspec
from msgspec import Meta, Struct

from tallystick.network.proofs.history_entries import Party
from tallystick.network.wire.transactions import AssetCode, Change, ChangePolicy
from tallystick.network.wire.transactions.codec import encode
from tallystick.wallet.errors import BadFile, Unreachable, WalletError
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT, REQUEST_TIMEOUT_S
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import read_json

T = TypeVar("T")

REPLAY_TIMEOUT_S: Final = 120.0
"""Timeout in seconds for a replay, which reads up to three months of payments."""

MinorText = Annotated[str, Meta(pattern=r"\A[0-9]{1,40}\Z")]


class ReplayTotal(Struct, frozen=True):
    """The payments in one asset whose result changes from `before` to `after`.

    Both are "ALLOW", "REPORT", "HOLD" or "REJECT": the results under the current and proposed
    rules.
    """

    asset: AssetCode
    before: str
    after: str
    payments: int
    amount_minor: MinorText


class ReplayDifference(Struct, frozen=True):
    """One past payment that the proposed AML rules would have treated differently."""

    place: str
    time_ms: Annotated[int, Meta(ge=0, lt=2**47)]
    id: str
    payer: Party
    asset: AssetCode
    amount_minor: MinorText
    before: str
    after: str
    may_wait: bool | None


class ReplayOmission(Struct, frozen=True):
    """The number of payments for which the replay skipped the AML rules for one measure."""

    measure: str
    payments: int


class LimitReplay(Struct, frozen=True):
    """The unverified result of replaying proposed AML limits against the past payments that the
    caller is permitted to read.

    Attributes:
        payments: The number of payments that were replayed.
        is_partial: Whether the books service stopped before it had covered the whole period.
        not_replayed: The payments that have no recorded score, screening or monitoring result.
        totals: The number and sum of the payments, grouped by AML decision.
        differences: The first payments that the proposed limits would have treated differently.
    """

    payments: int
    is_partial: bool
    not_replayed: tuple[ReplayOmission, ...]
    totals: tuple[ReplayTotal, ...]
    differences: tuple[ReplayDifference, ...]


async def request_replay(
    endpoints: Endpoints, change: Change | ChangePolicy, days: int
) -> LimitReplay:
    """Return the replay of a change on the payments of the last `days` days."""
    body = msgspec.json.encode({"change": encode(change).hex(), "days": days})
    return await call_books(
        endpoints, "POST", "/v1/limits/replay", LimitReplay, body, REPLAY_TIMEOUT_S
    )


async def call_books(
    endpoints: Endpoints,
    method: str,
    path: str,
    response_type: type[T],
    body: bytes | None = None,
    timeout_s: float = REQUEST_TIMEOUT_S,
) -> T:
    """Return the decoded response of the first books service that responds."""
    last_error: WalletError = BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
    for endpoint in endpoints.ordered():
        try:
            response = await endpoints.call(endpoint, method, path, body=body, timeout_s=timeout_s)
        except Silent as error:
            last_error = Unreachable(f"The books service did not respond: {error}")
        else:
            return read_json(response, response_type)
    raise last_error
