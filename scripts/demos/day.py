"""Generates `day.csv`, one day of payments between the customers of four banks. The same seed
always produces the same file.

The final balances do not depend on the order in which the network settles the payments. A rejected
payment is either rejected in every order, or is one of several identical payments between the same
two accounts, so it does not matter which of them fails.

`demos/bank_clients.py` turns the rows into transactions, and `demos/expected_balances.py` computes
the expected result.
"""

import argparse
import csv
import hashlib
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

BANKS = ("bank-a", "bank-b", "bank-c", "bank-d")
ACCOUNTS_PER_BANK = 80
ASSETS = ("USD", "EUR")
CENTRAL_BANK = "central-bank"
COLUMNS = ("time", "id", "payer", "receiver", "asset", "amount", "remark")

CAP_MINOR = 1_000_000_00
"""The maximum amount of one payment (rule R01 in the demo's genesis document), in minor units."""
ROLLING_MINOR = 5_000_000_00
"""The maximum that one account may send per asset in 24 hours (rule R04 in the demo's genesis
document), in minor units.
"""

ORDINARY_PAYMENTS = 5_200
REMARKS = (
    "rent",
    "invoice",
    "payroll",
    "supplier",
    "insurance",
    "utilities",
    "tuition",
    "freight",
    "refund",
    "dues",
)


@dataclass(frozen=True, slots=True)
class PaymentRow:
    payer: str
    receiver: str
    asset: str
    amount_minor: int
    remark: str
    id: str = ""
    time: str = ""


def list_account_names() -> list[str]:
    return [f"{bank}/{number:03}" for bank in BANKS for number in range(1, ACCOUNTS_PER_BANK + 1)]


def generate_ordinary_payments(
    rng: random.Random, account_names: list[str]
) -> Iterator[PaymentRow]:
    """Yield payments between random accounts: many small ones and a few large ones."""
    for _ in range(ORDINARY_PAYMENTS):
        payer, receiver = rng.sample(account_names, 2)
        amount_minor = int(min(rng.lognormvariate(9.5, 1.4), 2_500_000)) + 100
        yield PaymentRow(payer, receiver, rng.choice(ASSETS), amount_minor, rng.choice(REMARKS))


def generate_over_cap_payments(
    rng: random.Random, account_names: list[str]
) -> Iterator[PaymentRow]:
    """Yield payments from funded accounts that exceed the per-payment limit, and so are always
    rejected.
    """
    for number in range(40):
        payer, receiver = rng.sample(account_names, 2)
        amount_minor = CAP_MINOR + 1 + 7_919 * number
        yield PaymentRow(
            payer, receiver, ASSETS[number % 2], amount_minor, "over the cap of one payment"
        )


def generate_over_limit_payments(account_names: list[str]) -> Iterator[PaymentRow]:
    """Yield seven equal payments from each of four accounts, of which two exceed the 24-hour
    limit.
    """
    share_minor = ROLLING_MINOR // 5
    for number in range(4):
        for _ in range(7):
            yield PaymentRow(
                account_names[2 * number],
                account_names[2 * number + 1],
                "USD",
                share_minor,
                "over the limit of 24 hours",
            )


def generate_unfunded_payments(
    rng: random.Random, unfunded_accounts: list[str], account_names: list[str]
) -> Iterator[PaymentRow]:
    """Yield payments from accounts that never receive any funds."""
    for number in range(120):
        amount_minor = rng.randrange(10_00, 900_00)
        yield PaymentRow(
            unfunded_accounts[number % len(unfunded_accounts)],
            rng.choice(account_names),
            ASSETS[number % 2],
            amount_minor,
            "not funded",
        )


def generate_underfunded_payments(
    underfunded_accounts: list[str], account_names: list[str]
) -> Iterator[PaymentRow]:
    """Yield five equal payments from each account in `underfunded_accounts`, which has funds for
    only three.
    """
    for number, payer in enumerate(underfunded_accounts):
        for _ in range(5):
            yield PaymentRow(
                payer, account_names[number], "EUR", 250_00, "funded for three of five"
            )


