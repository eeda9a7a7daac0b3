"""Writes a generated month as a CSV file."""

import csv
from pathlib import Path

from tallystick.services.fraud.reference_month.records import CURRENCY, Month

_HEADER = (
    "time,id,payer,payee,payer_bank,payee_bank,payer_kind,payee_kind,"
    "amount,currency,label,pattern,case"
)


def write_csv(month: Month, path: Path | str) -> None:
    """Write the warm-up history and the test month, in UTF-8 with LF line endings.

    `time` is UTC milliseconds since 1970, `amount` is cents, and `label` is 1 for fraud or 0.

    Args:
        month: The result of `generate`.
        path: The file to create or overwrite.

    Raises:
        OSError: The file cannot be written.
    """
    with Path(path).open("w", encoding="utf-8", newline="") as file:
        file.write(_HEADER + "\n")
        csv.writer(file, lineterminator="\n").writerows(
            (
                payment.time_ms,
                payment.id,
                payment.payer,
                payment.payee,
                payment.payer_bank,
                payment.payee_bank,
                payment.payer_kind,
                payment.payee_kind,
                payment.amount_minor,
                CURRENCY,
                int(payment.is_fraud),
                payment.pattern,
                payment.case,
            )
            for payment in month.payments
        )
