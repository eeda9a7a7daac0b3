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
    business_day,
    day_of,
    later,
    moment,
)
from tallystick.services.fraud.reference_month.town import Town, Transfer

FRAUD_PER_THOUSAND = 6
REPORTING_THRESHOLD_MINOR = 1_000_000


class _Case:
    """The transfers of one case, and the steps that several patterns share."""

    def __init__(self, town: Town) -> None:
        self.town = town
        self.draws = town.draws
        self.transfers: list[Transfer] = []

    def pay(self, time_ms: int, payer: int, payee: int, amount_minor: int) -> None:
        if time_ms >= TEST_START_MS and self.town.is_possible(time_ms, payer, payee):
            self.transfers.append(Transfer(time_ms, payer, payee, amount_minor))

    def start_day(self, days_needed: int) -> int:
        return self.draws.integer(WARM_UP_DAYS, TOTAL_DAYS - days_needed)

    def receiving_account(self, day: int, business_share: float = 0.15) -> int:
        """Return an account that the criminals control on `day`: recruited, bought or new."""
        town, draws = self.town, self.draws
        kind: Kind = "business" if draws.chance(business_share) else "person"
        if kind == "person" and draws.chance(0.5):
            return draws.choice(town.residents if draws.chance(0.75) else town.rarely_used)
        opened_day = day - 1 - int(draws.skewed(25, 1.3))
        account = town.open(kind, moment(draws, opened_day))
        if draws.chance(0.6):  # ordinary purchases make the account look established
            for cover_day in draws.days(0.1, town.first_day(account), TOTAL_DAYS):
                amount = draws.price(draws.skewed(28, 0.9))
                town.pay(
                    moment(draws, cover_day), account, draws.popular(town.shops), amount, "shop"
                )
        return account

    def cash_out(self, time_ms: int, account: int, amount_minor: int, probability: float) -> None:
        """Send proceeds to an exchange. Otherwise they leave unseen, by card or in cash."""
        draws = self.draws
        if draws.chance(probability):
            amount = draws.typed(amount_minor * draws.uniform(0.75, 0.97) / 100)
            time = later(draws, time_ms, draws.choice((25, 120, 700)))
            self.pay(time, account, draws.choice(self.town.exchanges), amount)

    def drain(self, victim: int, median_dollars: float) -> None:
        """Empty an account within minutes or over days, sometimes after a small trial payment."""
        draws = self.draws
        day = self.start_day(2)
        time = moment(draws, day, LATE if draws.chance(0.35) else WAKING)
        payees = [self.receiving_account(day) for _ in range(draws.popular((1, 2, 3)))]
        pace_minutes = draws.choice((4, 12, 45, 900))
        if draws.chance(0.35):
            self.pay(time, victim, payees[0], draws.typed(draws.skewed(4, 1.0)))
        for _ in range(draws.integer(1, 5)):
            time = later(draws, time, pace_minutes)
            payee, amount = draws.choice(payees), draws.typed(draws.skewed(median_dollars, 0.5))
            self.pay(time, victim, payee, amount)
            self.cash_out(time, payee, amount, 0.15)


def _account_takeover(case: _Case) -> None:
    town, draws = case.town, case.draws
    if draws.chance(0.15):
        case.drain(draws.choice(town.shops), draws.skewed(2500, 0.7))
    else:
        case.drain(draws.choice(town.residents), draws.skewed(650, 0.9))


def _dormant_takeover(case: _Case) -> None:
    town, draws = case.town, case.draws
    used = {transfer.payer for transfer in town.transfers}
    dormant = [account for account in town.rarely_used if account not in used]
    case.drain(draws.choice(dormant) if dormant else town.open("person"), draws.skewed(1100, 0.9))


def _purchase_scam(case: _Case) -> None:
    """Many buyers pay one new seller for goods that never arrive."""
    draws = case.draws
    duration = draws.integer(2, 12)
    start = case.start_day(duration)
    seller, median = case.receiving_account(start, 0.35), draws.skewed(120, 0.8)
    rounding = draws.price if case.town.holders[seller].kind == "business" else draws.typed
    latest = total = 0
    for victim in draws.sample(case.town.residents, draws.integer(5, 18)):
        time = moment(draws, start + draws.integer(0, duration - 1))
        amount = rounding(draws.skewed(median, 0.5))
        case.pay(time, victim, seller, amount)
        latest, total = max(latest, time), total + amount
    case.cash_out(latest, seller, total, 0.6)


def _romance_scam(case: _Case) -> None:
    """A victim sends growing sums to one payee over several weeks."""
    draws = case.draws
    day = case.start_day(21)
    victim, payee = draws.choice(case.town.residents), case.receiving_account(day, 0.0)
    dollars, growth = draws.skewed(90, 0.7), draws.uniform(1.25, 1.8)
    for _ in range(draws.integer(4, 8)):
        time, amount = moment(draws, day), draws.typed(draws.skewed(dollars, 0.25))
        case.pay(time, victim, payee, amount)
        case.cash_out(time, payee, amount, 0.1)
        day, dollars = day + draws.integer(2, 6), dollars * growth


