"""Rules page: the limits, roles and assets in force on a given day, and the history of changes to
them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.governance_records import Limit
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import PageRequest
from tallystick.services.database.queries.active_limits import get_current_limits, list_asset_codes
from tallystick.services.database.queries.governance_changes import (
    ChangeQuery,
    get_current_roles,
    list_governance_changes,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import ChangeKind, Page, Party, SignedChange
from tallystick.services.database.visibility import Viewer

PER_PAYMENT_RULE: Final = 1
ROLLING_TOTAL_RULE: Final = 4

PAGES: Final = PageTable(log=None)


@dataclass(frozen=True, slots=True)
class TierLimits:
    """The AML limits of one account tier for one asset, by rule.

    If the per-payment limit (`PER_PAYMENT_RULE`) or the 24-hour limit (`ROLLING_TOTAL_RULE`) is
    missing, all payments are blocked.
    """

    tier: int
    limits: Mapping[int, Limit]

    @property
    def from_height(self) -> int:
        """The first block in which all of these limits have their current values."""
        return max(limit.from_height for limit in self.limits.values())


@dataclass(frozen=True, slots=True)
class RulesPageData:
    """Data for the rules page, read from one database snapshot."""

    codes: Sequence[str]
    limits: Mapping[str, Sequence[TierLimits]]
    """Limits by asset code."""
    numbers: Sequence[int]
    """Numbers of the AML rules that have limits."""
    roles: Mapping[str, tuple[Party, int]]
    """For each role, its holder and the block since which they have held it."""
    changes: Page[SignedChange]


@PAGES.add("GET /rules")
async def show_rules_page(page_request: PageRequest) -> web.StreamResponse:
    """Render the rules in force on the selected day, and the changes up to the end of that day."""
    day = page_request.day
    query = parse_change_filters(page_request)
    as_of, rules = await page_request.run_query_for_day(day, load_rules_page, query)
    fields = {"asset": query.asset or "", "kind": "" if query.kind is None else query.kind.value}
    return page_request.render_page("rules.html", as_of, rules=rules, day=day, fields=fields)


def parse_change_filters(page_request: PageRequest) -> ChangeQuery:
    """Parse the change history filters from the query string. An unknown `kind` is ignored."""
    kind = page_request.query_parameter("kind")
    return ChangeQuery(
        kind=ChangeKind(kind) if kind in set(ChangeKind) else None,
        asset=page_request.query_parameter("asset").upper() or None,
        before=page_request.position_parameter("before"),
    )


def load_rules_page(snapshot: ReadSnapshot, viewer: Viewer, query: ChangeQuery) -> RulesPageData:
    """Load the rules in force as of the snapshot's block, and one page of the change history."""
    limits = get_current_limits(snapshot)
    return RulesPageData(
        codes=list_asset_codes(snapshot),
        limits=_group_by_asset(limits),
        numbers=sorted({PER_PAYMENT_RULE, ROLLING_TOTAL_RULE, *(limit.rule for limit in limits)}),
        roles=get_current_roles(snapshot),
        changes=list_governance_changes(snapshot, viewer, query),
    )


def _group_by_asset(limits: Sequence[Limit]) -> dict[str, list[TierLimits]]:
    by_asset_and_tier: dict[tuple[str, int], dict[int, Limit]] = {}
    for limit in limits:
        by_asset_and_tier.setdefault((limit.asset, limit.tier), {})[limit.rule] = limit
    tiers: dict[str, list[TierLimits]] = {}
    for (asset, tier), limits_by_rule in sorted(by_asset_and_tier.items()):
        tiers.setdefault(asset, []).append(TierLimits(tier, limits_by_rule))
    return tiers
