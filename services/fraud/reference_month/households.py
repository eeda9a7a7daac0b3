"""Legitimate payments by individuals, including those that resemble fraud. Medians are dollars."""

from tallystick.services.fraud.reference_month.timeline import (
    BATCH,
    LATE,
    OFFICE,
    TOTAL_DAYS,
    WAKING,
    business_day,
    later,
    moment,
    monthly,
)
from tallystick.services.fraud.reference_month.town import Town


def add_households(town: Town, incomes: dict[int, float]) -> None:
    """Add the spending of every individual, given their monthly incomes in dollars."""
    draws = town.draws
    people = list(incomes)
    for position, (person, income) in enumerate(incomes.items()):
        # Neighbours in the list share friends, so that social circles overlap.
        friends = [people[(position + draws.integer(-9, 9)) % len(people)] for _ in range(5)]
        friends.append(draws.choice(people))
        _bills(town, person, income)
        _shopping(town, person, income)
        _services(town, person)
        _friends(town, person, friends)
        _large_purchases(town, person, _savings(town, person, income))
        if draws.chance(0.14):
            _family_support(town, person, income)
        if draws.chance(0.13):
            _investments(town, person, income)
    for _ in range(town.count(60)):
        _collection(town)
    for _ in range(town.count(24)):
        _private_sales(town)
    for account in town.rarely_used:
        _rare_use(town, account)
    for account in town.newcomers:
        time = moment(draws, town.first_day(account))
        amount = draws.typed(draws.skewed(900, 1.3))
        town.pay(time, draws.choice(town.residents), account, amount, "first_deposit")


def _bills(town: Town, person: int, income: float) -> None:
    draws = town.draws
    if draws.chance(0.6):
        landlord, rent = draws.choice(town.landlords), draws.typed(income * draws.uniform(0.2, 0.4))
        hours = draws.choice((BATCH, WAKING))
        for day in monthly(draws.choice((1, 1, 1, 2, 3, 15))):
            if draws.chance(0.025):  # a move: a new landlord and a security deposit
                landlord, rent = draws.choice(town.landlords), draws.typed(income * 0.33)
                town.pay(moment(draws, day - draws.integer(3, 12)), person, landlord, rent, "rent")
            delay = draws.integer(1, 5) if draws.chance(0.12) else 0
            town.pay(moment(draws, day + delay, hours), person, landlord, rent, "rent")
    for utility in draws.sample(town.utilities, draws.integer(1, 4)):
        usual, is_fixed = draws.price(draws.skewed(80, 0.6)), draws.chance(0.4)
        hours = draws.choice((BATCH, WAKING))
        for day in monthly(draws.integer(1, 28)):
            amount = usual if is_fixed else int(draws.skewed(usual, 0.2))
            town.pay(moment(draws, business_day(day), hours), person, utility, amount, "utility")


def _shopping(town: Town, person: int, income: float) -> None:
    draws = town.draws
    first, activity = town.first_day(person), draws.skewed(1.0, 0.55)
    hours = LATE if draws.chance(0.1) else WAKING
    basket = 18 + income / 300
    favourites = [draws.popular(town.shops) for _ in range(draws.integer(3, 8))]
    for day in draws.days(0.39 * activity, first, TOTAL_DAYS):
        shop = draws.popular(favourites) if draws.chance(0.85) else draws.choice(town.shops)
        time = moment(draws, day, hours)
        town.pay(time, person, shop, draws.price(draws.skewed(basket, 0.9)), "shop")
        if draws.chance(0.1):  # another stop on the same trip
            amount = draws.price(draws.skewed(basket, 0.9))
            town.pay(later(draws, time, 15), person, draws.popular(town.shops), amount, "shop")
    for day in draws.days(0.12 * activity, first, TOTAL_DAYS):
        merchant = draws.popular(town.online_merchants)
        amount = draws.price(draws.skewed(basket * 1.8, 1.15))
        town.pay(moment(draws, day, hours), person, merchant, amount, "online_purchase")
    for day in draws.days(0.012, first, TOTAL_DAYS):
        amount = draws.typed(draws.skewed(130, 1.1))
        seller = draws.choice(town.residents)
        town.pay(moment(draws, day, hours), person, seller, amount, "private_sale")


