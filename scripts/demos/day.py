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

ORDINARY = 5_200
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
class Line:
    payer: str
    receiver: str
    asset: str
    amount_minor: int
    remark: str
    id: str = ""
    time: str = ""


def accounts() -> list[str]:
    return [f"{bank}/{number:03}" for bank in BANKS for number in range(1, ACCOUNTS_PER_BANK + 1)]


def ordinary(dice: random.Random, names: list[str]) -> Iterator[Line]:
    """Yield payments between random accounts: many small ones and a few large ones."""
    for _ in range(ORDINARY):
        payer, receiver = dice.sample(names, 2)
        amount_minor = int(min(dice.lognormvariate(9.5, 1.4), 2_500_000)) + 100
        yield Line(payer, receiver, dice.choice(ASSETS), amount_minor, dice.choice(REMARKS))


def over_cap(dice: random.Random, names: list[str]) -> Iterator[Line]:
    """Yield payments from funded accounts that exceed the per-payment limit, and so are always
    rejected.
    """
    for number in range(40):
        payer, receiver = dice.sample(names, 2)
        amount_minor = CAP_MINOR + 1 + 7_919 * number
        yield Line(payer, receiver, ASSETS[number % 2], amount_minor, "over the cap of one payment")


def over_rolling_limit(names: list[str]) -> Iterator[Line]:
    """Yield seven equal payments from each of four accounts, of which two exceed the 24-hour
    limit.
    """
    share_minor = ROLLING_MINOR // 5
    for number in range(4):
        for _ in range(7):
            yield Line(
                names[2 * number],
                names[2 * number + 1],
                "USD",
                share_minor,
                "over the limit of 24 hours",
            )


def unfunded(dice: random.Random, poor: list[str], names: list[str]) -> Iterator[Line]:
    """Yield payments from accounts that never receive any funds."""
    for number in range(120):
        amount_minor = dice.randrange(10_00, 900_00)
        yield Line(
            poor[number % len(poor)],
            dice.choice(names),
            ASSETS[number % 2],
            amount_minor,
            "not funded",
        )


def half_funded(thin: list[str], names: list[str]) -> Iterator[Line]:
    """Yield five equal payments from each account in `thin`, which has funds for only three."""
    for number, payer in enumerate(thin):
        for _ in range(5):
            yield Line(payer, names[number], "EUR", 250_00, "funded for three of five")


def issues(lines: list[Line], thin: list[str]) -> Iterator[Line]:
    """Yield the central bank's opening issuances, which fund each payer's ordinary payments."""
    need: dict[tuple[str, str], int] = {}
    for line in lines:
        if line.remark == "not funded" or line.payer in thin:
            continue
        key = (line.payer, line.asset)
        need[key] = need.get(key, 0) + line.amount_minor
    need |= {(payer, "EUR"): 3 * 250_00 for payer in thin}
    for (name, asset), amount_minor in sorted(need.items()):
        rounded = amount_minor if name in thin else -(-amount_minor // 1_000_00) * 1_000_00
        yield Line(CENTRAL_BANK, name, asset, rounded, "issue")


def day(seed: int) -> list[Line]:
    dice = random.Random(seed)
    names = accounts()
    poor, thin, names = names[::40], names[20::40], [n for i, n in enumerate(names) if i % 20]
    capped, names = names[:8], names[8:]
    lines = [
        *ordinary(dice, names),
        *over_cap(dice, names),
        *over_rolling_limit(capped),
        *unfunded(dice, poor, names),
        *half_funded(thin, names),
    ]
    morning = list(issues(lines, thin))
    dice.shuffle(lines)
    lines = stamped(lines)
    twice = dice.sample([line for line in lines if line.payer in set(names)], 90)
    # The first 60 are exact duplicates and share one receipt with the original. The last 30 reuse
    # the id with a different remark, so only one of the pair may settle. Payer, payee and amount
    # are equal, so it does not matter which.
    twice = twice[:60] + [
        replace(line, remark=line.remark + " (sent again)") for line in twice[60:]
    ]
    for line in twice:
        lines.insert(dice.randrange(len(lines)), line)
    opening = [replace(line, time="07:00:00", id=f"I{at:04}") for at, line in enumerate(morning, 1)]
    return opening + lines


def stamped(lines: list[Line]) -> list[Line]:
    """Assign sequential ids and times from 08:00:00 to 18:00:00 to the payments."""
    step = 36_000 / len(lines)
    return [
        replace(line, id=f"P{at:04}", time=clock(28_800 + int(step * (at - 1))))
        for at, line in enumerate(lines, 1)
    ]


def clock(seconds: int) -> str:
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"


def write(path: Path, lines: list[Line]) -> None:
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
    write(options.out, day(options.seed))
    print(options.out, hashlib.sha256(options.out.read_bytes()).hexdigest())


if __name__ == "__main__":
    main()
