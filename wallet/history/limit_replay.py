"""Asks the books service what a change of limit rows would have done to past payments."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from tallystick.network.wire.transactions import AssetCode, ChangePolicy
from tallystick.network.wire.transactions.codec import encode
from tallystick.wallet.errors import BadFile, Unreachable, WalletError
from tallystick.wallet.history.books_http import NO_BOOKS, NO_BOOKS_HINT
from tallystick.wallet.history.entries import PartyAnswer
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import read_json

REPLAY_S: Final = 120.0
"""Timeout in seconds for a replay, which reads up to three months of payments."""

_Minor = Annotated[str, Meta(pattern=r"\A[0-9]{1,40}\Z")] | Annotated[int, Meta(ge=0)]


class ReplayTotal(Struct, frozen=True):
    """The payments in one asset whose result changes from `before` to `after`.

    Both are "ALLOW", "REPORT", "HOLD" or "REJECT": the results under the current and proposed rows.
    """

    asset: AssetCode
    before: str
    after: str
    payments: int
    amount_minor: _Minor


class ReplayDifference(Struct, frozen=True):
    """One past payment that the proposed rows would have treated differently."""

    place: str
    time_ms: Annotated[int, Meta(ge=0, lt=2**47)]
    id: str
    payer: PartyAnswer
    asset: AssetCode
    amount_minor: _Minor
    before: str
    after: str
    may_wait: bool


class LimitReplay(Struct, frozen=True):
    """The unverified result of a replay on the payments that the token may read.

    Attributes:
        payments: The number of payments that were replayed.
        is_partial: Whether the service stopped before it had covered the whole period.
        not_replayed: The measures that the service cannot evaluate, such as fraud scores.
        totals: The number and sum of the payments, by result.
        differences: The first payments with a different result.
    """

    payments: int
    is_partial: bool
    not_replayed: tuple[str, ...]
    totals: tuple[ReplayTotal, ...]
    differences: tuple[ReplayDifference, ...]


async def replay(endpoints: Endpoints, change: ChangePolicy, days: int) -> LimitReplay:
    """Return the replay of the last `days` days from the first books service that responds."""
    body = msgspec.json.encode({"change": encode(change).hex(), "days": days})
    problem: WalletError = BadFile(NO_BOOKS, hint=NO_BOOKS_HINT)
    for endpoint in endpoints.ordered():
        try:
            answer = await endpoints.call(
                endpoint, "POST", "/v1/limits/replay", body=body, timeout_s=REPLAY_S
            )
        except Silent as silent:
            problem = Unreachable(f"The books service did not respond: {silent}")
        else:
            return read_json(answer, LimitReplay)
    raise problem