def _services(town: Town, person: int) -> None:
    """Childcare, lessons and repairs, bought from firms and from self-employed individuals."""
    draws = town.draws
    providers = town.dealers + town.suppliers + town.residents[-town.count(90) :]
    regular = draws.sample(providers, 2)
    for day in draws.days(draws.skewed(0.085, 0.6), town.first_day(person), TOTAL_DAYS):
        provider = draws.popular(regular) if draws.chance(0.75) else draws.choice(providers)
        amount = draws.typed(draws.skewed(230, 0.9))
        town.pay(moment(draws, day), person, provider, amount, "services")


def _friends(town: Town, person: int, friends: list[int]) -> None:
    draws = town.draws
    first, activity = town.first_day(person), draws.skewed(1.0, 0.7)
    for day in draws.days(0.045 * activity, first, TOTAL_DAYS):
        amount = draws.typed(draws.skewed(40, 1.1))
        town.pay(moment(draws, day), person, draws.popular(friends), amount, "friends")
    for day in draws.days(0.015 * activity, first, TOTAL_DAYS):
        time, share = moment(draws, day, LATE), draws.skewed(30, 0.7)
        guests = draws.sample(friends, draws.integer(1, 5))
        bill = draws.price(share * (len(guests) + 1))
        town.pay(time, person, draws.choice(town.shops), bill, "shop")
        for guest in dict.fromkeys(guests):
            town.pay(later(draws, time, 90), guest, person, draws.typed(share), "split_bill")
    for day in draws.days(0.006, first, TOTAL_DAYS):  # a coffee, or a share of a parking fee
        amount = draws.typed(draws.skewed(3, 0.8))
        town.pay(moment(draws, day), person, draws.choice(friends), amount, "friends")
    for day in draws.days(0.0012, first, TOTAL_DAYS):
        friend, amount = draws.choice(friends), draws.typed(draws.skewed(700, 1.0))
        if town.pay(moment(draws, day), person, friend, amount, "loan"):
            town.pay(moment(draws, day + draws.integer(3, 50)), friend, person, amount, "loan")


def _savings(town: Town, person: int, income: float) -> int | None:
    """Give some individuals a savings account with regular transfers, and return it."""
    draws = town.draws
    if not draws.chance(0.09):
        return None
    is_new = draws.chance(0.15)
    account = town.open("person", moment(draws, draws.integer(0, 85)) if is_new else None)
    town.holders[account] = town.holders[account]._replace(name=town.holders[person].name)
    regular = draws.typed(income * draws.uniform(0.04, 0.25))
    for day in monthly(draws.integer(1, 28)):
        town.pay(moment(draws, day, BATCH), person, account, regular, "savings")
    for day in draws.days(0.025, 0, TOTAL_DAYS):
        payer, payee = draws.sample((person, account), 2)
        town.pay(moment(draws, day), payer, payee, draws.typed(draws.skewed(1200, 1.2)), "savings")
    if is_new or draws.chance(0.12):  # a lump sum, moved in parts because of a daily limit
        start = max(town.first_day(account), 0 if is_new else draws.integer(0, 87))
        part = draws.typed(draws.choice((2500, 5000, 5000, 9000, 9500, 9900, 10_000)))
        for day in range(start, start + draws.integer(1, 3)):
            town.pay(moment(draws, day), person, account, part, "savings")
    return account


