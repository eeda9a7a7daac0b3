"""Which limits, roles and assets hold on a day, and who has changed any of them, from what to what, since when."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from tallystick.network.proofs.governance_records import Limit
from tallystick.services.books.cursor import place_from
from tallystick.services.books.queries import (
    WantedChanges,
    asset_codes,
    decisions,
    limits_now,
    roles_now,
)
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.view_models import Decided, Page, Party, SignedChange
from tallystick.services.books.visibility import Viewer
from tallystick.services.books.web.request_context import Visit

CAP: Final = 1
ROLLING: Final = 4


@dataclass(frozen=True, slots=True)
class TierLimits:
    """What accounts of one tier may pay of an asset, by rule. One that is missing of `CAP` and `ROLLING` lets nothing leave."""

    tier: int
    limits: Mapping[int, Limit]

    @property
    def from_height(self) -> int:
        """The first block in which both hold as they are."""
        return max(each.from_height for each in self.limits.values())


@dataclass(frozen=True, slots=True)
class Rules:
    """The whole page, from one state of the books."""

    codes: Sequence[str]
    limits: Mapping[str, Sequence[TierLimits]]
    """By asset."""
    numbers: Sequence[int]
    """Of the AML rules that have any."""
    roles: Mapping[str, tuple[Party, int]]
    """Role → its holder, and since which block."""
    changes: Page[SignedChange]


async def in_force(visit: Visit) -> web.StreamResponse:
    """The rules of a day, and every change up to its end."""
    day, wanted = visit.day, wanted_changes(visit)
    newest, rules = await visit.ask_of(day, rules_of, wanted)
    fields = {"asset": wanted.asset or "", "kind": "" if wanted.kind is None else wanted.kind.value}
    return visit.page("rules.html", newest, rules=rules, day=day, fields=fields)


def wanted_changes(visit: Visit) -> WantedChanges:
    """The filters of the page's address; those that nothing can fit are left out."""
    kind = visit.field("kind")
    before = visit.field("before")
    return WantedChanges(
        kind=Decided(kind) if kind in set(Decided) else None,
        asset=visit.field("asset").upper() or None,
        before=place_from(before) if before else None,
    )


def rules_of(look: Look, viewer: Viewer, wanted: WantedChanges) -> Rules:
    """Return what holds after the block that is looked at, and one page of what led to it."""
    limits = limits_now(look)
    return Rules(
        codes=asset_codes(look),
        limits=_by_asset(limits),
        numbers=sorted({CAP, ROLLING, *(each.rule for each in limits)}),
        roles=roles_now(look),
        changes=decisions(look, viewer, wanted),
    )


def _by_asset(limits: Sequence[Limit]) -> dict[str, list[TierLimits]]:
    found: dict[tuple[str, int], dict[int, Limit]] = {}
    for each in limits:
        found.setdefault((each.asset, each.tier), {})[each.rule] = each
    tiers: dict[str, list[TierLimits]] = {}
    for (asset, tier), its in sorted(found.items()):
        tiers.setdefault(asset, []).append(TierLimits(tier, its))
    return tiers
