"""Legitimate payments by individuals, including those that resemble fraud. Medians are dollars."""

from tallystick.services.fraud.reference_month.timeline import (
    BATCH,
    LATE,
    OFFICE,
    TOTAL_DAYS,
    WAKING,
    monthly_days,
    nearest_business_day,
    random_time,
    random_time_after,
)
from tallystick.services.fraud.reference_month.town import SimulatedTown


def add_households(town: SimulatedTown, incomes: dict[int, float]) -> None:
    """Add the spending of every individual, given their monthly incomes in dollars."""
    rng = town.rng
    people = list(incomes)
    for position, (person, income) in enumerate(incomes.items()):
        # Neighbours in the list share friends, so that social circles overlap.
        friends = [people[(position + rng.integer(-9, 9)) % len(people)] for _ in range(5)]
        friends.append(rng.choice(people))
        _add_bills(town, person, income)
        _add_shopping(town, person, income)
        _add_services(town, person)
        _add_friend_payments(town, person, friends)
        savings_account = _add_savings(town, person, income)
        _add_large_purchases(town, person, savings_account)
        if rng.chance(0.14):
            _add_family_support(town, person, income)
        if rng.chance(0.13):
            _add_investments(town, person, income)
    for _ in range(town.count(60)):
        _add_group_collection(town)
    for _ in range(town.count(24)):
        _add_private_sales(town)
    for account in town.rarely_used:
        _add_rarely_used_activity(town, account)
    for account in town.newcomers:
        time_ms = random_time(rng, town.first_day(account))
        amount = rng.typed_amount(rng.log_normal(900, 1.3))
        town.pay(time_ms, rng.choice(town.residents), account, amount, "first_deposit")


def _add_bills(town: SimulatedTown, person: int, income: float) -> None:
    """Add an individual's monthly rent and utility payments."""
    rng = town.rng
    if rng.chance(0.6):
        landlord = rng.choice(town.landlords)
        rent = rng.typed_amount(income * rng.uniform(0.2, 0.4))
        hours = rng.choice((BATCH, WAKING))
        for day in monthly_days(rng.choice((1, 1, 1, 2, 3, 15))):
            if rng.chance(0.025):  # a move: a new landlord and a security deposit
                landlord = rng.choice(town.landlords)
                rent = rng.typed_amount(income * 0.33)
                town.pay(random_time(rng, day - rng.integer(3, 12)), person, landlord, rent, "rent")
            delay = rng.integer(1, 5) if rng.chance(0.12) else 0
            town.pay(random_time(rng, day + delay, hours), person, landlord, rent, "rent")
    for utility in rng.sample(town.utilities, rng.integer(1, 4)):
        usual_minor = rng.draw_bill_amount(rng.log_normal(80, 0.6))
        is_fixed = rng.chance(0.4)
        hours = rng.choice((BATCH, WAKING))
        for day in monthly_days(rng.integer(1, 28)):
            amount = usual_minor if is_fixed else int(rng.log_normal(usual_minor, 0.2))
            time_ms = random_time(rng, nearest_business_day(day), hours)
            town.pay(time_ms, person, utility, amount, "utility")


def _add_shopping(town: SimulatedTown, person: int, income: float) -> None:
    """Add an individual's purchases in shops, online and from private sellers."""
    rng = town.rng
    first_day = town.first_day(person)
    activity = rng.log_normal(1.0, 0.55)
    hours = LATE if rng.chance(0.1) else WAKING
    basket_dollars = 18 + income / 300
    favourites = [rng.choose_popular(town.shops) for _ in range(rng.integer(3, 8))]
    for day in rng.draw_event_days(0.39 * activity, first_day, TOTAL_DAYS):
        shop = rng.choose_popular(favourites) if rng.chance(0.85) else rng.choice(town.shops)
        time_ms = random_time(rng, day, hours)
        town.pay(
            time_ms, person, shop, rng.draw_bill_amount(rng.log_normal(basket_dollars, 0.9)), "shop"
        )
        if rng.chance(0.1):  # another stop on the same trip
            amount = rng.draw_bill_amount(rng.log_normal(basket_dollars, 0.9))
            next_stop_ms = random_time_after(rng, time_ms, median_minutes=15)
            town.pay(next_stop_ms, person, rng.choose_popular(town.shops), amount, "shop")
    for day in rng.draw_event_days(0.12 * activity, first_day, TOTAL_DAYS):
        merchant = rng.choose_popular(town.online_merchants)
        amount = rng.draw_bill_amount(rng.log_normal(basket_dollars * 1.8, 1.15))
        town.pay(random_time(rng, day, hours), person, merchant, amount, "online_purchase")
    for day in rng.draw_event_days(0.012, first_day, TOTAL_DAYS):
        amount = rng.typed_amount(rng.log_normal(130, 1.1))
        seller = rng.choice(town.residents)
        town.pay(random_time(rng, day, hours), person, seller, amount, "private_sale")