def _investment_scam(case: _Case) -> None:
    """Victims make a trial deposit, may receive a false return, and then deposit more."""
    draws = case.draws
    start = case.start_day(18)
    platform = case.receiving_account(start, 0.7)
    for victim in draws.sample(case.town.residents, draws.integer(1, 3)):
        day, dollars, payee = start + draws.integer(0, 7), draws.skewed(350, 0.6), platform
        for deposit in range(draws.integer(2, 4)):
            time, amount = moment(draws, day), draws.typed(dollars)
            case.pay(time, victim, payee, amount)
            case.cash_out(time, payee, amount, 0.15)
            if deposit == 0 and draws.chance(0.4):
                profit = draws.typed(dollars * draws.uniform(0.1, 0.4))
                case.pay(moment(draws, day + 1), payee, victim, profit)
            day, dollars = day + draws.integer(2, 7), dollars * draws.uniform(1.4, 3.6)
            if draws.chance(0.2):
                payee = case.receiving_account(day, 0.7)


def _impersonation(case: _Case) -> None:
    """A false invoice, or a caller posing as the bank, directs a large sum to a new payee."""
    town, draws = case.town, case.draws
    day = case.start_day(1)
    if draws.chance(0.5):
        day = business_day(day)
        victim, payee = (
            draws.choice(town.employers + town.dealers),
            case.receiving_account(day, 0.7),
        )
        time, amount = moment(draws, day, OFFICE), draws.price(draws.skewed(11_000, 0.8))
    else:
        victim, payee = draws.choice(town.residents), case.receiving_account(day)
        time, amount = moment(draws, day), draws.typed(draws.skewed(3500, 0.8))
    case.pay(time, victim, payee, amount)
    if draws.chance(0.25):
        second = draws.typed(amount * draws.uniform(0.3, 1.1) / 100)
        case.pay(later(draws, time, 60), victim, payee, second)
    case.cash_out(time, payee, amount, 0.35)


def _mule(case: _Case) -> None:
    """Stolen funds pass through one to three accounts, each of which keeps a commission."""
    town, draws = case.town, case.draws
    day = case.start_day(8)
    chain = [case.receiving_account(day) for _ in range(draws.popular((1, 2, 3)))]
    chain.append(draws.choice(town.exchanges) if draws.chance(0.6) else case.receiving_account(day))
    median, pace_minutes = draws.skewed(1100, 0.7), draws.choice((15, 60, 240, 900))
    for _ in range(draws.integer(2, 4)):
        time, payer = moment(draws, day), draws.choice(town.residents)
        dollars = draws.skewed(median, 0.5)
        for payee in chain:
            case.pay(time, payer, payee, draws.typed(dollars))
            time, payer = later(draws, time, pace_minutes), payee
            dollars *= draws.uniform(0.88, 0.99)
        day += draws.integer(0, 4)


def _structuring(case: _Case) -> None:
    """A large sum moves in parts, each just below the reporting threshold."""
    town, draws = case.town, case.draws
    day = case.start_day(9)
    payer = draws.choice(town.shops + town.dealers if draws.chance(0.4) else town.residents)
    payees = [case.receiving_account(day, 0.4) for _ in range(draws.popular((1, 2, 3)))]
    lowest, longest_gap = draws.choice((8000, 9000, 9500)), draws.integer(1, 4)
    time = moment(draws, day)
    for _ in range(draws.integer(3, 7)):
        amount = draws.typed(draws.uniform(lowest, REPORTING_THRESHOLD_MINOR / 100 - 30))
        case.pay(time, payer, draws.choice(payees), amount)
        gap = draws.integer(0, longest_gap)
        time = moment(draws, day_of(time) + gap) if gap else later(draws, time, 90)


class _Pattern(NamedTuple):
    name: str
    build: Callable[[_Case], None]
    percent: int  # target share of the fraudulent payments
    payments_min: int  # a shorter case would not show the pattern


_PATTERNS = (
    _Pattern("impersonation", _impersonation, 7, 1),
    _Pattern("account_takeover", _account_takeover, 15, 1),
    _Pattern("dormant_takeover", _dormant_takeover, 6, 1),
    _Pattern("structuring", _structuring, 8, 3),
    _Pattern("romance_scam", _romance_scam, 12, 4),
    _Pattern("investment_scam", _investment_scam, 12, 2),
    _Pattern("mule", _mule, 16, 4),
    _Pattern("purchase_scam", _purchase_scam, 24, 5),
)


def add_fraud(town: Town) -> None:
    """Add cases until they make up 0.6 % of the test month's payments."""
    legitimate = sum(transfer.time_ms >= TEST_START_MS for transfer in town.transfers)
    remaining = round(legitimate * FRAUD_PER_THOUSAND / (1000 - FRAUD_PER_THOUSAND))
    counts = dict.fromkeys(_PATTERNS, 0)
    number = 0
    while remaining:
        fitting = [pattern for pattern in _PATTERNS if pattern.payments_min <= remaining]
        pattern = min(fitting, key=lambda candidate: counts[candidate] / candidate.percent)
        case = _Case(town)
        pattern.build(case)
        transfers = sorted(case.transfers)[:remaining]
        if len(transfers) < pattern.payments_min:
            continue
        number += 1
        town.transfers.extend(
            transfer._replace(pattern=pattern.name, case=f"case-{number:03}")
            for transfer in transfers
        )
        counts[pattern] += len(transfers)
        remaining -= len(transfers)
