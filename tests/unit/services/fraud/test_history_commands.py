"""`fraud train` and `fraud evaluate` work on a bank's history file."""

import json
from pathlib import Path

from tallystick.services.fraud.history.examples import build_history_examples
from tallystick.services.fraud.history.reader import read_history
from tallystick.services.fraud.history_evaluation import evaluate_history, format_history_evaluation
from tests.unit.services.fraud.commands import run_fraud, service_dir
from tests.unit.services.fraud.trained_models import strict_model

__all__ = ["service_dir"]
START_S = 1_798_761_600


def write_history(folder: Path, payments: int, labels: tuple[str, str] = ("no", "yes")) -> Path:
    """Write one payment per 10 minutes. Every 20th is fraud and is just below the threshold."""
    rows = [
        f"{START_S + 600 * index},p{index % 199},shop,{9_500 if is_fraud else 20}.50,USD,{labels[is_fraud]}"
        for index in range(payments)
        for is_fraud in (index % 20 == 19,)
    ]
    path = folder / "history.csv"
    path.write_text("\n".join(("time,payer,payee,amount,currency,fraud", *reversed(rows))))
    return path


def test_model_trained_on_history_detects_later_fraud(service_dir: Path) -> None:
    with (service_dir / "fraud.toml").open("a") as file:
        file.write("[thresholds]\nUSD = 10000\n")
    file = ("--history", str(write_history(service_dir, 4_000)))
    size_args = ("--days", "8", "--people", "100", "--populations", "1", "--no-synthetic")
    training = run_fraud(
        service_dir, "train", *file, *size_args, "--before", "2027-01-21", by="anna"
    )
    assert "2880 payments from a history file, 144 of them labelled as fraud." in training.output
    assert f"--keystore FILE --config {service_dir / 'fraud.toml'}" in training.output
    (metadata_path,) = (service_dir / "models").glob("*/about.json")
    assert json.loads(metadata_path.read_text())["features"] == 2
    evaluate_args = ("--since", "21.01.2027", "--alerts", "5", "--json")
    evaluation = json.loads(
        run_fraud(service_dir, "evaluate", training.stdout[:12], *file, *evaluate_args).stdout
    )
    assert evaluation["model"] == {
        "payments": 1_120,
        "fraud": 56,
        "alerts": 56,
        "found": 56,
        "precision": 100,
        "recall": 100,
    }


def test_history_options_require_history_file(service_dir: Path) -> None:
    assert (
        "--since requires --history"
        in run_fraud(service_dir, "evaluate", "a", "--since", "2027").stderr
    )


def test_history_evaluation_starts_at_given_date(tmp_path: Path) -> None:
    payments = read_history(write_history(tmp_path, 300))
    evaluation = evaluate_history(strict_model(), payments, (START_S + 600 * 100) * 1_000, 0.02)
    assert (evaluation.payments, evaluation.amount.precision, evaluation.amount.recall) == (
        200,
        100,
        40,
    )
    assert "| the amount | 4 | 100 % | 40 % |" in format_history_evaluation(evaluation)


def test_undecided_payments_are_left_unlabelled(tmp_path: Path) -> None:
    path = write_history(tmp_path, 100, ("no", "suspected"))
    assert len(build_history_examples(read_history(path))) == 95
    evaluation = evaluate_history(strict_model(), read_history(path))
    assert (evaluation.unlabelled, evaluation.model) == (5, None)
