"""Derives the AML limits and assets in force at the snapshot's height.

They are the genesis values with every settled governance change applied. Changes are few, and their
signed bytes are stored in a separate table. Limit usage and the audit log of changes are in other
modules.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, NamedTuple

from sqlalchemy import Select, Table, func, literal_column, select

from tallystick.common.errors import fail_invariant
from tallystick.network.proofs.base_state import ROLE_PREFIX, BaseState
from tallystick.network.proofs.governance_records import (
    ROLE,
    RULES_KEY,
    Limit,
    apply_limit_changes,
    decode_limits,
    limits_in_force,
)
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, ChangePolicy, NewRole
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.database.cursor import INDEX_BITS, last_block_position
from tallystick.services.database.queries.gaps import load_governance_bases
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.tables.gaps import Gap
from tallystick.services.database.visibility import Viewer

_LIMITS_CACHE_SIZE: Final = 16


class SettledChange(NamedTuple):
    """A settled governance change and its ledger position."""

    position: int
    change: Change
    base_limits: tuple[Limit, ...] | None = None
    """All limits after a gap. Such a change is unsigned, and stands for the missing ones."""

    @property
    def height(self) -> int:
        """The height of the block that contains the change."""
        return self.position >> INDEX_BITS


def get_current_limits(snapshot: ReadSnapshot) -> tuple[Limit, ...]:
    """Return the AML limits that apply to the next block. They are public."""
    return make_limits_lookup(snapshot)(snapshot.as_of.height + 1)


def make_limits_lookup(snapshot: ReadSnapshot) -> Callable[[int], tuple[Limit, ...]]:
    """Return a function that maps a block height to the AML limits in force in that block.

    The changes are read only once.
    """
    changes = load_rule_changes(snapshot)

    def get_limits_at(height: int) -> tuple[Limit, ...]:
        earlier_changes = tuple(change for change in changes if change.height < height)
        return limits_in_force(
            _apply_limit_changes(snapshot.genesis.rules, earlier_changes), height
        )

    return get_limits_at


def get_limits_on_any_schema(snapshot: ReadSnapshot) -> tuple[Limit, ...]:
    """Return the AML limits that apply to the next block, even if an earlier release wrote the
    tables.

    Unlike `get_current_limits`, this reads all governance changes, including tier changes.
    """
    if snapshot.gaps:
        return get_current_limits(snapshot)
    changes = snapshot.tables.changes.c
    rows = snapshot.connection.execute(
        select(changes.position, changes.body)
        .where(changes.position <= snapshot.last_position)
        .order_by(changes.position)
    )
    settled_changes = tuple(SettledChange(row.position, decode_change(row.body)) for row in rows)
    return limits_in_force(
        _apply_limit_changes(snapshot.genesis.rules, settled_changes), snapshot.as_of.height + 1
    )


def list_asset_codes(snapshot: ReadSnapshot, viewer: Viewer | None = None) -> tuple[str, ...]:
    """Return the codes of all assets, including those added after genesis."""
    del viewer
    added_codes = (
        asset.code
        for settled_change in load_rule_changes(snapshot)
        if settled_change.height <= snapshot.as_of.height
        for asset in settled_change.change.assets
    )
    return tuple(sorted({*(asset.code for asset in snapshot.genesis.assets), *added_codes}))


def get_protocol_level(snapshot: ReadSnapshot) -> int:
    """Return the protocol level to which the network was last upgraded."""
    return (
        snapshot.connection.scalar(select(func.max(snapshot.tables.controls.upgrades.c.level))) or 1
    )


def load_rule_changes(snapshot: ReadSnapshot) -> tuple[SettledChange, ...]:
    """Return the governance changes in ledger order, omitting those that only move accounts between
    limit tiers.

    Includes changes after the snapshot's height.
    """
    rows = snapshot.connection.execute(_select_rule_changes(snapshot.tables.changes))
    signed = [SettledChange(row.position, decode_change(row.body)) for row in rows]
    bases = load_governance_bases(snapshot) if snapshot.gaps else ()
    implied = [change for gap, base in bases for change in _iter_gap_changes(snapshot, gap, base)]
    return tuple(sorted(signed + implied, key=lambda change: change.position))


@lru_cache(maxsize=2)
def _select_rule_changes(changes: Table) -> Select[*tuple[Any, ...]]:
    is_rule_change = changes.c.only_tiers == literal_column("0")  # exactly the index predicate
    return select(*changes.c["position", "body"]).where(is_rule_change).order_by(changes.c.position)


def _iter_gap_changes(snapshot: ReadSnapshot, gap: Gap, base: BaseState) -> Iterator[SettledChange]:
    """Yield changes with the same effect on roles, assets and limits as those in a gap."""
    envelope = 0, 0, NO_ACCOUNT, PaymentId(ZERO), 0, ZERO
    for key, value in base.records.items():
        if key.startswith(ROLE_PREFIX) and (role := ROLE.decode_trusted(value)).height >= gap.first:
            name = key.removeprefix(ROLE_PREFIX).decode()
            change = Change(
                *envelope, (), (), (), (NewRole(name, role.holder, role.after_ms, ZERO),)
            )
            yield SettledChange(last_block_position(role.height), change)
    founding_codes = {asset.code for asset in snapshot.genesis.assets}
    assets = tuple(asset for asset in base.assets if asset.code not in founding_codes)
    limits = decode_limits(base.records.get(RULES_KEY))
    yield SettledChange(
        last_block_position(gap.last), Change(*envelope, (), (), assets, ()), limits
    )


@lru_cache(maxsize=1_024)
def decode_change(body: bytes) -> Change:
    """Decode a governance change from its signed bytes, without any limit rows that it sets."""
    change = decode_canonical(body)
    if isinstance(change, ChangePolicy):
        return Change(**{name: getattr(change, name) for name in Change.__struct_fields__})
    if not isinstance(change, Change):
        fail_invariant("the changes table contains a transaction that is not a governance change")
    return change


@lru_cache(maxsize=_LIMITS_CACHE_SIZE)
def _apply_limit_changes(
    rules: tuple[RuleEntry, ...], changes: tuple[SettledChange, ...]
) -> tuple[Limit, ...]:
    limits = build_genesis_limits(rules)
    for settled_change in changes:
        if settled_change.base_limits is not None:
            limits = settled_change.base_limits
        elif settled_change.change.limits:
            limits = apply_limit_changes(limits, settled_change.change, settled_change.height)
    return limits


def build_genesis_limits(rules: Iterable[RuleEntry]) -> tuple[Limit, ...]:
    """Return the initial limits defined in the genesis document."""
    return tuple(
        Limit(rule.rule, rule.version, 0, rule.asset, rule.tier, rule.limit_minor) for rule in rules
    )
