"""Audit log of governance changes: who changed which limit, tier, role, asset or bank, and when.

Each change includes the previous value. Previous tiers are stored in the `tiers` table. All other
previous values are derived by replaying the earlier changes, which are few.
"""

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

from sqlalchemy import literal_column, select

from tallystick.network.proofs.governance_records import COMPLIANCE, GOVERNOR, latest_limits
from tallystick.network.wire.money import asset_decimals
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, NewLimit
from tallystick.services.database.cursor import INDEX_BITS, LedgerPosition, decode_position
from tallystick.services.database.queries.active_limits import (
    build_genesis_limits,
    decode_change,
    load_rule_changes,
)
from tallystick.services.database.queries.bank_accounts import derive_root_account
from tallystick.services.database.queries.bank_decisions import iter_bank_changes
from tallystick.services.database.queries.filters import check_page_size
from tallystick.services.database.queries.name_lookup import (
    bank_name,
    load_parties_by_account,
    require_readable_account,
)
from tallystick.services.database.queries.periods import height_expression
from tallystick.services.database.queries.row_mapping import AnyRow
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import (
    Asset,
    ChangeKind,
    Decision,
    Page,
    Party,
    SignedChange,
)
from tallystick.services.database.visibility import Viewer

CHANGES_MAX: Final = 100
"""Maximum number of signed changes per page."""

_LimitKey = tuple[int, str, int]


@dataclass(frozen=True, slots=True)
class ChangeQuery:
    """Filters and paging for governance changes, newest first. A filter that is None matches
    all.
    """

    kind: ChangeKind | None = None
    asset: str | None = None
    """Match only the creation of this asset and changes to its limits and terms."""
    account: bytes | None = None
    """Match only tier changes of this account."""
    before: LedgerPosition | None = None
    limit: int = 50


def list_governance_changes(
    snapshot: ReadSnapshot, viewer: Viewer, query: ChangeQuery
) -> Page[SignedChange]:
    """Return one page of governance changes.

    Limits, roles, assets and banks are public. A tier change is visible only to viewers who may
    read the account.
    """
    check_page_size(query.limit, CHANGES_MAX)
    if query.account is not None:
        require_readable_account(snapshot, viewer, query.account)
    reader = _ChangeReader(snapshot, viewer, query)
    end_position = snapshot.last_position
    if query.before is not None:
        end_position = min(end_position, query.before.position - 1)
    merged_changes = heapq.merge(
        reader.iter_rule_changes(end_position),
        reader.iter_bank_changes(end_position),
        key=lambda change: change.place,
        reverse=True,
    )
    changes = tuple(islice(merged_changes, query.limit))
    has_more = next(merged_changes, None) is not None
    return Page(changes, snapshot.as_of, changes[-1].place if has_more else None)


def get_current_roles(snapshot: ReadSnapshot) -> dict[str, tuple[Party, int]]:
    """Return the current holder of each role and the block from which they have held it.

    The initial governor comes from the genesis document. The governor also sets limits until the
    compliance role is assigned.
    """
    holders = {GOVERNOR: (derive_root_account(snapshot.genesis, snapshot.genesis.governor), 0)}
    for settled_change in load_rule_changes(snapshot):
        if settled_change.height <= snapshot.as_of.height:
            for role in settled_change.change.roles:
                holders[role.role] = role.holder, settled_change.height + 1
    holders = {
        role: (account, height)
        for role, (account, height) in holders.items()
        if account != NO_ACCOUNT
    }
    holders.setdefault(COMPLIANCE, holders[GOVERNOR])
    parties = load_parties_by_account(snapshot, {account for account, _ in holders.values()})
    return {
        role: (parties[account], since_height)
        for role, (account, since_height) in sorted(holders.items())
    }


