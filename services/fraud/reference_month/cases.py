"""Fraud and money-laundering cases, all within the test month.

Victims and recruited mules continue their ordinary lives, and those payments stay legitimate. Cases
use the same rounding habits and daily rhythms as legitimate payments. A case can be cut short by
the end of the month or by the fraud quota.
"""

from collections.abc import Callable
from typing import NamedTuple

from tallystick.services.fraud.reference_month.records import Kind
from tallystick.services.fraud.reference_month.timeline import (
    LATE,
    OFFICE,
    TEST_START_MS,
    TOTAL_DAYS,
    WAKING,
    WARM_UP_DAYS,
    day_index,
    nearest_business_day,
    random_time,
    random_time_after,
)
from tallystick.services.fraud.reference_month.town import SimulatedTown, Transfer

FRAUD_PER_THOUSAND = 6
REPORTING_THRESHOLD_MINOR = 1_000_000


class _Case:
    """The transfers of one case, and the steps that several patterns share."""

    def __init__(self, town: SimulatedTown) -> None:
        self.town = town
        self.rng = town.rng
        self.transfers: list[Transfer] = []

    def pay(self, time_ms: int, payer: int, payee: int, amount_minor: int) -> None:
        if time_ms >= TEST_START_MS and self.town.can_pay(time_ms, payer, payee):
            self.transfers.append(Transfer(time_ms, payer, payee, amount_minor))

    def pick_start_day(self, days_needed: int) -> int:
        return self.rng.integer(WARM_UP_DAYS, TOTAL_DAYS - days_needed)

    def pick_receiving_account(self, day: int, business_share: float = 0.15) -> int:
        """Return an account that the criminals control on `day`: recruited, bought or new."""
        town, rng = self.town, self.rng
        kind: Kind = "business" if rng.chance(business_share) else "person"
        if kind == "person" and rng.chance(0.5):
            return rng.choice(town.residents if rng.chance(0.75) else town.rarely_used)
        opened_day = day - 1 - int(rng.log_normal(25, 1.3))
        account = town.open(kind, random_time(rng, opened_day))
        if rng.chance(0.6):  # ordinary purchases make the account look established
            for cover_day in rng.draw_event_days(0.1, town.first_day(account), TOTAL_DAYS):
                amount = rng.draw_bill_amount(rng.log_normal(28, 0.9))
                time_ms = random_time(rng, cover_day)
                shop = rng.choose_popular(town.shops)
                town.pay(time_ms, account, shop, amount, "shop")
        return account

    def cash_out(self, time_ms: int, account: int, amount_minor: int, probability: float) -> None:
        """Send proceeds to an exchange. Otherwise they leave unseen, by card or in cash."""
        rng = self.rng
        if rng.chance(probability):
            amount = rng.typed_amount(amount_minor * rng.uniform(0.75, 0.97) / 100)
            time = random_time_after(rng, time_ms, rng.choice((25, 120, 700)))
            self.pay(time, account, rng.choice(self.town.exchanges), amount)

    def drain_account(self, victim: int, median_dollars: float) -> None:
        """Empty an account within minutes or over days, sometimes after a small trial payment."""
        rng = self.rng
        day = self.pick_start_day(days_needed=2)
        time_ms = random_time(rng, day, LATE if rng.chance(0.35) else WAKING)
        payees = [self.pick_receiving_account(day) for _ in range(rng.choose_popular((1, 2, 3)))]
        pace_minutes = rng.choice((4, 12, 45, 900))
        if rng.chance(0.35):
            self.pay(time_ms, victim, payees[0], rng.typed_amount(rng.log_normal(4, 1.0)))
        for _ in range(rng.integer(1, 5)):
            time_ms = random_time_after(rng, time_ms, pace_minutes)
            payee = rng.choice(payees)
            amount = rng.typed_amount(rng.log_normal(median_dollars, 0.5))
            self.pay(time_ms, victim, payee, amount)
            self.cash_out(time_ms, payee, amount, probability=0.15)


def _build_account_takeover(case: _Case) -> None:
    town, rng = case.town, case.rng
    if rng.chance(0.15):
        case.drain_account(rng.choice(town.shops), rng.log_normal(2500, 0.7))
    else:
        case.drain_account(rng.choice(town.residents), rng.log_normal(650, 0.9))


