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

from tallystick.contracts.queues.netting import STEPS_PER_PAYMENT, Obligation, choose_payments
from tallystick.network.proofs.governance_records import SETTLEMENT_ACCOUNT
from tallystick.network.wire.errors import bad_request_error
from tallystick.services.database.queries.bank_accounts import derive_root_account
from tallystick.services.database.queries.business_dates import (
    BusinessPeriod,
    get_business_period,
    get_current_business_date,
)
from tallystick.services.database.queries.limit_rows import get_bank_role_holders
from tallystick.services.database.queries.name_lookup import (
    load_parties_by_account,
    lookup_account_number,
)
from tallystick.services.database.queries.queues import (
    Funds,
    list_queued_assets,
    load_funds,
    load_unpaused_rows,
    require_asset,
    require_readable_bank,
)
from tallystick.services.database.queries.statements import (
    Turnover,
    build_empty_totals,
    compute_turnover,
    fetch_period_balance_curve,
    fetch_statement_totals,
)
from tallystick.services.database.read_snapshot import ReadSnapshot
from tallystick.services.database.view_models import Asset, Party, Point, Totals
from tallystick.services.database.visibility import Viewer

SEARCH_STEPS: Final = 50_000
"""The steps, of about a microsecond, that one prediction may use beyond the minimum."""


class FundsNeeded(NamedTuple):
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
    next: FundsNeeded
    all: FundsNeeded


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
    def shortfall_minor(self) -> int:
        """What it lacks even if it receives everything that is queued for it."""
        return max(0, self.outgoing_minor - self.incoming_minor - self.funds_minor)


@dataclass(frozen=True, slots=True)
class Gridlock:
    """The queued payments in one asset that are due but cannot be settled, even with netting."""

    asset: Asset
    settling: int
    """The number of queued payments that netting can settle with the present funds."""
    settling_minor: int
    accounts: tuple[Shortfall, ...]
    """Largest shortfall first. Covering every shortfall releases all unrestricted payments."""

    @property
    def payments(self) -> int:
        return sum(shortfall.payments for shortfall in self.accounts)

    @property
    def amount_minor(self) -> int:
        return sum(shortfall.outgoing_minor for shortfall in self.accounts)

    @property
    def shortfall_minor(self) -> int:
        return sum(shortfall.shortfall_minor for shortfall in self.accounts)


def get_bank_liquidity(
    snapshot: ReadSnapshot,
    viewer: Viewer,
    asset: str,
    zone: ZoneInfo,
    bank: int | None = None,
    day: date | None = None,
) -> BankLiquidity:
    """Return a bank's positions on a business date, by default the current one.

    Raises:
        Refused: As `require_readable_bank` does; BAD_REQUEST for an unknown asset or a future date.
    """
    bank = require_readable_bank(snapshot, viewer, bank)
    asset_info = require_asset(snapshot, asset)
    today = get_current_business_date(snapshot, asset, zone)
    day = day or today
    if day > today:
        raise bad_request_error(f"{day} is after the current business date, {today}.")
    period = get_business_period(snapshot, asset, day, zone)
    bank_rows = load_unpaused_rows(snapshot, asset, bank) if day == today else ()
    rows = (
        load_unpaused_rows(snapshot, asset) if bank_rows and snapshot.shard is None else bank_rows
    )
    root_account = derive_root_account(snapshot.genesis, bank)
    holder = get_bank_role_holders(snapshot, viewer, bank).get(SETTLEMENT_ACCOUNT)
    settlement_accounts = [] if holder is None else [holder.account]
    payers = [row.payer for row in bank_rows]
    accounts = list(dict.fromkeys([root_account, *settlement_accounts, *payers]))
    funds = load_funds(snapshot, asset, {*accounts, *(row.payer for row in rows)})
    parties = load_parties_by_account(snapshot, accounts)
    positions = []
    heights = period.first_height, period.last_height
    for account in accounts:
        asset_totals = fetch_statement_totals(snapshot, viewer, account, *heights, asset)
        totals = asset_totals[0] if asset_totals else build_empty_totals(asset_info)
        party = parties[account]
        account_number = lookup_account_number(snapshot, account)
        turnover = compute_turnover(snapshot, account_number, totals, *heights)
        curve: tuple[Point, ...] = ()
        if period.begin_ms < period.end_ms:
            curve = fetch_period_balance_curve(snapshot, viewer, account, asset, period)
        needs = (
            _compute_queue_funding_needs(account, rows, funds, snapshot) if day == today else None
        )
        positions.append(AccountLiquidity(party, totals, turnover, curve, needs))
    return BankLiquidity(bank, asset_info, day, period, tuple(positions))


def list_gridlocks(snapshot: ReadSnapshot, viewer: Viewer) -> tuple[Gridlock, ...]:
    """Return the gridlock of each asset that has due payments queued. Supervisors only."""
    codes = list_queued_assets(snapshot) if viewer.everything else ()
    all_gridlocks = (_compute_gridlock(snapshot, code) for code in codes)
    return tuple(gridlock for gridlock in all_gridlocks if gridlock.accounts or gridlock.settling)