def _fetch_change_rows(snapshot: ReadSnapshot, query: ChangeQuery, end: int) -> Sequence[AnyRow]:
    """Return the next batch of change rows at or before position `end`, newest first."""
    changes = snapshot.tables.changes
    blocks = snapshot.tables.blocks
    tiers = snapshot.tables.tiers.c
    join_condition = blocks.c.height == height_expression(changes.c.position)
    statement = select(changes.c.position, changes.c.body, blocks.c.time_ms).join_from(
        changes, blocks, join_condition
    )
    if query.account is not None:
        accounts = snapshot.tables.accounts.c
        number = select(accounts.number).where(accounts.account == query.account).scalar_subquery()
        tier_positions = select(tiers.position).where(
            tiers.account == number, tiers.position <= end
        )
        statement = statement.where(changes.c.position.in_(tier_positions))
    elif query.asset is not None or query.kind not in (None, ChangeKind.TIER):
        statement = statement.where(changes.c.only_tiers == literal_column("0"))
    newest_first = statement.where(changes.c.position <= end).order_by(changes.c.position.desc())
    return snapshot.connection.execute(newest_first.limit(CHANGES_MAX)).all()


@dataclass(slots=True)
class _ChangeReader:
    """Converts rows of signed governance changes into audit entries with old and new values."""

    snapshot: ReadSnapshot
    viewer: Viewer
    query: ChangeQuery
    history: "_ChangeHistory" = field(init=False)

    def __post_init__(self) -> None:
        self.history = _ChangeHistory.from_snapshot(self.snapshot)

    def iter_rule_changes(self, end: int) -> Iterator[SignedChange]:
        """Yield the matching changes of limits, tiers, new assets and roles, newest first."""
        while rows := _fetch_change_rows(self.snapshot, self.query, end):
            yield from self.iter_matching_changes(rows)
            end = rows[-1].position - 1

    def iter_bank_changes(self, end: int) -> Iterator[SignedChange]:
        """Yield the matching changes of banks and of assets' terms, newest first."""
        for change in iter_bank_changes(self.snapshot, end):
            if decisions := tuple(filter(self._matches_query, change.decisions)):
                yield replace(change, decisions=decisions)

    def iter_matching_changes(self, rows: Sequence[AnyRow]) -> Iterator[SignedChange]:
        """Yield the changes that match the query, omitting details that the viewer may not see."""
        changes = [decode_change(row.body) for row in rows]
        parties = self._load_parties(changes)
        holders = (tier.holder for change in changes for tier in change.tiers)
        previous_tiers = _load_previous_tiers(
            self.snapshot, [row.position for row in rows], holders
        )
        for row, change in zip(rows, changes, strict=True):
            decisions = list(self._iter_decisions(row.position, change, parties, previous_tiers))
            visible_decisions = tuple(filter(self._matches_query, decisions))
            is_unfiltered = self.query == ChangeQuery(
                before=self.query.before, limit=self.query.limit
            )
            if visible_decisions or (is_unfiltered and not decisions):
                yield SignedChange(
                    place=decode_position(row.position),
                    time_ms=row.time_ms,
                    account=parties[change.account],
                    keys=tuple(witness.key for witness in change.witnesses),
                    id=change.id,
                    decisions=visible_decisions,
                )

    def _load_parties(self, changes: Iterable[Change]) -> Mapping[bytes, Party]:
        """Look up every account that these changes mention, and all previous role holders."""
        account_ids = set(self.history.roles.values())
        for change in changes:
            account_ids.add(change.account)
            account_ids.update(tier.holder for tier in change.tiers)
            account_ids.update(role.holder for role in change.roles)
        return load_parties_by_account(self.snapshot, account_ids)

    def _matches_query(self, decision: Decision) -> bool:
        query, account = self.query, decision.account
        if account is not None and not self.viewer.owns(account.account, account.participant):
            return False
        if query.account is not None and (account is None or account.account != query.account):
            return False
        if query.asset is not None and (
            decision.asset is None or decision.asset.code != query.asset
        ):
            return False
        return query.kind in (None, decision.kind)

    def _iter_decisions(
        self,
        position: int,
        change: Change,
        parties: Mapping[bytes, Party],
        previous_tiers: Mapping[tuple[int, bytes], int],
    ) -> Iterator[Decision]:
        """Yield each limit, tier, asset and role that a change sets, with any previous value."""
        next_height = (position >> INDEX_BITS) + 1
        for limit in change.limits:
            yield Decision(
                ChangeKind.LIMIT,
                max(limit.from_height, next_height),
                asset=self.history.get_asset(limit.asset),
                rule=limit.rule,
                tier=limit.tier,
                before=self.history.limits.get((position, _limit_key(limit))),
                after=limit.limit_minor,
            )
        for tier in change.tiers:
            yield Decision(
                ChangeKind.TIER,
                next_height,
                account=parties[tier.holder],
                before=previous_tiers.get((position, tier.holder)),
                after=tier.tier,
            )
        for asset in change.assets:
            yield Decision(
                ChangeKind.ASSET,
                next_height,
                asset=self.history.get_asset(asset.code),
                after=asset.supply_cap_minor,
                holder=self.history.root_account(asset.issuer),
            )
        for role in change.roles:
            previous_holder = self.history.roles.get((position, role.role), NO_ACCOUNT)
            holder_before = None if previous_holder == NO_ACCOUNT else parties.get(previous_holder)
            yield Decision(
                ChangeKind.ROLE,
                next_height,
                role=role.role,
                holder_before=holder_before,
                holder=None if role.holder == NO_ACCOUNT else parties[role.holder],
                after_ms=role.after_ms,
            )


