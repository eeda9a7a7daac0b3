"""Computes the expected result of the demo's day of payments from the CSV file alone.

This module imports nothing from Tallystick, so it is an independent check of the ledger. Amounts
are parsed from text into integer minor units. The result does not depend on the order of the rows:
`demos/day.py` generates the file that way, and a test shuffles it.
"""

import csv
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
    balances: dict[tuple[str, str], int] = field(default_factory=dict)
    """Balance in minor units, by (account, asset)."""
    supply: dict[str, int] = field(default_factory=dict)
    settled: int = 0
    rejected: dict[str, int] = field(default_factory=dict)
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
            yield Row(
                row["id"],
                row["payer"],
                row["receiver"],
                row["asset"],
                parse_minor(row["amount"]),
                row["remark"],
            )


def compute_expected_totals(
    rows: Iterable[Row], cap_minor: int, rolling_minor: int
) -> ExpectedTotals:
    """Apply the rows in order under the rules of the demo network, and return the totals.

    A payment is at most `cap_minor`, and an account sends at most `rolling_minor` per day and
    asset. Balances cannot be negative, and a payer cannot reuse an idempotency key.
    """
    totals = ExpectedTotals()
    first_seen: dict[tuple[str, str], tuple[str, ...]] = {}
    sent_minor: dict[tuple[str, str], int] = {}
    for row in rows:
        key = (row.payer, row.id)
        if first_seen.get(key) == row.message:
            totals.repeated += 1
            continue
        is_id_reused = first_seen.setdefault(key, row.message) != row.message
        reason = (
            "ID_TAKEN"
            if is_id_reused
            else find_reject_reason(row, totals, sent_minor, cap_minor, rolling_minor)
        )
        if reason:
            totals.rejected[reason] = totals.rejected.get(reason, 0) + 1
        else:
            apply_payment(row, totals, sent_minor)
    return totals


def find_reject_reason(
    row: Row,
    totals: ExpectedTotals,
    sent_minor: dict[tuple[str, str], int],
    cap_minor: int,
    rolling_minor: int,
) -> str | None:
    key = (row.payer, row.asset)
    if row.payer == ISSUER:
        return None
    if row.amount_minor > cap_minor:
        return "CAP_PER_PAYMENT"
    if sent_minor.get(key, 0) + row.amount_minor > rolling_minor:
        return "ROLLING_TOTAL"
    if totals.balances.get(key, 0) < row.amount_minor:
        return "INSUFFICIENT_FUNDS"
    return None


def apply_payment(row: Row, books: ExpectedTotals, sent: dict[tuple[str, str], int]) -> None:
    debit, credit = (row.payer, row.asset), (row.receiver, row.asset)
    if row.payer == ISSUER:
        books.supply[row.asset] = books.supply.get(row.asset, 0) + row.amount_minor
    else:
        books.balances[debit] = books.balances.get(debit, 0) - row.amount_minor
        sent[debit] = sent.get(debit, 0) + row.amount_minor
    books.balances[credit] = books.balances.get(credit, 0) + row.amount_minor
    books.settled += 1