def _compute_gridlock(snapshot: ReadSnapshot, asset: str) -> Gridlock:
    """Simulate a netting pass, and report what the accounts that remain stuck are short of."""
    due_rows = [
        row
        for row in load_unpaused_rows(snapshot, asset)
        if row.earliest_ms <= snapshot.as_of.time_ms
    ]
    funds = load_funds(snapshot, asset, {row.payer for row in due_rows})
    spendable_minor = Counter(
        {account: account_funds.spendable_minor for account, account_funds in funds.items()}
    )
    netted_rows = _select_netted_payments(_filter_payable(due_rows, funds), spendable_minor)
    for row in netted_rows:
        spendable_minor[row.payer] -= row.amount_minor
        spendable_minor[row.payee] += row.amount_minor
    settled_digests = {row.digest for row in netted_rows}
    stuck_by_payer: dict[bytes, list[Any]] = {}
    incoming_minor = Counter[bytes]()
    for row in due_rows:
        if row.digest not in settled_digests:
            stuck_by_payer.setdefault(row.payer, []).append(row)
            if not funds[row.payer].is_stopped:
                incoming_minor[row.payee] += row.amount_minor
    parties = load_parties_by_account(snapshot, stuck_by_payer)
    shortfalls = [
        Shortfall(
            account=parties[account],
            funds_minor=spendable_minor[account],
            payments=len(rows),
            outgoing_minor=_sum_amounts(rows),
            incoming_minor=incoming_minor[account],
            oldest_ms=min(max(row.time_ms, row.earliest_ms) for row in rows),
            is_stopped=funds[account].is_stopped,
        )
        for account, rows in stuck_by_payer.items()
    ]
    shortfalls.sort(key=lambda shortfall: -shortfall.shortfall_minor)
    return Gridlock(
        require_asset(snapshot, asset),
        len(netted_rows),
        _sum_amounts(netted_rows),
        tuple(shortfalls),
    )


def _compute_queue_funding_needs(
    account: bytes, rows: Sequence[Any], funds: Mapping[bytes, Funds], snapshot: ReadSnapshot
) -> QueueNeeds:
    """Return the funds that an account needs to release its next payment, and all due ones."""
    time_ms = snapshot.as_of.time_ms
    due_rows = [row for row in rows if row.earliest_ms <= time_ms]
    own_due_rows = [row for row in due_rows if row.payer == account]
    scheduled_rows = [row for row in rows if row.payer == account and row.earliest_ms > time_ms]
    other_due_rows = _filter_payable((row for row in due_rows if row.payer != account), funds)
    next_need = _compute_funds_needed(account, own_due_rows[:1], other_due_rows, funds)
    total_need = _compute_funds_needed(account, own_due_rows, other_due_rows, funds)
    if snapshot.shard is None:
        # Later payments can unlock more incoming funds than they cost.
        next_need = next_need._replace(
            netted_minor=min(next_need.netted_minor or 0, total_need.netted_minor or 0)
        )
    else:
        next_need = FundsNeeded(next_need.gross_minor, netted_minor=None)
        total_need = FundsNeeded(total_need.gross_minor, netted_minor=None)
    return QueueNeeds(
        funds=funds[account],
        due=len(own_due_rows),
        due_minor=_sum_amounts(own_due_rows),
        timed=len(scheduled_rows),
        timed_minor=_sum_amounts(scheduled_rows),
        next=next_need,
        all=total_need,
    )


def _compute_funds_needed(
    account: bytes, own_rows: Sequence[Any], other_rows: Sequence[Any], funds: Mapping[bytes, Funds]
) -> FundsNeeded:
    """Return what an account lacks for `own_rows`, before and after what paying them would bring
    in.
    """
    outgoing_minor = _sum_amounts(own_rows)
    gross_minor = max(0, outgoing_minor - funds[account].spendable_minor) if own_rows else 0
    if not gross_minor:
        return FundsNeeded(0, 0)
    spendable_minor = {payer: payer_funds.spendable_minor for payer, payer_funds in funds.items()}
    # Assume that the account can pay in full, and see which incoming payments that releases.
    spendable_minor[account] = outgoing_minor
    netted_rows = _select_netted_payments([*own_rows, *other_rows], spendable_minor)
    received_minor = _sum_amounts(row for row in netted_rows if row.payee == account)
    return FundsNeeded(gross_minor, max(0, gross_minor - received_minor))


def _filter_payable(rows: Iterable[Any], funds: Mapping[bytes, Funds]) -> list[Any]:
    """Leave out the payments of accounts that cannot be debited because of a restriction."""
    restricted = {
        account
        for account, account_funds in funds.items()
        if account_funds.is_stopped or account_funds.spendable_minor < 0
    }
    return [row for row in rows if row.payer not in restricted]


def _select_netted_payments(rows: Sequence[Any], spendable: Mapping[bytes, int]) -> list[Any]:
    """Return the payments that can settle together. Each payer's rows must be in queue order."""
    payers = dict.fromkeys(row.payer for row in rows)
    index_by_payer = {account: index for index, account in enumerate(payers)}
    # Accounts that only receive share one extra index, which has no funds.
    receiver_index = len(index_by_payer)
    payments = tuple(
        Obligation(
            index_by_payer[row.payer],
            index_by_payer.get(row.payee, receiver_index),
            row.amount_minor,
            row.priority > 0,
        )
        for row in rows
    )
    payer_funds = [spendable[account] for account in payers]
    selected_indexes = _select_netting_set_cached((*payer_funds, 0), payments)
    return [rows[index] for index in selected_indexes]


@lru_cache(maxsize=16)
def _select_netting_set_cached(
    funds: tuple[int, ...], payments: tuple[Obligation, ...]
) -> Sequence[int]:
    """Cached, because open pages ask again every few seconds while a gridlock stays the same."""
    return choose_payments(
        funds, payments, SEARCH_STEPS + STEPS_PER_PAYMENT * len(payments)
    ).payments


def _sum_amounts(rows: Iterable[Any]) -> int:
    return sum(row.amount_minor for row in rows)
