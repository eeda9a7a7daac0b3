"""Audit log of governance changes: who changed which limit, tier, role or asset, and when.

Each change includes the previous value. Previous tiers are stored in the `tiers` table. All other
previous values are derived by replaying the earlier changes, which are few.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sqlalchemy import literal_column, select

from tallystick.network.proofs.governance_records import COMPLIANCE, GOVERNOR, latest
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.money import decimals_of
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NO_ACCOUNT, Change, NewLimit
from tallystick.services.books.cursor import INDEX_BITS, Place, place_at
from tallystick.services.books.queries.active_limits import (
    decode_change,
    genesis_limits,
    last_position,
    rule_changes,
)
from tallystick.services.books.queries.name_lookup import (
    bank_name,
    parties_by_account,
    require_readable_account,
)
from tallystick.services.books.queries.periods import height_in
from tallystick.services.books.queries.row_mapping import AnyRow
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import (
    Asset,
    ChangeKind,
    Decision,
    Page,
    Party,
    SignedChange,
)
from tallystick.services.books.visibility import Viewer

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
    """Match only the creation of this asset and changes to its limits."""
    account: bytes | None = None
    """Match only tier changes of this account."""
    before: Place | None = None
    limit: int = 50


def governance_changes_page(
    look: ReadSnapshot, viewer: Viewer, wanted: ChangeQuery
) -> Page[SignedChange]:
    """Return one page of governance changes.

    Limits, roles and assets are public. A tier change is visible only to viewers who may read the
    account.
    """
    if not 1 <= wanted.limit <= CHANGES_MAX:
        raise Refused(RejectReason.BAD_REQUEST, f"limit must be between 1 and {CHANGES_MAX}.")
    if wanted.account is not None:
        require_readable_account(look, viewer, wanted.account)
    reading = _ChangeReader(look, viewer, wanted)
    found: list[SignedChange] = []
    end = (
        last_position(look)
        if wanted.before is None
        else min(last_position(look), wanted.before.position - 1)
    )
    while rows := _rows(look, wanted, end):
        for signed in reading.of(rows):
            if len(found) == wanted.limit:
                return Page(tuple(found), look.as_of, found[-1].place)
            found.append(signed)
        end = rows[-1].position - 1
    return Page(tuple(found), look.as_of, None)


def current_roles(look: ReadSnapshot, viewer: Viewer | None = None) -> dict[str, tuple[Party, int]]:
    """Return the current holder of each role and the block from which they have held it.

    The initial governor comes from the genesis document. The governor also sets limits until the
    compliance role is assigned.
    """
    del viewer
    reading = _History.of(look)
    held = {GOVERNOR: (reading.root(look.genesis.governor).account, 0)}
    for settled in rule_changes(look):
        if settled.height <= look.as_of.height:
            for role in settled.change.roles:
                held[role.role] = role.holder, settled.height + 1
    held = {role: each for role, each in held.items() if each[0] != NO_ACCOUNT}
    held.setdefault(COMPLIANCE, held[GOVERNOR])
    people = parties_by_account(look, {account for account, _ in held.values()})
    return {role: (people[account], since) for role, (account, since) in sorted(held.items())}


def _rows(look: ReadSnapshot, wanted: ChangeQuery, end: int) -> Sequence[AnyRow]:
    """Return the next batch of change rows at or before position `end`, newest first."""
    changes, blocks, tiers = look.tables.changes, look.tables.blocks, look.tables.tiers.c
    time = blocks.c.height == height_in(changes.c.position)
    asked = select(changes.c.position, changes.c.body, blocks.c.time_ms).join_from(
        changes, blocks, time
    )
    if wanted.account is not None:
        accounts = look.tables.accounts.c
        number = select(accounts.number).where(accounts.account == wanted.account).scalar_subquery()
        its = select(tiers.position).where(tiers.account == number, tiers.position <= end)
        asked = asked.where(changes.c.position.in_(its))
    elif wanted.asset is not None or wanted.kind not in (None, ChangeKind.TIER):
        asked = asked.where(changes.c.only_tiers == literal_column("0"))
    newest = asked.where(changes.c.position <= end).order_by(changes.c.position.desc())
    return look.connection.execute(newest.limit(CHANGES_MAX)).all()


@dataclass(slots=True)
class _ChangeReader:
    """Converts rows of signed governance changes into audit entries with old and new values."""

    look: ReadSnapshot
    viewer: Viewer
    wanted: ChangeQuery
    history: "_History" = field(init=False)

    def __post_init__(self) -> None:
        self.history = _History.of(self.look)

    def of(self, rows: Sequence[AnyRow]) -> Iterator[SignedChange]:
        """Yield the changes that match the query, omitting details that the viewer may not see."""
        changes = [decode_change(row.body) for row in rows]
        people = self._people(changes)
        holders = (tier.holder for change in changes for tier in change.tiers)
        tiers = _tiers_before(self.look, [row.position for row in rows], holders)
        for row, change in zip(rows, changes, strict=True):
            all_ = list(self._decisions(row.position, change, people, tiers))
            shown = tuple(each for each in all_ if self._is_wanted(each))
            nothing = self.wanted == ChangeQuery(before=self.wanted.before, limit=self.wanted.limit)
            if shown or (nothing and not all_):
                yield SignedChange(
                    place=place_at(row.position),
                    time_ms=row.time_ms,
                    account=people[change.account],
                    keys=tuple(witness.key for witness in change.witnesses),
                    id=change.id,
                    decisions=shown,
                )

    def _people(self, changes: Iterable[Change]) -> Mapping[bytes, Party]:
        """Look up every account that these changes mention, and all previous role holders."""
        named = set(self.history.roles.values())
        for change in changes:
            named.add(change.account)
            named.update(tier.holder for tier in change.tiers)
            named.update(role.holder for role in change.roles)
        return parties_by_account(self.look, named)

    def _is_wanted(self, each: Decision) -> bool:
        wanted, account = self.wanted, each.account
        if account is not None and not self.viewer.owns(account.account, account.participant):
            return False
        if wanted.account is not None and (account is None or account.account != wanted.account):
            return False
        if wanted.asset is not None and (each.asset is None or each.asset.code != wanted.asset):
            return False
        return wanted.kind in (None, each.kind)

    def _decisions(
        self,
        position: int,
        change: Change,
        people: Mapping[bytes, Party],
        tiers: Mapping[tuple[int, bytes], int],
    ) -> Iterator[Decision]:
        next_ = (position >> INDEX_BITS) + 1
        for limit in change.limits:
            yield Decision(
                ChangeKind.LIMIT,
                max(limit.from_height, next_),
                asset=self.history.asset(limit.asset),
                rule=limit.rule,
                tier=limit.tier,
                before=self.history.limits.get((position, _key(limit))),
                after=limit.limit_minor,
            )
        for tier in change.tiers:
            yield Decision(
                ChangeKind.TIER,
                next_,
                account=people[tier.holder],
                before=tiers.get((position, tier.holder)),
                after=tier.tier,
            )
        for asset in change.assets:
            yield Decision(
                ChangeKind.ASSET,
                next_,
                asset=self.history.asset(asset.code),
                after=asset.supply_cap_minor,
                holder=self.history.root(asset.issuer),
            )
        for role in change.roles:
            before = self.history.roles.get((position, role.role))
            yield Decision(
                ChangeKind.ROLE,
                next_,
                role=role.role,
                holder_before=None
                if before is None or before == NO_ACCOUNT
                else people.get(before),
                holder=None if role.holder == NO_ACCOUNT else people[role.holder],
                after_ms=role.after_ms,
            )


def _tiers_before(
    look: ReadSnapshot, positions: Sequence[int], holders: Iterable[bytes]
) -> dict[tuple[int, bytes], int]:
    """Return each account's tier before each change, keyed by (position, account)."""
    tiers, accounts = look.tables.tiers, look.tables.accounts
    rows = look.connection.execute(
        select(tiers.c.position, accounts.c.account, tiers.c.before)
        .join_from(accounts, tiers, tiers.c.account == accounts.c.number)
        .where(accounts.c.account.in_(set(holders)), tiers.c.position.in_(positions))
    )
    return {(row.position, row.account): row.before for row in rows}