def _add_services(town: SimulatedTown, person: int) -> None:
    """Childcare, lessons and repairs, bought from firms and from self-employed individuals."""
    rng = town.rng
    providers = town.dealers + town.suppliers + town.residents[-town.count(90) :]
    regular_providers = rng.sample(providers, 2)
    for day in rng.draw_event_days(rng.log_normal(0.085, 0.6), town.first_day(person), TOTAL_DAYS):
        provider = (
            rng.choose_popular(regular_providers) if rng.chance(0.75) else rng.choice(providers)
        )
        amount = rng.typed_amount(rng.log_normal(230, 0.9))
        town.pay(random_time(rng, day), person, provider, amount, "services")


def _add_friend_payments(town: SimulatedTown, person: int, friends: list[int]) -> None:
    """Add small transfers, split bills and loans between an individual and their friends."""
    rng = town.rng
    first_day = town.first_day(person)
    activity = rng.log_normal(1.0, 0.7)
    for day in rng.draw_event_days(0.045 * activity, first_day, TOTAL_DAYS):
        amount = rng.typed_amount(rng.log_normal(40, 1.1))
        town.pay(random_time(rng, day), person, rng.choose_popular(friends), amount, "friends")
    for day in rng.draw_event_days(0.015 * activity, first_day, TOTAL_DAYS):
        time_ms = random_time(rng, day, LATE)
        share = rng.log_normal(30, 0.7)
        guests = rng.sample(friends, rng.integer(1, 5))
        bill = rng.draw_bill_amount(share * (len(guests) + 1))
        town.pay(time_ms, person, rng.choice(town.shops), bill, "shop")
        for guest in dict.fromkeys(guests):
            repaid_ms = random_time_after(rng, time_ms, median_minutes=90)
            town.pay(repaid_ms, guest, person, rng.typed_amount(share), "split_bill")
    # A coffee, or a share of a parking fee.
    for day in rng.draw_event_days(0.006, first_day, TOTAL_DAYS):
        amount = rng.typed_amount(rng.log_normal(3, 0.8))
        town.pay(random_time(rng, day), person, rng.choice(friends), amount, "friends")
    for day in rng.draw_event_days(0.0012, first_day, TOTAL_DAYS):
        friend = rng.choice(friends)
        amount = rng.typed_amount(rng.log_normal(700, 1.0))
        if town.pay(random_time(rng, day), person, friend, amount, "loan"):
            town.pay(random_time(rng, day + rng.integer(3, 50)), friend, person, amount, "loan")


def _add_savings(town: SimulatedTown, person: int, income: float) -> int | None:
    """Give some individuals a savings account with regular transfers, and return it."""
    rng = town.rng
    if not rng.chance(0.09):
        return None
    is_new = rng.chance(0.15)
    opened_ms = random_time(rng, rng.integer(0, 85)) if is_new else None
    account = town.open("person", opened_ms)
    town.holders[account] = town.holders[account]._replace(name=town.holders[person].name)
    monthly_minor = rng.typed_amount(income * rng.uniform(0.04, 0.25))
    for day in monthly_days(rng.integer(1, 28)):
        town.pay(random_time(rng, day, BATCH), person, account, monthly_minor, "savings")
    for day in rng.draw_event_days(0.025, 0, TOTAL_DAYS):
        payer, payee = rng.sample((person, account), 2)
        time_ms = random_time(rng, day)
        amount = rng.typed_amount(rng.log_normal(1200, 1.2))
        town.pay(time_ms, payer, payee, amount, "savings")
    if is_new or rng.chance(0.12):  # a lump sum, moved in parts because of a daily limit
        start_day = max(town.first_day(account), 0 if is_new else rng.integer(0, 87))
        instalment_minor = rng.typed_amount(
            rng.choice((2500, 5000, 5000, 9000, 9500, 9900, 10_000))
        )
        for day in range(start_day, start_day + rng.integer(1, 3)):
            town.pay(random_time(rng, day), person, account, instalment_minor, "savings")
    return account


