"""Computes the expected result of the demo's day of payments from the CSV file alone.

This module imports nothing from Tallystick, so it is an independent check of the ledger. Amounts
are parsed from text into integer minor units. The result does not depend on the order of the rows:
`demos/day.py` generates the file that way, and a test shuffles it.
"""

import csv
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

ISSUER = "central-bank"


@dataclass(frozen=True, slots=True)
class Row:
    """One row of the CSV file. `amount_minor` is in hundredths of the asset's unit."""

    id: str
    payer: str
    receiver: str
    asset: str
    amount_minor: int
    remark: str

    @property
    def message(self) -> tuple[str, ...]:
        """The fields that identify a payment. Rows that agree on all of them are duplicates."""
        return (self.payer, self.id, self.receiver, self.asset, str(self.amount_minor), self.remark)


@dataclass(slots=True)
class ExpectedTotals:
    balances: Counter[tuple[str, str]] = field(default_factory=Counter)
    """Balance in minor units, by (account, asset)."""
    supply: Counter[str] = field(default_factory=Counter)
    settled: int = 0
    rejected: Counter[str] = field(default_factory=Counter)
    repeated: int = 0
    """The number of rows that exactly duplicate an earlier row."""


def parse_minor(text: str) -> int:
    """Convert an unsigned amount with two decimals to minor units ('12.34' → 1234), without using
    floats.
    """
    whole, point, cents = text.partition(".")
    if not (whole.isdecimal() and point and len(cents) == 2 and cents.isdecimal()):
        raise ValueError(f"amount must have exactly two decimals: {text!r}")
    return int(whole) * 100 + int(cents)


def read_rows(path: Path) -> Iterator[Row]:
    with path.open(encoding="ascii", newline="") as file:
        for row in csv.DictReader(file):
            parties, amount_minor = (row["payer"], row["receiver"]), parse_minor(row["amount"])
            yield Row(row["id"], *parties, row["asset"], amount_minor, row["remark"])


def compute_expected_totals(
    rows: Iterable[Row], cap_minor: int, rolling_minor: int
) -> ExpectedTotals:
    """Apply the rows in order under the rules of the demo network, and return the totals.

    A payment is at most `cap_minor`, and an account sends at most `rolling_minor` per day and
    asset. Balances cannot be negative, and a payer cannot reuse an idempotency key.
    """
    totals = ExpectedTotals()
    first_seen: dict[tuple[str, str], tuple[str, ...]] = {}
    sent_minor = Counter[tuple[str, str]]()
    for row in rows:
        key, debit = (row.payer, row.id), (row.payer, row.asset)
        if first_seen.get(key) == row.message:
            totals.repeated += 1
        elif first_seen.setdefault(key, row.message) != row.message:
            totals.rejected["ID_TAKEN"] += 1
        elif row.payer == ISSUER:
            totals.supply[row.asset] += row.amount_minor
            credit_payee(totals, row)
        elif row.amount_minor > cap_minor:
            totals.rejected["CAP_PER_PAYMENT"] += 1
        elif sent_minor[debit] + row.amount_minor > rolling_minor:
            totals.rejected["ROLLING_TOTAL"] += 1
        elif totals.balances[debit] < row.amount_minor:
            totals.rejected["INSUFFICIENT_FUNDS"] += 1
        else:
            totals.balances[debit] -= row.amount_minor
            sent_minor[debit] += row.amount_minor
            credit_payee(totals, row)
    return totals


def credit_payee(totals: ExpectedTotals, row: Row) -> None:
    totals.balances[row.receiver, row.asset] += row.amount_minor
    totals.settled += 1