def _build_dormant_takeover(case: _Case) -> None:
    town, rng = case.town, case.rng
    active_payers = {transfer.payer for transfer in town.transfers}
    dormant = [account for account in town.rarely_used if account not in active_payers]
    case.drain_account(
        rng.choice(dormant) if dormant else town.open("person"), rng.log_normal(1100, 0.9)
    )


def _build_purchase_scam(case: _Case) -> None:
    """Many buyers pay one new seller for goods that never arrive."""
    rng = case.rng
    duration_days = rng.integer(2, 12)
    start_day = case.pick_start_day(duration_days)
    seller = case.pick_receiving_account(start_day, business_share=0.35)
    median_dollars = rng.log_normal(120, 0.8)
    is_business = case.town.holders[seller].kind == "business"
    round_amount = rng.draw_bill_amount if is_business else rng.typed_amount
    latest_ms = total_minor = 0
    for victim in rng.sample(case.town.residents, rng.integer(5, 18)):
        time_ms = random_time(rng, start_day + rng.integer(0, duration_days - 1))
        amount = round_amount(rng.log_normal(median_dollars, 0.5))
        case.pay(time_ms, victim, seller, amount)
        latest_ms = max(latest_ms, time_ms)
        total_minor += amount
    case.cash_out(latest_ms, seller, total_minor, probability=0.6)


def _build_romance_scam(case: _Case) -> None:
    """A victim sends growing sums to one payee over several weeks."""
    rng = case.rng
    day = case.pick_start_day(days_needed=21)
    victim = rng.choice(case.town.residents)
    payee = case.pick_receiving_account(day, business_share=0.0)
    dollars = rng.log_normal(90, 0.7)
    growth = rng.uniform(1.25, 1.8)
    for _ in range(rng.integer(4, 8)):
        time_ms = random_time(rng, day)
        amount = rng.typed_amount(rng.log_normal(dollars, 0.25))
        case.pay(time_ms, victim, payee, amount)
        case.cash_out(time_ms, payee, amount, probability=0.1)
        day += rng.integer(2, 6)
        dollars *= growth


def _build_investment_scam(case: _Case) -> None:
    """Victims make a trial deposit, may receive a false return, and then deposit more."""
    rng = case.rng
    start_day = case.pick_start_day(days_needed=18)
    platform = case.pick_receiving_account(start_day, business_share=0.7)
    for victim in rng.sample(case.town.residents, rng.integer(1, 3)):
        day = start_day + rng.integer(0, 7)
        dollars = rng.log_normal(350, 0.6)
        payee = platform
        for deposit_index in range(rng.integer(2, 4)):
            time_ms = random_time(rng, day)
            amount = rng.typed_amount(dollars)
            case.pay(time_ms, victim, payee, amount)
            case.cash_out(time_ms, payee, amount, probability=0.15)
            if deposit_index == 0 and rng.chance(0.4):
                profit = rng.typed_amount(dollars * rng.uniform(0.1, 0.4))
                case.pay(random_time(rng, day + 1), payee, victim, profit)
            day += rng.integer(2, 7)
            dollars *= rng.uniform(1.4, 3.6)
            if rng.chance(0.2):
                payee = case.pick_receiving_account(day, business_share=0.7)


def _build_impersonation_scam(case: _Case) -> None:
    """A false invoice, or a caller posing as the bank, directs a large sum to a new payee."""
    town, rng = case.town, case.rng
    day = case.pick_start_day(days_needed=1)
    if rng.chance(0.5):
        day = nearest_business_day(day)
        victim = rng.choice(town.employers + town.dealers)
        payee = case.pick_receiving_account(day, business_share=0.7)
        time_ms = random_time(rng, day, OFFICE)
        amount = rng.draw_bill_amount(rng.log_normal(11_000, 0.8))
    else:
        victim = rng.choice(town.residents)
        payee = case.pick_receiving_account(day)
        time_ms = random_time(rng, day)
        amount = rng.typed_amount(rng.log_normal(3500, 0.8))
    case.pay(time_ms, victim, payee, amount)
    if rng.chance(0.25):
        second_amount = rng.typed_amount(amount * rng.uniform(0.3, 1.1) / 100)
        case.pay(random_time_after(rng, time_ms, 60), victim, payee, second_amount)
    case.cash_out(time_ms, payee, amount, probability=0.35)