@dataclass(slots=True)
class _History:
    """The previous value of each limit and role at every change to it."""

    look: ReadSnapshot
    chain: int
    limits: dict[tuple[int, _LimitKey], int] = field(default_factory=dict)
    roles: dict[tuple[int, str], bytes] = field(default_factory=dict)

    @classmethod
    def of(cls, look: ReadSnapshot) -> "_History":
        genesis = look.genesis
        made = cls(look, chain_of(genesis_hash(genesis)))
        limits = {
            key: each.limit_minor for key, each in latest(genesis_limits(genesis.rules)).items()
        }
        roles = dict.fromkeys((GOVERNOR, COMPLIANCE), made.root(genesis.governor).account)
        for position, change in rule_changes(look):
            for limit in change.limits:
                if _key(limit) in limits:
                    made.limits[position, _key(limit)] = limits[_key(limit)]
                limits[_key(limit)] = limit.limit_minor
            for role in change.roles:
                if role.role in roles:
                    made.roles[position, role.role] = roles[role.role]
                roles[role.role] = role.holder
        return made

    def asset(self, code: str) -> Asset:
        exponents = {each.code: each.exponent for each in self.look.genesis.assets}
        return Asset(code, exponents.get(code, decimals_of(code)))

    def root(self, bank: int) -> Party:
        """Return a bank's root account."""
        account = account_id(self.chain, ParticipantId(bank), 0)
        return Party(account, bank, bank_name(self.look, bank))


def _key(limit: NewLimit) -> _LimitKey:
    return limit.rule, limit.asset, limit.tier