def _load_previous_tiers(
    snapshot: ReadSnapshot, positions: Sequence[int], holders: Iterable[bytes]
) -> dict[tuple[int, bytes], int]:
    """Return each account's tier before each change, keyed by (position, account)."""
    tiers, accounts = snapshot.tables.tiers, snapshot.tables.accounts
    rows = snapshot.connection.execute(
        select(tiers.c.position, accounts.c.account, tiers.c.before)
        .join_from(accounts, tiers, tiers.c.account == accounts.c.number)
        .where(accounts.c.account.in_(set(holders)), tiers.c.position.in_(positions))
    )
    return {(row.position, row.account): row.before for row in rows}


@dataclass(slots=True)
class _ChangeHistory:
    """The previous value of each limit and role at every change to it."""

    snapshot: ReadSnapshot
    limits: dict[tuple[int, _LimitKey], int] = field(default_factory=dict)
    roles: dict[tuple[int, str], bytes] = field(default_factory=dict)

    @classmethod
    def from_snapshot(cls, snapshot: ReadSnapshot) -> "_ChangeHistory":
        """Replay the rule changes, recording the limit or role holder that each one replaced."""
        genesis = snapshot.genesis
        history = cls(snapshot)
        limits = {
            key: genesis_limit.limit_minor
            for key, genesis_limit in latest_limits(build_genesis_limits(genesis.rules)).items()
        }
        roles = dict.fromkeys(
            (GOVERNOR, COMPLIANCE), history.root_account(genesis.governor).account
        )
        for position, change, base_limits in load_rule_changes(snapshot):
            limits |= {
                key: new.limit_minor for key, new in latest_limits(base_limits or ()).items()
            }
            for limit in change.limits:
                key = _limit_key(limit)
                if key in limits:
                    history.limits[position, key] = limits[key]
                limits[key] = limit.limit_minor
            for role in change.roles:
                if role.role in roles:
                    history.roles[position, role.role] = roles[role.role]
                roles[role.role] = role.holder
        return history

    def get_asset(self, code: str) -> Asset:
        exponents = {entry.code: entry.exponent for entry in self.snapshot.genesis.assets}
        return Asset(code, exponents.get(code, asset_decimals(code)))

    def root_account(self, bank: int) -> Party:
        account = derive_root_account(self.snapshot.genesis, bank)
        return Party(account, bank, bank_name(self.snapshot, bank))


def _limit_key(limit: NewLimit) -> _LimitKey:
    return limit.rule, limit.asset, limit.tier