def _add_large_purchases(town: SimulatedTown, person: int, savings_account: int | None) -> None:
    """Add occasional large purchases, some of them funded from savings or by a relative."""
    rng = town.rng
    for day in rng.draw_event_days(0.005, town.first_day(person), TOTAL_DAYS):
        seller = rng.choice(town.dealers if rng.chance(0.7) else town.residents)
        time_ms = random_time(rng, day)
        dollars = rng.log_normal(3200, 1.1)
        if savings_account is not None:
            town.pay(time_ms, savings_account, person, rng.typed_amount(dollars), "savings")
        elif rng.chance(0.15):
            town.pay(
                time_ms, rng.choice(town.residents), person, rng.typed_amount(dollars), "family"
            )
        if rng.chance(0.15):  # a small payment first, to check the account details
            trial_minor = rng.typed_amount(rng.log_normal(3, 1.0))
            town.pay(time_ms, person, seller, trial_minor, "large_purchase")
        purchase_ms = random_time_after(rng, time_ms, median_minutes=40)
        town.pay(purchase_ms, person, seller, rng.typed_amount(dollars), "large_purchase")


def _add_family_support(town: SimulatedTown, person: int, income: float) -> None:
    rng = town.rng
    relative = rng.choice(rng.choice((town.residents, town.residents, town.newcomers)))
    dollars = income * rng.uniform(0.02, 0.12)
    growth = rng.choice((1.0, 1.0, 1.0, 1.12))
    first_day = rng.integer(0, 80) if rng.chance(0.3) else rng.integer(0, 6)
    for day in range(first_day, TOTAL_DAYS, rng.choice((7, 14, 30))):
        amount = rng.typed_amount(dollars * (rng.uniform(2, 6) if rng.chance(0.08) else 1))
        town.pay(random_time(rng, day + rng.integer(0, 2)), person, relative, amount, "family")
        dollars *= growth


def _add_investments(town: SimulatedTown, person: int, income: float) -> None:
    rng = town.rng
    exchange = rng.choice(town.exchanges)
    for day in rng.draw_event_days(rng.log_normal(0.06, 0.6), 0, TOTAL_DAYS):
        payer, payee = (person, exchange) if rng.chance(0.8) else (exchange, person)
        amount = rng.typed_amount(rng.log_normal(income * 0.16, 1.3))
        town.pay(random_time(rng, day), payer, payee, amount, "investment_or_remittance")


def _add_group_collection(town: SimulatedTown) -> None:
    """An organiser collects for a gift or a group trip, then spends the total."""
    rng = town.rng
    organiser = rng.choice(town.residents)
    start_day = rng.integer(-4, TOTAL_DAYS - 1)
    share_dollars = rng.log_normal(25 if rng.chance(0.75) else 260, 0.5)
    total_minor = 0
    for giver in rng.sample(town.residents, rng.integer(5, 24)):
        amount = rng.typed_amount(rng.log_normal(share_dollars, 0.3))
        time_ms = random_time(rng, start_day + rng.choose_popular(range(5)))
        if town.pay(time_ms, giver, organiser, amount, "collection"):
            total_minor += amount
    if total_minor:
        merchant = rng.choice(town.online_merchants + town.dealers)
        town.pay(random_time(rng, start_day + 5), organiser, merchant, total_minor, "collection")


def _add_private_sales(town: SimulatedTown) -> None:
    """An individual sells furniture or tickets to several strangers within days."""
    rng = town.rng
    seller = rng.choice(town.newcomers if rng.chance(0.3) else town.residents)
    start = rng.integer(town.first_day(seller), TOTAL_DAYS - 1)
    median = rng.log_normal(120, 0.7)
    for buyer in rng.sample(town.residents, rng.integer(3, 14)):
        time = random_time(rng, start + rng.integer(0, 8))
        town.pay(time, buyer, seller, rng.typed_amount(rng.log_normal(median, 0.6)), "private_sale")


def _add_rarely_used_activity(town: SimulatedTown, account: int) -> None:
    """Add the occasional deposits and bursts of spending of a rarely used account."""
    rng = town.rng
    relative = rng.choice(town.residents)
    for day in rng.draw_event_days(rng.choice((0.0, 0.006, 0.015, 0.04)), 0, TOTAL_DAYS):
        time_ms = random_time(rng, day, rng.choice((WAKING, OFFICE)))
        if rng.chance(0.3):
            deposit_minor = rng.typed_amount(rng.log_normal(300, 1.2))
            town.pay(time_ms, relative, account, deposit_minor, "rare_use")
            continue
        for _ in range(rng.choose_popular((1, 2, 3))):
            payee = rng.choice((relative, rng.choice(town.shops), rng.choice(town.dealers)))
            town.pay(
                time_ms, account, payee, rng.typed_amount(rng.log_normal(350, 1.5)), "rare_use"
            )
            time_ms = random_time_after(rng, time_ms, 20)
