"""Legitimate payments by businesses: payroll, invoices, refunds and forwarded receipts."""

from tallystick.services.fraud.reference_month.timeline import (
    BATCH,
    OFFICE,
    TOTAL_DAYS,
    business_day,
    day_of,
    later,
    moment,
    monthly,
)
from tallystick.services.fraud.reference_month.town import Town


def add_payroll(town: Town) -> dict[int, float]:
    """Pay salaries in batches, and return each individual's monthly income in dollars."""
    draws = town.draws
    incomes = {person: draws.skewed(3700, 0.55) for person in town.residents + town.newcomers}
    employers = town.employers + town.utilities + town.dealers + town.shops
    staff: dict[int, list[int]] = {}
    for person in incomes:
        if draws.chance(0.92):
            staff.setdefault(draws.popular(employers), []).append(person)
    for employer, employees in staff.items():
        if draws.chance(0.65):
            days, share = list(range(draws.choice((0, 7)), TOTAL_DAYS, 14)), 12 / 26
        else:
            days, share = monthly(draws.choice((1, 15, 25, 28))), 1.0
        hours, spread = draws.choice((BATCH, OFFICE)), draws.choice((0.0, 0.0, 0.12))
        for day in days:
            time = moment(draws, business_day(day), hours)
            for person in employees:
                time += draws.integer(20, 2000)
                bonus = draws.uniform(1.3, 3.0) if draws.chance(0.02) else 1.0
                amount = int(draws.skewed(incomes[person] * share * bonus, spread) * 100)
                town.pay(time, employer, person, amount, "salary")
    return incomes


def add_trade(town: Town) -> None:
    """Add business payments. Call this last, because it spends the receipts recorded so far."""
    draws = town.draws
    for merchant in town.new_merchants:
        _launch(town, merchant)
    for agency in town.agencies:
        _agency(town, agency)
    for business in town.employers + town.suppliers + town.dealers + town.utilities:
        _invoices(town, business)
    merchants = town.shops + town.online_merchants + town.new_merchants
    receipts = {merchant: [0] * TOTAL_DAYS for merchant in merchants}
    for time, payer, payee, amount, _, _ in tuple(town.transfers):
        if payee in receipts:
            receipts[payee][day_of(time)] += amount
            if draws.chance(0.012):
                refunded = moment(draws, day_of(time) + draws.integer(1, 12), OFFICE)
                town.pay(refunded, payee, payer, amount, "refund")
    for merchant, daily in receipts.items():
        _forward_receipts(town, merchant, daily)


def _launch(town: Town, merchant: int) -> None:
    """A new merchant attracts many first-time customers."""
    draws = town.draws
    median = draws.skewed(80, 0.8)
    for day in draws.days(draws.skewed(1.5, 0.7), town.first_day(merchant), TOTAL_DAYS):
        amount = draws.price(draws.skewed(median, 0.6))
        town.pay(moment(draws, day), draws.choice(town.residents), merchant, amount, "new_merchant")


def _agency(town: Town, agency: int) -> None:
    """An agency passes each receipt to a supplier within hours, less its commission."""
    draws = town.draws
    suppliers, commission = draws.sample(town.suppliers, 5), draws.uniform(0.02, 0.12)
    for day in draws.days(draws.skewed(0.7, 0.4), 0, TOTAL_DAYS):
        time, amount = moment(draws, day), draws.price(draws.skewed(750, 1.0))
        town.pay(time, draws.choice(town.residents), agency, amount, "agency")
        net = int(amount * (1 - commission))
        town.pay(later(draws, time, 150), agency, draws.popular(suppliers), net, "agency")


def _invoices(town: Town, business: int) -> None:
    draws = town.draws
    regular, median = draws.sample(town.suppliers, draws.integer(3, 8)), draws.skewed(2600, 0.6)
    for day in draws.days(draws.skewed(0.5, 0.5), town.first_day(business), TOTAL_DAYS):
        if draws.chance(0.86):
            payee = draws.popular(regular)
        else:  # a new supplier or a self-employed contractor
            payee = draws.choice(draws.choice((town.suppliers, town.dealers, town.residents)))
        dollars = draws.skewed(median, 1.1)
        if dollars > 10_000 and draws.chance(0.3):  # two instalments within an approval limit
            dollars = draws.uniform(8000, 9990)
            time = moment(draws, business_day(day + draws.integer(2, 14)), OFFICE)
            town.pay(time, business, payee, draws.typed(dollars), "invoice")
        amount = draws.typed(dollars) if draws.chance(0.45) else draws.price(dollars)
        town.pay(moment(draws, business_day(day), OFFICE), business, payee, amount, "invoice")


def _forward_receipts(town: Town, merchant: int, daily_minor: list[int]) -> None:
    """A merchant pays most of its takings to suppliers and its owner at a fixed interval."""
    draws = town.draws
    payees = [*draws.sample(town.suppliers, 3), draws.choice(town.residents)]
    interval, share = draws.choice((1, 2, 3, 7, 7, 14)), draws.uniform(0.55, 0.95)
    hours = draws.choice((BATCH, OFFICE))
    for day in range(draws.integer(1, interval), TOTAL_DAYS, interval):
        dollars = sum(daily_minor[max(0, day - interval) : day]) * share / 100
        if dollars >= 40:
            time, payee = moment(draws, day, hours), draws.popular(payees)
            town.pay(time, merchant, payee, draws.price(dollars), "forwarded_receipts")
