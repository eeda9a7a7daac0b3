"""Measure fraud detection on a sample of IBM's AMLSim (github.com/IBM/AMLSim), with and without the
sample's label leaks.

The data is split by time and by account. The accounts are randomly divided into two halves. A model
is trained on the early payments within one half, and all rankings are evaluated on the late
payments within the other; then the halves are swapped. `amlsim_file` reads the sample.
"""

import argparse
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from rich.table import Table

from benches.amlsim_file import once_a_pair, payments_in, with_shuffled_amounts
from benches.runner import show
from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.evaluation import Rank, alerts_among, by_amount, by_rules, rank_keys
from tallystick.services.fraud.evaluation_views import VIEWS, View, examples_seen
from tallystick.services.fraud.features import UNKNOWN, Features
from tallystick.services.fraud.payment_record import LabelledPayment
from tallystick.services.fraud.training_examples import Example

LEARN_PERCENT: Final = 60
"""The earliest share of all payments, which is used for training."""

Pair = tuple[Example, bytes]
"""A payment and its payee."""


def half_of(account: bytes) -> int:
    """Assign an account to half 0 or 1, independently of its bank and of the split that training
    uses.
    """
    return sha256(b"half" + account).digest()[0] & 1


def folds(payments: Sequence[LabelledPayment], view: View) -> list[tuple[list[Pair], list[Pair]]]:
    """Return two folds of (training payments, test payments). The test payments are later and share
    no account with the training payments.
    """

    def is_within(each: LabelledPayment) -> bool:
        return half_of(each.payment.payer) == half_of(each.payment.payee)

    until_ms = payments[len(payments) * LEARN_PERCENT // 100].payment.time_ms
    payees = (each.payment.payee for each in payments if is_within(each))
    early: tuple[list[Pair], list[Pair]] = [], []
    late: tuple[list[Pair], list[Pair]] = [], []
    for example, payee in zip(examples_seen(payments, view, is_within), payees, strict=True):
        (early if example.time_ms < until_ms else late)[half_of(payee)].append((example, payee))
    return [(early[0], late[1]), (early[1], late[0])]


def by_smallest(rows: Sequence[Features]) -> list[int]:
    """Rank the smallest amounts first. This exploits the sample's first label leak."""
    return [-row.amount_of_limit for row in rows]


def by_known_payee(rows: Sequence[Features]) -> list[int]:
    """Rank repeat payees first. This exploits the second label leak: legitimate accounts in the
    sample rarely pay the same payee twice.
    """
    return [int(row.payee_known_days != UNKNOWN) for row in rows]


def trained_on(examples: Sequence[Example]) -> Rank:
    """Train a model as `tallystick fraud train` does, and return its ranking function."""
    from tallystick.services.fraud.models.boosted_trees import TrainedTrees  # slow to import
    from tallystick.services.fraud.models.training import train

    trained = train(examples, feature_version=1)
    return TrainedTrees(trained.text, trained.scale, b"").scores


def counted(judged: Sequence[Pair], rank: Rank, view: View, marked: set[bytes]) -> Counter[str]:
    """Return one fold's evaluation counts, for its payments and for the accounts involved in
    them.
    """
    examples = [example for example, _ in judged]
    alerts = alerts_among(rank_keys(examples, rank), (view(each.payer) for each in examples))
    accounts = {one for example, payee in judged for one in (example.payer, payee)}
    named = {one for at in alerts for one in (examples[at].payer, judged[at][1])}
    return Counter(
        payments=len(examples),
        fraud=sum(each.is_fraud for each in examples),
        alerts=len(alerts),
        found=sum(examples[at].is_fraud for at in alerts),
        accounts=len(accounts),
        marked=len(accounts & marked),
        named=len(named),
        named_marked=len(named & marked),
    )


def rows_of(
    payments: Sequence[LabelledPayment],
    marked: set[bytes],
    of_towns: Rank,
    learner: Callable[[Sequence[Example]], Rank] = trained_on,
) -> Iterator[dict[str, Any]]:
    """Yield the counts for each ranking in both views: with both leaks, without the amount leak,
    and with neither.
    """
    shuffled = with_shuffled_amounts(payments)
    streams = {
        "as it is": payments,
        "amounts shuffled": shuffled,
        "and no pair twice": once_a_pair(shuffled),
    }
    for data, stream in streams.items():
        for who, view in VIEWS.items():
            sums: defaultdict[str, Counter[str]] = defaultdict(Counter)
            for learn, judged in folds(stream, view):
                rankings = {
                    "smallest amount": by_smallest,
                    "largest amount": by_amount,
                    "payee paid before": by_known_payee,
                    "rules alone": by_rules,
                    "model of the towns": of_towns,
                    "model of AMLSim": learner([example for example, _ in learn]),
                }
                for name, rank in rankings.items():
                    sums[name].update(counted(judged, rank, view, marked))
            for name, counts in sums.items():
                yield {"data": data, "view": who, "ranked_by": name, **counts}


def measure(_: Path, options: argparse.Namespace) -> dict[str, Any]:
    from tallystick.services.fraud.model_builder import DatasetSize, synthetic_examples

    try:
        payments, marked = payments_in(options.file)
        of_towns = trained_on(synthetic_examples(DatasetSize(), 0, feature_version=1))
        return {"payments": len(payments), "rows": list(rows_of(payments, marked, of_towns))}
    except OperationalError as error:
        raise SystemExit(f"bench: {error}") from None


def table(result: dict[str, Any]) -> Table:
    caption = f"Precision / recall in percent. Data: IBM's AMLSim, {result['payments']} payments, a step being a day."
    shown = Table("data", "visible to", "ranked by", "payments", "accounts", caption=caption)
    for data, some in groupby(result["rows"], lambda row: row["data"]):
        rows = list(some)
        first = rows[0]
        shown.add_row(
            data,
            "",
            "base rate",
            f"{_share(first['fraud'], first['payments'])} of {first['payments']}",
            f"{_share(first['marked'], first['accounts'])} of {first['accounts']}",
        )
        for row in rows:
            shown.add_row(
                "",
                row["view"],
                row["ranked_by"],
                f"{_share(row['found'], row['alerts'])} / {_share(row['found'], row['fraud'])}",
                f"{_share(row['named_marked'], row['named'])} / {_share(row['named_marked'], row['marked'])}",
            )
        shown.add_section()
    return shown


def _share(part: int, whole: int) -> str:
    return f"{100 * part / whole:.1f}" if whole else "-"


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench amlsim", description=__doc__)
    parser.add_argument("file", type=Path, help="an AMLSim sample, such as 20K_fanin200.tgz")
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    return show(measure, table, parser.parse_args(words))