def _build_mule_chain(case: _Case) -> None:
    """Stolen funds pass through one to three accounts, each of which keeps a commission."""
    town, rng = case.town, case.rng
    day = case.pick_start_day(days_needed=8)
    chain = [case.pick_receiving_account(day) for _ in range(rng.choose_popular((1, 2, 3)))]
    chain.append(
        rng.choice(town.exchanges) if rng.chance(0.6) else case.pick_receiving_account(day)
    )
    median_dollars = rng.log_normal(1100, 0.7)
    pace_minutes = rng.choice((15, 60, 240, 900))
    for _ in range(rng.integer(2, 4)):
        time_ms = random_time(rng, day)
        payer = rng.choice(town.residents)
        dollars = rng.log_normal(median_dollars, 0.5)
        for payee in chain:
            case.pay(time_ms, payer, payee, rng.typed_amount(dollars))
            time_ms = random_time_after(rng, time_ms, pace_minutes)
            payer = payee
            dollars *= rng.uniform(0.88, 0.99)
        day += rng.integer(0, 4)


def _build_structuring(case: _Case) -> None:
    """A large sum moves in parts, each just below the reporting threshold."""
    town, rng = case.town, case.rng
    day = case.pick_start_day(days_needed=9)
    payer = rng.choice(town.shops + town.dealers if rng.chance(0.4) else town.residents)
    payee_count = rng.choose_popular((1, 2, 3))
    payees = [case.pick_receiving_account(day, business_share=0.4) for _ in range(payee_count)]
    min_dollars = rng.choice((8000, 9000, 9500))
    max_gap_days = rng.integer(1, 4)
    time_ms = random_time(rng, day)
    for _ in range(rng.integer(3, 7)):
        amount = rng.typed_amount(rng.uniform(min_dollars, REPORTING_THRESHOLD_MINOR / 100 - 30))
        case.pay(time_ms, payer, rng.choice(payees), amount)
        gap_days = rng.integer(0, max_gap_days)
        time_ms = (
            random_time(rng, day_index(time_ms) + gap_days)
            if gap_days
            else random_time_after(rng, time_ms, 90)
        )


class _Pattern(NamedTuple):
    name: str
    build: Callable[[_Case], None]
    percent: int  # target share of the fraudulent payments
    payments_min: int  # a shorter case would not show the pattern


_PATTERNS = (
    _Pattern("impersonation", _build_impersonation_scam, 7, 1),
    _Pattern("account_takeover", _build_account_takeover, 15, 1),
    _Pattern("dormant_takeover", _build_dormant_takeover, 6, 1),
    _Pattern("structuring", _build_structuring, 8, 3),
    _Pattern("romance_scam", _build_romance_scam, 12, 4),
    _Pattern("investment_scam", _build_investment_scam, 12, 2),
    _Pattern("mule", _build_mule_chain, 16, 4),
    _Pattern("purchase_scam", _build_purchase_scam, 24, 5),
)


def add_fraud_cases(town: SimulatedTown) -> None:
    """Add cases until they make up 0.6 % of the test month's payments."""
    legitimate_count = sum(transfer.time_ms >= TEST_START_MS for transfer in town.transfers)
    remaining_count = round(legitimate_count * FRAUD_PER_THOUSAND / (1000 - FRAUD_PER_THOUSAND))
    counts = dict.fromkeys(_PATTERNS, 0)
    case_number = 0
    while remaining_count:
        candidates = [pattern for pattern in _PATTERNS if pattern.payments_min <= remaining_count]
        # Take the pattern that is furthest below its target share.
        pattern = min(candidates, key=lambda candidate: counts[candidate] / candidate.percent)
        case = _Case(town)
        pattern.build(case)
        transfers = sorted(case.transfers)[:remaining_count]
        if len(transfers) < pattern.payments_min:
            continue
        case_number += 1
        town.transfers.extend(
            transfer._replace(pattern=pattern.name, case=f"case-{case_number:03}")
            for transfer in transfers
        )
        counts[pattern] += len(transfers)
        remaining_count -= len(transfers)
