"""Which AML limits, roles and assets hold: those of genesis with every change that has settled since, as of the block that is looked at.

The changes are few, and their signed bytes stand in a table of their own. Not here: how much of a limit an account has used (`account_lookup`),
who changed what (`governance_changes`).
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from sqlalchemy import literal_column, select

from tallystick.network.proofs.governance_records import Limit, in_force, limits_after
from tallystick.network.wire.errors import broken
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.transactions import Change
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.services.books.cursor import INDEX_BITS, last_of
from tallystick.services.books.read_snapshot import Look
from tallystick.services.books.visibility import Viewer

_REMEMBERED: Final = 16


class Settled(NamedTuple):
    """A change that settled, and its position."""

    position: int
    change: Change

    @property
    def height(self) -> int:
        """Of its block."""
        return self.position >> INDEX_BITS


def limits_now(look: Look, viewer: Viewer | None = None) -> tuple[Limit, ...]:
    """Return the limits that count for the next block. Everybody may know them: they are public on the ledger."""
    del viewer
    return limits_by_height(look)(look.as_of.height + 1)


def limits_by_height(look: Look) -> Callable[[int], tuple[Limit, ...]]:
    """Return a function that tells the limits that count in the block of a height. The changes are read once."""
    changes = rule_changes(look)

    def limits_at(height: int) -> tuple[Limit, ...]:
        before = tuple(each for each in changes if each.height < height)
        return in_force(_decided(look.genesis.rules, before), height)

    return limits_at


def limits_of_any_format(look: Look) -> tuple[Limit, ...]:
    """As `limits_now`, also in tables of earlier releases. It reads all changes, those of tiers as well."""
    changes = look.tables.changes.c
    rows = look.connection.execute(
        select(changes.position, changes.body)
        .where(changes.position <= end_of(look))
        .order_by(changes.position)
    )
    settled = tuple(Settled(row.position, change_in(row.body)) for row in rows)
    return in_force(_decided(look.genesis.rules, settled), look.as_of.height + 1)


def asset_codes(look: Look, viewer: Viewer | None = None) -> tuple[str, ...]:
    """Return the codes of all assets, those that were added since genesis as well."""
    del viewer
    added = (
        asset.code
        for settled in rule_changes(look)
        if settled.height <= look.as_of.height
        for asset in settled.change.assets
    )
    return tuple(sorted({*(asset.code for asset in look.genesis.assets), *added}))


def rule_changes(look: Look) -> tuple[Settled, ...]:
    """Return every change but those of tiers alone, in ledger order, also those after the block that is looked at."""
    changes = look.tables.changes.c
    few = changes.only_tiers == literal_column("0")  # spelled as in the index
    rows = look.connection.execute(
        select(changes.position, changes.body).where(few).order_by(changes.position)
    )
    return tuple(Settled(row.position, change_in(row.body)) for row in rows)


@lru_cache(maxsize=1_024)
def change_in(body: bytes) -> Change:
    """Return the change whose signed bytes these are."""
    change = decode_canonical(body)
    return (
        change
        if isinstance(change, Change)
        else broken("the books' table of changes holds another kind of transaction")
    )


@lru_cache(maxsize=_REMEMBERED)
def _decided(rules: tuple[RuleEntry, ...], changes: tuple[Settled, ...]) -> tuple[Limit, ...]:
    limits = founded(rules)
    for settled in changes:
        if settled.change.limits:
            limits = limits_after(limits, settled.change, settled.height)
    return limits


def founded(rules: Iterable[RuleEntry]) -> tuple[Limit, ...]:
    """Return the limits of the genesis document."""
    return tuple(
        Limit(rule.rule, rule.version, 0, rule.asset, rule.tier, rule.limit_minor) for rule in rules
    )


def end_of(look: Look) -> int:
    """Return the last position that is looked at."""
    return last_of(look.as_of.height)
