"""Reads an IBM AMLSim sample, a tar file with nodes.csv and transactions.csv, as ledger payments.
Nothing is extracted to disk.

The sample labels accounts, so a payment counts as fraud if both of its accounts are labelled. The
sample has no timestamps or limits, so this module assigns them.
"""

import csv
import io
import re
import tarfile
import zlib
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.payment_record import LabelledPayment, ObservedPayment, PaymentResult
from tallystick.services.fraud.synthetic.dataset import BEGIN_MS
from tallystick.services.fraud.synthetic.population import DAY_MS, account_of

STEP_MS: Final = DAY_MS
LIMIT_MINOR: Final = 1_000_00
"""A limit above every amount in the sample, but close enough that the features can distinguish
small amounts from large ones.
"""
FRAUD: Final = "between marked accounts"
_AMOUNT: Final = re.compile(r"(\d+)(?:\.(\d{1,2}))?", re.ASCII)


def payments_in(path: Path) -> tuple[list[LabelledPayment], set[bytes]]:
    """Return the payments in ledger order and the accounts labelled as fraudulent. Raise
    `OperationalError` if the file is invalid.
    """
    steps: defaultdict[int, list[tuple[bytes, bytes, int]]] = defaultdict(list)
    try:
        with tarfile.open(path) as archive:
            nodes = _rows(archive, "nodes.csv", "nodeid", "isFraud")
            marked = {account_of("amlsim", name) for name, mark in nodes if mark == "1"}
            columns = ("sourceNodeId", "targetNodeId", "value", "time")
            for source, target, value, time in _rows(archive, "transactions.csv", *columns):
                if source != target:  # the ledger does not allow self-payments
                    accounts = account_of("amlsim", source), account_of("amlsim", target)
                    steps[int(time)].append((*accounts, _minor(value)))
    except OSError as error:
        raise OperationalError(f"{path}: {error.strerror or error}") from None
    except (tarfile.TarError, EOFError, zlib.error):
        raise OperationalError(f"{path} is not a tar file, or is truncated") from None
    except (ValueError, csv.Error) as error:
        raise OperationalError(f"{path}: {error}") from None
    if not steps:
        raise OperationalError(f"{path} contains no payments")
    found: list[LabelledPayment] = []
    dice = Random(0)
    for step, made in sorted(steps.items()):
        dice.shuffle(
            made
        )  # the order within a step could reveal which part of the generator wrote a row
        for number, (payer, payee, minor) in enumerate(made):
            time_ms = BEGIN_MS + step * STEP_MS + number * STEP_MS // len(made)
            seen = ObservedPayment(
                len(found), time_ms, payer, payee, "USD", minor, PaymentResult.SETTLED, LIMIT_MINOR
            )
            found.append(LabelledPayment(seen, FRAUD if {payer, payee} <= marked else ""))
    return found, marked


def with_shuffled_amounts(payments: Sequence[LabelledPayment]) -> list[LabelledPayment]:
    """Return the payments with their amounts shuffled, so that amounts carry no information about
    the labels.
    """
    amounts = [each.payment.amount_minor for each in payments]
    Random(1).shuffle(amounts)
    return [
        LabelledPayment(replace(each.payment, amount_minor=amount), each.pattern)
        for each, amount in zip(payments, amounts, strict=True)
    ]


def once_a_pair(payments: Sequence[LabelledPayment]) -> list[LabelledPayment]:
    """Return only the first payment from each payer to each payee."""
    first: dict[tuple[bytes, bytes], LabelledPayment] = {}
    for each in payments:
        first.setdefault((each.payment.payer, each.payment.payee), each)
    return list(first.values())


def _rows(archive: tarfile.TarFile, name: str, *columns: str) -> Iterator[list[str]]:
    """Yield the given columns of each row of a CSV file in the archive. Raise `ValueError` if the
    file or a column is missing.
    """
    entry = next((each for each in archive if each.isfile() and Path(each.name).name == name), None)
    file = None if entry is None else archive.extractfile(entry)
    if file is None:
        raise ValueError(f"the archive does not contain {name}")
    reader = csv.DictReader(io.StringIO(file.read().decode("utf-8-sig")))
    for row in reader:
        if lacking := [each for each in columns if not row.get(each)]:
            raise ValueError(f"line {reader.line_num} of {name} has no {lacking[0]}")
        yield [row[each].strip() for each in columns]


def _minor(text: str) -> int:
    """Parse a decimal amount into hundredths, without using floats."""
    found = _AMOUNT.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not an amount with at most two decimals")
    return int(found[1]) * 100 + int((found[2] or "").ljust(2, "0"))
