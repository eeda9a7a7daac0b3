"""Rules page: the limits, roles and assets in force on a given day, and the history of changes to
them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.governance_records import Limit
from tallystick.services.books.cursor import parse_place
from tallystick.services.books.queries import (
    ChangeQuery,
    asset_codes,
    current_limits,
    current_roles,
    governance_changes_page,
)
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import ChangeKind, Page, Party, SignedChange
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.request_context import PageRequest

CAP: Final = 1
ROLLING: Final = 4


@dataclass(frozen=True, slots=True)
class TierLimits:
    """The AML limits of one account tier for one asset, by rule.

    If the per-payment limit (`CAP`) or the 24-hour limit (`ROLLING`) is missing, all payments are
    blocked.
    """

    tier: int
    limits: Mapping[int, Limit]

    @property
    def from_height(self) -> int:
        """The first block in which all of these limits have their current values."""
        return max(each.from_height for each in self.limits.values())


@dataclass(frozen=True, slots=True)
class Rules:
    """Data for the rules page, read from one database snapshot."""

    codes: Sequence[str]
    limits: Mapping[str, Sequence[TierLimits]]
    """Limits by asset code."""
    numbers: Sequence[int]
    """Numbers of the AML rules that have limits."""
    roles: Mapping[str, tuple[Party, int]]
    """For each role, its holder and the block since which they have held it."""
    changes: Page[SignedChange]


async def in_force(visit: PageRequest) -> web.StreamResponse:
    """Render the rules in force on the selected day, and the changes up to the end of that day."""
    day, wanted = visit.day, parse_change_filters(visit)
    newest, rules = await visit.ask_of(day, load_rules_page, wanted)
    fields = {"asset": wanted.asset or "", "kind": "" if wanted.kind is None else wanted.kind.value}
    return visit.page("rules.html", newest, rules=rules, day=day, fields=fields)


def parse_change_filters(visit: PageRequest) -> ChangeQuery:
    """Parse the change history filters from the query string. An unknown `kind` is ignored."""
    kind = visit.field("kind")
    before = visit.field("before")
    return ChangeQuery(
        kind=ChangeKind(kind) if kind in set(ChangeKind) else None,
        asset=visit.field("asset").upper() or None,
        before=parse_place(before) if before else None,
    )


def load_rules_page(look: ReadSnapshot, viewer: Viewer, wanted: ChangeQuery) -> Rules:
    """Load the rules in force as of the snapshot's block, and one page of the change history."""
    limits = current_limits(look)
    return Rules(
        codes=asset_codes(look),
        limits=_by_asset(limits),
        numbers=sorted({CAP, ROLLING, *(each.rule for each in limits)}),
        roles=current_roles(look),
        changes=governance_changes_page(look, viewer, wanted),
    )


def _by_asset(limits: Sequence[Limit]) -> dict[str, list[TierLimits]]:
    found: dict[tuple[str, int], dict[int, Limit]] = {}
    for each in limits:
        found.setdefault((each.asset, each.tier), {})[each.rule] = each
    tiers: dict[str, list[TierLimits]] = {}
    for (asset, tier), its in sorted(found.items()):
        tiers.setdefault(asset, []).append(TierLimits(tier, its))
    return tiers
