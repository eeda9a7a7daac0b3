"""Legitimate payments by businesses: payroll, invoices, refunds and forwarded receipts."""

from tallystick.services.fraud.reference_month.timeline import (
    BATCH,
    OFFICE,
    TOTAL_DAYS,
    day_index,
    monthly_days,
    nearest_business_day,
    random_time,
    random_time_after,
)
from tallystick.services.fraud.reference_month.town import SimulatedTown


def add_payroll(town: SimulatedTown) -> dict[int, float]:
    """Pay salaries in batches, and return each individual's monthly income in dollars."""
    rng = town.rng
    incomes = {person: rng.log_normal(3700, 0.55) for person in town.residents + town.newcomers}
    employers = town.employers + town.utilities + town.dealers + town.shops
    staff_by_employer: dict[int, list[int]] = {}
    for person in incomes:
        if rng.chance(0.92):
            staff_by_employer.setdefault(rng.choose_popular(employers), []).append(person)
    for employer, employees in staff_by_employer.items():
        if rng.chance(0.65):  # paid every two weeks, 26 times a year
            paydays = list(range(rng.choice((0, 7)), TOTAL_DAYS, 14))
            income_share = 12 / 26
        else:
            paydays = monthly_days(rng.choice((1, 15, 25, 28)))
            income_share = 1.0
        hours = rng.choice((BATCH, OFFICE))
        spread = rng.choice((0.0, 0.0, 0.12))
        for day in paydays:
            time_ms = random_time(rng, nearest_business_day(day), hours)
            for person in employees:
                time_ms += rng.integer(20, 2000)
                bonus = rng.uniform(1.3, 3.0) if rng.chance(0.02) else 1.0
                amount = int(rng.log_normal(incomes[person] * income_share * bonus, spread) * 100)
                town.pay(time_ms, employer, person, amount, "salary")
    return incomes


def add_business_payments(town: SimulatedTown) -> None:
    """Add business payments. Call this last, because it spends the receipts recorded so far."""
    rng = town.rng
    for merchant in town.new_merchants:
        _add_merchant_launch(town, merchant)
    for agency in town.agencies:
        _add_agency_payments(town, agency)
    for business in town.employers + town.suppliers + town.dealers + town.utilities:
        _add_invoices(town, business)
    merchants = town.shops + town.online_merchants + town.new_merchants
    receipts = {merchant: [0] * TOTAL_DAYS for merchant in merchants}
    for time_ms, payer, payee, amount, _, _ in tuple(town.transfers):
        if payee in receipts:
            receipts[payee][day_index(time_ms)] += amount
            if rng.chance(0.012):
                refund_ms = random_time(rng, day_index(time_ms) + rng.integer(1, 12), OFFICE)
                town.pay(refund_ms, payee, payer, amount, "refund")
    for merchant, daily_minor in receipts.items():
        _add_merchant_payouts(town, merchant, daily_minor)


def _add_merchant_launch(town: SimulatedTown, merchant: int) -> None:
    """A new merchant attracts many first-time customers."""
    rng = town.rng
    median = rng.log_normal(80, 0.8)
    for day in rng.draw_event_days(rng.log_normal(1.5, 0.7), town.first_day(merchant), TOTAL_DAYS):
        amount = rng.draw_bill_amount(rng.log_normal(median, 0.6))
        town.pay(
            random_time(rng, day), rng.choice(town.residents), merchant, amount, "new_merchant"
        )


def _add_agency_payments(town: SimulatedTown, agency: int) -> None:
    """An agency passes each receipt to a supplier within hours, less its commission."""
    rng = town.rng
    suppliers = rng.sample(town.suppliers, 5)
    commission = rng.uniform(0.02, 0.12)
    for day in rng.draw_event_days(rng.log_normal(0.7, 0.4), 0, TOTAL_DAYS):
        time_ms = random_time(rng, day)
        amount = rng.draw_bill_amount(rng.log_normal(750, 1.0))
        town.pay(time_ms, rng.choice(town.residents), agency, amount, "agency")
        net_minor = int(amount * (1 - commission))
        forward_ms = random_time_after(rng, time_ms, 150)
        supplier = rng.choose_popular(suppliers)
        town.pay(forward_ms, agency, supplier, net_minor, "agency")


def _add_invoices(town: SimulatedTown, business: int) -> None:
    """Add a business's invoice payments, most of which go to its regular suppliers."""
    rng = town.rng
    regular_suppliers = rng.sample(town.suppliers, rng.integer(3, 8))
    median_dollars = rng.log_normal(2600, 0.6)
    invoices_per_day = rng.log_normal(0.5, 0.5)
    for day in rng.draw_event_days(invoices_per_day, town.first_day(business), TOTAL_DAYS):
        if rng.chance(0.86):
            payee = rng.choose_popular(regular_suppliers)
        else:  # a new supplier or a self-employed contractor
            payee = rng.choice(rng.choice((town.suppliers, town.dealers, town.residents)))
        dollars = rng.log_normal(median_dollars, 1.1)
        if dollars > 10_000 and rng.chance(0.3):  # two instalments within an approval limit
            dollars = rng.uniform(8000, 9990)
            instalment_ms = random_time(rng, nearest_business_day(day + rng.integer(2, 14)), OFFICE)
            town.pay(instalment_ms, business, payee, rng.typed_amount(dollars), "invoice")
        amount = rng.typed_amount(dollars) if rng.chance(0.45) else rng.draw_bill_amount(dollars)
        time_ms = random_time(rng, nearest_business_day(day), OFFICE)
        town.pay(time_ms, business, payee, amount, "invoice")


def _add_merchant_payouts(town: SimulatedTown, merchant: int, daily_minor: list[int]) -> None:
    """A merchant pays most of its takings to suppliers and its owner at a fixed interval."""
    rng = town.rng
    payees = [*rng.sample(town.suppliers, 3), rng.choice(town.residents)]
    interval = rng.choice((1, 2, 3, 7, 7, 14))
    share = rng.uniform(0.55, 0.95)
    hours = rng.choice((BATCH, OFFICE))
    for day in range(rng.integer(1, interval), TOTAL_DAYS, interval):
        dollars = sum(daily_minor[max(0, day - interval) : day]) * share / 100
        if dollars >= 40:
            time = random_time(rng, day, hours)
            payee = rng.choose_popular(payees)
            town.pay(time, merchant, payee, rng.draw_bill_amount(dollars), "forwarded_receipts")
