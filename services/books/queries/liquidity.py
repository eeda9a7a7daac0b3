"""A bank's liquidity position, the funds that would release its queue, and network-wide gridlock.

Netting is predicted with the ledger's own `choose`. The prediction assumes that every payee accepts
its payments. A bank learns only one total about the other queues: the funds that netting would save
it. The supervisor sees every bank's shortfall.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from functools import lru_cache
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

from tallystick.contracts.queues.netting import STEPS_PER_PAYMENT, Obligation, choose
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id, chain_of, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.queries.business_dates import (
    BusinessPeriod,
    business_period,
    current_date,
)
from tallystick.services.books.queries.limit_rows import bank_roles
from tallystick.services.books.queries.name_lookup import account_number, parties_by_account
from tallystick.services.books.queries.queues import (
    Funds,
    funds_of,
    known_asset,
    queue_rows,
    queued_assets,
    readable_bank,
)
from tallystick.services.books.queries.statements import period_curve, statement
from tallystick.services.books.queries.turnover import Turnover, turnover
from tallystick.services.books.read_snapshot import ReadSnapshot
from tallystick.services.books.view_models import Asset, Party, Point, Totals
from tallystick.services.books.visibility import Viewer

SEARCH_STEPS: Final = 50_000
"""The steps, of about a microsecond, that one prediction may use beyond the minimum."""


class Need(NamedTuple):
    """The additional funds with which some queued payments would settle."""

    gross_minor: int
    """If they were paid one by one, with nothing coming in."""
    netted_minor: int | None
    """If they were netted against the other queues as those are now. None in a shard, which does
    not know all queues.
    """


@dataclass(frozen=True, slots=True)
class QueueNeeds:
    """One account's queued payments, and the funds that would release those that are due."""

    funds: Funds
    due: int
    due_minor: int
    timed: int
    """The number of payments whose earliest time has not come."""
    timed_minor: int
    next: Need
    all: Need


@dataclass(frozen=True, slots=True)
class AccountLiquidity:
    """A settlement account's position on one business date."""

    account: Party
    totals: Totals
    turnover: Turnover
    curve: tuple[Point, ...]
    needs: QueueNeeds | None
    """None for a date other than the current one."""


@dataclass(frozen=True, slots=True)
class BankLiquidity:
    """The positions of a bank's settlement accounts in one asset. The root account is first."""

    bank: int
    asset: Asset
    date: date
    period: BusinessPeriod
    accounts: tuple[AccountLiquidity, ...]


@dataclass(frozen=True, slots=True)
class Shortfall:
    """One account's part in a gridlock. The figures are those after netting has run."""

    account: Party
    funds_minor: int
    payments: int
    outgoing_minor: int
    incoming_minor: int
    oldest_ms: int
    is_stopped: bool
    """Whether a restriction stops its payments. Its payees then cannot count on them."""

    @property
    def short_minor(self) -> int:
        """What it lacks even if it receives everything that is queued for it."""
        return max(0, self.outgoing_minor - self.incoming_minor - self.funds_minor)


@dataclass(frozen=True, slots=True)
class Gridlock:
    """The due payments in one asset that netting cannot settle."""

    asset: Asset
    settling: int
    """The number of queued payments that netting can settle with the present funds."""
    settling_minor: int
    accounts: tuple[Shortfall, ...]
    """Largest shortfall first. Covering every shortfall releases all unrestricted payments."""

    @property
    def payments(self) -> int:
        return sum(each.payments for each in self.accounts)

    @property
    def amount_minor(self) -> int:
        return sum(each.outgoing_minor for each in self.accounts)

    @property
    def short_minor(self) -> int:
        return sum(each.short_minor for each in self.accounts)


def bank_liquidity(
    look: ReadSnapshot,
    viewer: Viewer,
    asset: str,
    zone: ZoneInfo,
    bank: int | None = None,
    day: date | None = None,
) -> BankLiquidity:
    """Return a bank's positions on a business date, by default the current one.

    Raises:
        Refused: As `readable_bank` does; BAD_REQUEST for an unknown asset or a future date.
    """
    bank, known = readable_bank(look, viewer, bank), known_asset(look, asset)
    today = current_date(look, asset, zone)
    if (day := day or today) > today:
        raise Refused(
            RejectReason.BAD_REQUEST, f"{day} is after the current business date, {today}."
        )
    period = business_period(look, asset, day, zone)
    own = queue_rows(look, asset, bank) if day == today else ()
    rows = queue_rows(look, asset) if own and look.shard is None else own
    names = [account_id(chain_of(genesis_hash(look.genesis)), ParticipantId(bank), 0)]
    holder = bank_roles(look, viewer, bank).get(SETTLEMENT_ACCOUNT)
    others = [*([] if holder is None else [holder.account]), *(row.payer for row in own)]
    accounts = list(dict.fromkeys([*names, *others]))
    funds = funds_of(look, asset, {*accounts, *(row.payer for row in rows)})
    people, found = parties_by_account(look, accounts), []
    heights = period.first_height, period.last_height
    for name in accounts:
        empty = Totals(known, 0, 0, 0, 0, 0, 0, None)
        totals = next(iter(statement(look, viewer, name, *heights, asset)), empty)
        has_time = period.begin_ms < period.end_ms
        found.append(
            AccountLiquidity(
                people[name],
                totals,
                turnover(look, account_number(look, name), totals, *heights),
                period_curve(look, viewer, name, asset, period) if has_time else (),
                _needs(name, rows, funds, look) if day == today else None,
            )
        )
    return BankLiquidity(bank, known, day, period, tuple(found))