def generate_issuances(
    lines: list[PaymentRow], underfunded_accounts: list[str]
) -> Iterator[PaymentRow]:
    """Yield the central bank's opening issuances, which fund each payer's ordinary payments."""
    required_minor: dict[tuple[str, str], int] = {}
    for line in lines:
        if line.remark == "not funded" or line.payer in underfunded_accounts:
            continue
        key = (line.payer, line.asset)
        required_minor[key] = required_minor.get(key, 0) + line.amount_minor
    required_minor |= {(payer, "EUR"): 3 * 250_00 for payer in underfunded_accounts}
    for (name, asset), amount_minor in sorted(required_minor.items()):
        rounded_minor = (
            amount_minor
            if name in underfunded_accounts
            else -(-amount_minor // 1_000_00) * 1_000_00
        )
        yield PaymentRow(CENTRAL_BANK, name, asset, rounded_minor, "issue")


def generate_day(seed: int) -> list[PaymentRow]:
    rng = random.Random(seed)
    account_names = list_account_names()
    unfunded_accounts = account_names[::40]
    underfunded_accounts = account_names[20::40]
    account_names = [name for index, name in enumerate(account_names) if index % 20]
    capped_accounts, account_names = account_names[:8], account_names[8:]
    lines = [
        *generate_ordinary_payments(rng, account_names),
        *generate_over_cap_payments(rng, account_names),
        *generate_over_limit_payments(capped_accounts),
        *generate_unfunded_payments(rng, unfunded_accounts, account_names),
        *generate_underfunded_payments(underfunded_accounts, account_names),
    ]
    issuances = list(generate_issuances(lines, underfunded_accounts))
    rng.shuffle(lines)
    lines = assign_ids_and_times(lines)
    duplicates = rng.sample([line for line in lines if line.payer in set(account_names)], 90)
    # The first 60 are exact duplicates and share one receipt with the original. The last 30 reuse
    # the id with a different remark, so only one of the pair may settle. Payer, payee and amount
    # are equal, so it does not matter which.
    duplicates = duplicates[:60] + [
        replace(line, remark=line.remark + " (sent again)") for line in duplicates[60:]
    ]
    for line in duplicates:
        lines.insert(rng.randrange(len(lines)), line)
    opening = [
        replace(line, time="07:00:00", id=f"I{number:04}")
        for number, line in enumerate(issuances, 1)
    ]
    return opening + lines


def assign_ids_and_times(lines: list[PaymentRow]) -> list[PaymentRow]:
    """Assign sequential ids and times from 08:00:00 to 18:00:00 to the payments."""
    step_s = 36_000 / len(lines)
    return [
        replace(line, id=f"P{number:04}", time=format_time(28_800 + int(step_s * (number - 1))))
        for number, line in enumerate(lines, 1)
    ]


def format_time(seconds: int) -> str:
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"


def write_csv(path: Path, lines: list[PaymentRow]) -> None:
    with path.open("w", encoding="ascii", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(COLUMNS)
        for line in lines:
            amount = f"{line.amount_minor // 100}.{line.amount_minor % 100:02}"
            writer.writerow(
                (line.time, line.id, line.payer, line.receiver, line.asset, amount, line.remark)
            )


def main() -> None:
    parser = argparse.ArgumentParser(description="Generate the CSV file of payments for the demo.")
    parser.add_argument("--seed", type=int, default=1826)
    parser.add_argument("--out", type=Path, default=Path(__file__).with_name("day.csv"))
    options = parser.parse_args()
    write_csv(options.out, generate_day(options.seed))
    print(options.out, hashlib.sha256(options.out.read_bytes()).hexdigest())


if __name__ == "__main__":
    main()