def _large_purchases(town: Town, person: int, savings: int | None) -> None:
    draws = town.draws
    for day in draws.days(0.005, town.first_day(person), TOTAL_DAYS):
        seller = draws.choice(town.dealers if draws.chance(0.7) else town.residents)
        time, dollars = moment(draws, day), draws.skewed(3200, 1.1)
        if savings is not None:
            town.pay(time, savings, person, draws.typed(dollars), "savings")
        elif draws.chance(0.15):
            town.pay(time, draws.choice(town.residents), person, draws.typed(dollars), "family")
        if draws.chance(0.15):  # a small payment first, to check the account details
            town.pay(time, person, seller, draws.typed(draws.skewed(3, 1.0)), "large_purchase")
        town.pay(later(draws, time, 40), person, seller, draws.typed(dollars), "large_purchase")


def _family_support(town: Town, person: int, income: float) -> None:
    draws = town.draws
    relative = draws.choice(draws.choice((town.residents, town.residents, town.newcomers)))
    dollars, growth = income * draws.uniform(0.02, 0.12), draws.choice((1.0, 1.0, 1.0, 1.12))
    first = draws.integer(0, 80) if draws.chance(0.3) else draws.integer(0, 6)
    for day in range(first, TOTAL_DAYS, draws.choice((7, 14, 30))):
        amount = draws.typed(dollars * (draws.uniform(2, 6) if draws.chance(0.08) else 1))
        town.pay(moment(draws, day + draws.integer(0, 2)), person, relative, amount, "family")
        dollars *= growth


def _investments(town: Town, person: int, income: float) -> None:
    draws = town.draws
    exchange = draws.choice(town.exchanges)
    for day in draws.days(draws.skewed(0.06, 0.6), 0, TOTAL_DAYS):
        payer, payee = (person, exchange) if draws.chance(0.8) else (exchange, person)
        amount = draws.typed(draws.skewed(income * 0.16, 1.3))
        town.pay(moment(draws, day), payer, payee, amount, "investment_or_remittance")


def _collection(town: Town) -> None:
    """An organiser collects for a gift or a group trip, then spends the total."""
    draws = town.draws
    organiser, start = draws.choice(town.residents), draws.integer(-4, TOTAL_DAYS - 1)
    share, total = draws.skewed(25 if draws.chance(0.75) else 260, 0.5), 0
    for giver in draws.sample(town.residents, draws.integer(5, 24)):
        amount = draws.typed(draws.skewed(share, 0.3))
        time = moment(draws, start + draws.popular(range(5)))
        if town.pay(time, giver, organiser, amount, "collection"):
            total += amount
    if total:
        merchant = draws.choice(town.online_merchants + town.dealers)
        town.pay(moment(draws, start + 5), organiser, merchant, total, "collection")


def _private_sales(town: Town) -> None:
    """An individual sells furniture or tickets to several strangers within days."""
    draws = town.draws
    seller = draws.choice(town.newcomers if draws.chance(0.3) else town.residents)
    start, median = draws.integer(town.first_day(seller), TOTAL_DAYS - 1), draws.skewed(120, 0.7)
    for buyer in draws.sample(town.residents, draws.integer(3, 14)):
        time = moment(draws, start + draws.integer(0, 8))
        town.pay(time, buyer, seller, draws.typed(draws.skewed(median, 0.6)), "private_sale")


def _rare_use(town: Town, account: int) -> None:
    draws = town.draws
    relative = draws.choice(town.residents)
    for day in draws.days(draws.choice((0.0, 0.006, 0.015, 0.04)), 0, TOTAL_DAYS):
        time = moment(draws, day, draws.choice((WAKING, OFFICE)))
        if draws.chance(0.3):
            town.pay(time, relative, account, draws.typed(draws.skewed(300, 1.2)), "rare_use")
            continue
        for _ in range(draws.popular((1, 2, 3))):
            payee = draws.choice((relative, draws.choice(town.shops), draws.choice(town.dealers)))
            town.pay(time, account, payee, draws.typed(draws.skewed(350, 1.5)), "rare_use")
            time = later(draws, time, 20)
