"""Derives the AML limits and assets in force at the snapshot's height.

They are the genesis values with every settled governance change applied. Changes are few, and their
signed bytes are stored in a separate table. Limit usage and the audit log of changes are in other
modules.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from sqlalchemy import func, literal_column, select

from tallystick.network.proofs.governance_records import Limit, in_force, limits_after
from tallystick.network.wire.errors import broken
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.transactions import Change, ChangePolicy
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.cursor import INDEX_BITS, last_position_in
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.visibility import Viewer

_REMEMBERED: Final = 16


class SettledChange(NamedTuple):
    """A settled governance change and its ledger position."""

    position: int
    change: Change

    @property
    def height(self) -> int:
        """The height of the block that contains the change."""
        return self.position >> INDEX_BITS


def current_limits(look: ReadSnapshot, viewer: Viewer | None = None) -> tuple[Limit, ...]:
    """Return the AML limits that apply to the next block. Limits are public, so any viewer may see
    them.
    """
    del viewer
    return limits_by_height(look)(look.as_of.height + 1)


def limits_by_height(look: ReadSnapshot) -> Callable[[int], tuple[Limit, ...]]:
    """Return a function that maps a block height to the AML limits in force in that block.

    The changes are read only once.
    """
    changes = rule_changes(look)

    def limits_at(height: int) -> tuple[Limit, ...]:
        before = tuple(each for each in changes if each.height < height)
        return in_force(_limits_after_changes(look.genesis.rules, before), height)

    return limits_at


def limits_of_any_format(look: ReadSnapshot) -> tuple[Limit, ...]:
    """Return the AML limits that apply to the next block, even if an earlier release wrote the
    tables.

    Unlike `current_limits`, this reads all governance changes, including tier changes.
    """
    changes = look.tables.changes.c
    rows = look.connection.execute(
        select(changes.position, changes.body)
        .where(changes.position <= last_position(look))
        .order_by(changes.position)
    )
    settled = tuple(SettledChange(row.position, decode_change(row.body)) for row in rows)
    return in_force(_limits_after_changes(look.genesis.rules, settled), look.as_of.height + 1)


def asset_codes(look: ReadSnapshot, viewer: Viewer | None = None) -> tuple[str, ...]:
    """Return the codes of all assets, including those added after genesis."""
    del viewer
    added = (
        asset.code
        for settled in rule_changes(look)
        if settled.height <= look.as_of.height
        for asset in settled.change.assets
    )
    return tuple(sorted({*(asset.code for asset in look.genesis.assets), *added}))


def protocol_level(look: ReadSnapshot, viewer: Viewer | None = None) -> int:
    """Return the protocol level to which the network was last upgraded."""
    del viewer
    return look.connection.scalar(select(func.max(look.tables.controls.upgrades.c.level))) or 1


def rule_changes(look: ReadSnapshot) -> tuple[SettledChange, ...]:
    """Return the governance changes in ledger order, omitting those that only move accounts between
    limit tiers.

    Includes changes after the snapshot's height.
    """
    changes = look.tables.changes.c
    few = changes.only_tiers == literal_column("0")  # must match the index predicate exactly
    rows = look.connection.execute(
        select(changes.position, changes.body).where(few).order_by(changes.position)
    )
    return tuple(SettledChange(row.position, decode_change(row.body)) for row in rows)


@lru_cache(maxsize=1_024)
def decode_change(body: bytes) -> Change:
    """Decode a governance change from its signed bytes, without any limit rows that it sets."""
    change = decode_canonical(body)
    if isinstance(change, ChangePolicy):
        return Change(**{name: getattr(change, name) for name in Change.__struct_fields__})
    return (
        change
        if isinstance(change, Change)
        else broken("the changes table contains a transaction that is not a governance change")
    )


@lru_cache(maxsize=_REMEMBERED)
def _limits_after_changes(
    rules: tuple[RuleEntry, ...], changes: tuple[SettledChange, ...]
) -> tuple[Limit, ...]:
    limits = genesis_limits(rules)
    for settled in changes:
        if settled.change.limits:
            limits = limits_after(limits, settled.change, settled.height)
    return limits


def genesis_limits(rules: Iterable[RuleEntry]) -> tuple[Limit, ...]:
    """Return the initial limits defined in the genesis document."""
    return tuple(
        Limit(rule.rule, rule.version, 0, rule.asset, rule.tier, rule.limit_minor) for rule in rules
    )


def last_position(look: ReadSnapshot) -> int:
    """Return the last ledger position that the snapshot includes."""
    return last_position_in(look.as_of.height)
