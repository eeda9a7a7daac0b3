"""`fraud train` and `fraud evaluate` work on a bank's history file."""

import json
from pathlib import Path

import pytest

from tallystick.services.fraud.history.examples import history_examples
from tallystick.services.fraud.history.reader import read_history
from tallystick.services.fraud.history_evaluation import evaluate_history, format_history_evaluation
from tests.unit.services.fraud.made import strict
from tests.unit.services.fraud.test_command import office, run

__all__ = ["office"]
START_S = 1_798_761_600


def history(folder: Path, payments: int, labels: tuple[str, str] = ("no", "yes")) -> Path:
    """Write one payment per 10 minutes. Every 20th is fraud and is just below the threshold."""
    rows = [
        f"{START_S + 600 * at},p{at % 199},shop,{9_500 if is_fraud else 20}.50,USD,{labels[is_fraud]}"
        for at in range(payments)
        for is_fraud in (at % 20 == 19,)
    ]
    path = folder / "history.csv"
    path.write_text("\n".join(("time,payer,payee,amount,currency,fraud", *reversed(rows))))
    return path


@pytest.mark.slow
def test_a_model_trained_on_earlier_payments_finds_the_fraud_in_later_ones(office: Path) -> None:
    with (office / "fraud.toml").open("a") as file:
        file.write("[thresholds]\nUSD = 10000\n")
    file = ("--history", str(history(office, 4_000)))
    small = ("--days", "8", "--people", "100", "--towns", "1", "--no-synthetic")
    made = run(office, "train", *file, *small, "--before", "2027-01-21", by="anna")
    assert "2880 payments from a history file, 144 of them labelled as fraud." in made.output
    (about,) = (office / "models").glob("*/about.json")
    assert json.loads(about.read_text())["features"] == 2
    later = ("--since", "21.01.2027", "--alerts", "5", "--json")
    found = json.loads(run(office, "evaluate", made.stdout[:12], *file, *later).stdout)
    assert found["model"] == {
        "payments": 1_120, "fraud": 56, "alerts": 56, "found": 56, "precision": 100, "recall": 100,
    }  # fmt: skip


def test_history_options_are_refused_without_a_file(office: Path) -> None:
    assert "--since requires --history" in run(office, "evaluate", "a", "--since", "2027").stderr


def test_precision_and_recall_count_only_the_alerts_since_the_start(tmp_path: Path) -> None:
    payments = read_history(history(tmp_path, 300))
    found = evaluate_history(strict(), payments, (START_S + 600 * 100) * 1_000, 0.02)
    assert (found.payments, found.amount.precision, found.amount.recall) == (200, 100, 40)
    assert "| the amount | 4 | 100 % | 40 % |" in format_history_evaluation(found)


def test_undecided_payments_are_neither_fraud_nor_legitimate(tmp_path: Path) -> None:
    path = history(tmp_path, 100, ("no", "suspected"))
    assert len(history_examples(read_history(path))) == 95
    found = evaluate_history(strict(), read_history(path))
    assert (found.unlabelled, found.model) == (5, None)