def gridlocks(look: ReadSnapshot, viewer: Viewer) -> tuple[Gridlock, ...]:
    """Return the gridlock of each asset that has due payments queued. Supervisors only."""
    codes = queued_assets(look) if viewer.everything else ()
    found = (_gridlock(look, code) for code in codes)
    return tuple(each for each in found if each.accounts or each.settling)


def _gridlock(look: ReadSnapshot, asset: str) -> Gridlock:
    due = [row for row in queue_rows(look, asset) if row.earliest_ms <= look.as_of.time_ms]
    funds = funds_of(look, asset, {row.payer for row in due})
    spendable = Counter({name: each.spendable_minor for name, each in funds.items()})
    settling = _netted(_payable(due, funds), spendable)
    for row in settling:
        spendable[row.payer] -= row.amount_minor
        spendable[row.payee] += row.amount_minor
    settled = {row.digest for row in settling}
    stuck: dict[bytes, list[Any]] = {}
    incoming = Counter[bytes]()
    for row in due:
        if row.digest not in settled:
            stuck.setdefault(row.payer, []).append(row)
            incoming[row.payee] += 0 if funds[row.payer].is_stopped else row.amount_minor
    people = parties_by_account(look, stuck)
    accounts = [
        Shortfall(
            account=people[name],
            funds_minor=spendable[name],
            payments=len(rows),
            outgoing_minor=_total(rows),
            incoming_minor=incoming[name],
            oldest_ms=min(max(row.time_ms, row.earliest_ms) for row in rows),
            is_stopped=funds[name].is_stopped,
        )
        for name, rows in stuck.items()
    ]
    accounts.sort(key=lambda each: -each.short_minor)
    return Gridlock(known_asset(look, asset), len(settling), _total(settling), tuple(accounts))


def _needs(
    account: bytes, rows: Sequence[Any], funds: Mapping[bytes, Funds], look: ReadSnapshot
) -> QueueNeeds:
    time_ms = look.as_of.time_ms
    due = [row for row in rows if row.earliest_ms <= time_ms]
    own = [row for row in due if row.payer == account]
    timed = [row for row in rows if row.payer == account and row.earliest_ms > time_ms]
    others = _payable((row for row in due if row.payer != account), funds)
    first, whole = (_need(account, part, others, funds) for part in (own[:1], own))
    if look.shard is None:  # later payments can unlock more incoming funds than they cost
        first = first._replace(netted_minor=min(first.netted_minor or 0, whole.netted_minor or 0))
    else:
        first, whole = (Need(each.gross_minor, None) for each in (first, whole))
    sums = len(own), _total(own), len(timed), _total(timed)
    return QueueNeeds(funds[account], *sums, first, whole)


def _need(
    account: bytes, own: Sequence[Any], others: Sequence[Any], funds: Mapping[bytes, Funds]
) -> Need:
    """Return what an account lacks for `own`, before and after what paying them would bring in."""
    gross_minor = max(0, _total(own) - funds[account].spendable_minor) if own else 0
    if not gross_minor:
        return Need(0, 0)
    spendable = {name: each.spendable_minor for name, each in funds.items()}
    settling = _netted([*own, *others], spendable | {account: _total(own)})
    received_minor = _total(row for row in settling if row.payee == account)
    return Need(gross_minor, max(0, gross_minor - received_minor))


def _payable(rows: Iterable[Any], funds: Mapping[bytes, Funds]) -> list[Any]:
    """Leave out the payments of accounts that cannot be debited because of a restriction."""
    stopped = {name for name, each in funds.items() if each.is_stopped or each.spendable_minor < 0}
    return [row for row in rows if row.payer not in stopped]


def _netted(rows: Sequence[Any], spendable: Mapping[bytes, int]) -> list[Any]:
    """Return the payments that can settle together. Each payer's rows must be in queue order."""
    places = {name: at for at, name in enumerate(dict.fromkeys(row.payer for row in rows))}
    payments = tuple(
        Obligation(
            places[row.payer],
            places.get(row.payee, len(places)),
            row.amount_minor,
            row.priority > 0,
        )
        for row in rows
    )
    return [rows[at] for at in _chosen((*(spendable[name] for name in places), 0), payments)]


@lru_cache(maxsize=16)
def _chosen(funds: tuple[int, ...], payments: tuple[Obligation, ...]) -> Sequence[int]:
    """Cached, because open pages ask again every few seconds while a gridlock stays the same."""
    return choose(funds, payments, SEARCH_STEPS + STEPS_PER_PAYMENT * len(payments)).payments


def _total(rows: Iterable[Any]) -> int:
    return sum(row.amount_minor for row in rows)
