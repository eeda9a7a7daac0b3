"""Supervision page: a one-line summary of network health, then the validators, the value settled
and each bank's activity.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from aiohttp import web

from tallystick.services.books.queries import (
    alarms,
    asset_codes,
    flows,
    members,
    positions,
    supplies,
    throughput,
)
from tallystick.services.books.queries.liquidity import Gridlock, gridlocks
from tallystick.services.books.queries.review_statistics import (
    WINDOW_DAYS,
    BankReviews,
    review_statistics,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.sync.progress import progress
from tallystick.services.books.view_models import (
    Asset,
    Flow,
    MemberState,
    OpenAlert,
    Position,
    Supply,
    ThroughputInterval,
    ValidatorStatus,
)
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.formatting import Day, active_hours
from tallystick.services.books.web.request_context import PageRequest


@dataclass(frozen=True, slots=True)
class Supervision:
    """Data for the supervision page, read from one database snapshot."""

    members: tuple[ValidatorStatus, ...]
    """Unhealthy validators come first."""
    alarms: tuple[OpenAlert, ...]
    agreed_height: int | None
    """The latest block at which balances were reconciled with the validators; None if they have not
    been yet.
    """
    codes: tuple[str, ...]
    asset: str
    quarters: tuple[ThroughputInterval, ...]
    hours: tuple[int, int]
    """Time range of the chart: the hours in which payments settled."""
    flows: tuple[Flow, ...]
    positions: Mapping[tuple[int, str], Position]
    """Each bank's total balance, by bank and asset."""
    supplies: tuple[Supply, ...]
    reviews: tuple[BankReviews, ...]
    gridlocks: tuple[Gridlock, ...] = ()
    """Empty for a past day."""

    @property
    def up(self) -> int | None:
        """The number of validators that are online; None until all have been checked."""
        if any(member.state is MemberState.UNKNOWN for member in self.members):
            return None
        return sum(member.is_up for member in self.members)

    def total(self, asset: Asset) -> int:
        """Return the total that all banks paid in `asset` on this day."""
        return sum(flow.out_minor for flow in self.flows if flow.asset == asset)


async def overview(visit: PageRequest) -> web.StreamResponse:
    """Render the supervision page for the selected day (today by default)."""
    day = visit.day
    asset = visit.field("asset").upper()
    newest, screen = await visit.ask_of(day, supervision, day, asset, visit.now_ms)
    return visit.page("supervision.html", newest, screen=screen, day=day, window_days=WINDOW_DAYS)


def supervision(
    look: ReadSnapshot, viewer: Viewer, day: Day, asset: str, now_ms: int
) -> Supervision:
    """Load the data for the supervision page. `asset` selects the chart; if it is empty or unknown,
    use the asset with the day's most payments.
    """
    found, following = flows(look, viewer, day.from_ms, day.to_ms), progress(look.connection)
    codes = asset_codes(look)
    if asset not in codes:
        asset = max(found, key=lambda flow: flow.payments).asset.code if found else ""
    quarters = throughput(look, viewer, asset, day.from_ms, day.to_ms) if asset else ()
    held = positions(look, viewer)
    return Supervision(
        codes=codes,
        members=tuple(sorted(members(look, viewer), key=_health_sort_key)),
        alarms=alarms(look, viewer),
        agreed_height=None if following is None else following.agreed_height,
        asset=asset,
        quarters=quarters,
        hours=active_hours((each.time_ms for each in quarters), day),
        flows=found,
        positions={(each.participant, each.asset.code): each for each in held},
        supplies=supplies(look, viewer, day.from_ms),
        reviews=review_statistics(look, viewer, min(now_ms, day.to_ms - 1)),
        gridlocks=gridlocks(look, viewer) if now_ms < day.to_ms else (),
    )


def _health_sort_key(member: ValidatorStatus) -> tuple[bool, int]:
    """Return a sort key that puts unhealthy validators first."""
    return member.is_up, member.answered_ms or 0
