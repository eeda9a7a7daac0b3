"""Runs the scenarios, then assigns ids and opening balances."""

from bisect import bisect_left

from tallystick.services.fraud.reference_month.businesses import add_business_payments, add_payroll
from tallystick.services.fraud.reference_month.cases import add_fraud_cases
from tallystick.services.fraud.reference_month.draws import RandomSource
from tallystick.services.fraud.reference_month.households import add_households
from tallystick.services.fraud.reference_month.records import Account, Month, Payment
from tallystick.services.fraud.reference_month.timeline import END_MS, START_MS, TEST_START_MS
from tallystick.services.fraud.reference_month.town import SimulatedTown

DEFAULT_SEED = 1
SCALE_MIN = 0.05  # a smaller town has too few accounts to fill every role
SCALE_MAX = 1.0


def generate_month(*, seed: int = DEFAULT_SEED, scale: float = 1.0) -> Month:
    """Generate the warm-up history and the test month. Equal arguments give equal results.

    Args:
        seed: Selects the town. The default seed at full scale gives the frozen reference month.
        scale: The town's size relative to about 2,000 accounts, from 0.05 to 1. A small town has
            the same share of fraud, so it may lack some fraud patterns.

    Returns:
        The accounts and their payments in time order.

    Raises:
        ValueError: The scale is out of range.
    """
    if not SCALE_MIN <= scale <= SCALE_MAX:
        raise ValueError(f"scale must be between {SCALE_MIN} and {SCALE_MAX}, got {scale}")
    town = SimulatedTown(RandomSource(seed), scale)
    add_households(town, add_payroll(town))
    add_business_payments(town)
    add_fraud_cases(town)
    town.transfers.sort(key=lambda transfer: transfer.time_ms)
    accounts = _build_accounts(town)
    payments = _build_payments(town, accounts)
    split = bisect_left(payments, TEST_START_MS, key=lambda payment: payment.time_ms)
    return Month(
        accounts=tuple(sorted(accounts, key=lambda account: account.id)),
        warm_up=payments[:split],
        test=payments[split:],
        warm_up_start_ms=START_MS,
        test_start_ms=TEST_START_MS,
        test_end_ms=END_MS,
    )


def _build_accounts(town: SimulatedTown) -> list[Account]:
    """Fund each account's deepest shortfall plus a reserve. Shuffled ids conceal the roles."""
    count = len(town.holders)
    balances = [0] * count
    lowest_balances = [0] * count
    for transfer in town.transfers:
        payer = transfer.payer
        balances[payer] -= transfer.amount_minor
        balances[transfer.payee] += transfer.amount_minor
        lowest_balances[payer] = min(lowest_balances[payer], balances[payer])
    numbers = town.rng.sample(range(1, count + 1), count)
    accounts = []
    for holder, number, lowest_minor in zip(town.holders, numbers, lowest_balances, strict=True):
        bank, kind, name, opened_ms = holder
        reserve_minor = int(town.rng.log_normal(150_000 if kind == "person" else 2_000_000, 1.0))
        accounts.append(
            Account(f"a{number:04}", bank, kind, name, opened_ms, reserve_minor - lowest_minor)
        )
    return accounts


def _build_payments(town: SimulatedTown, accounts: list[Account]) -> tuple[Payment, ...]:
    """Number the payments in time order, so that an id reveals nothing about the label."""
    payments = []
    for number, transfer in enumerate(town.transfers, start=1):
        payer = accounts[transfer.payer]
        payee = accounts[transfer.payee]
        payments.append(
            Payment(
                time_ms=transfer.time_ms,
                id=f"p{number:06}",
                payer=payer.id,
                payee=payee.id,
                payer_bank=payer.bank,
                payee_bank=payee.bank,
                payer_kind=payer.kind,
                payee_kind=payee.kind,
                amount_minor=transfer.amount_minor,
                is_fraud=bool(transfer.case),
                pattern=transfer.pattern,
                case=transfer.case,
            )
        )
    return tuple(payments)
