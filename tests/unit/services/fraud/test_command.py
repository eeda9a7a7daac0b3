"""Tests `tallystick fraud` over a model's lifecycle, from training to retirement."""

import json
import re
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.fraud.commands import fraud_app
from tallystick.services.fraud.config import load_config
from tallystick.wallet.keys.signers import LocalSigner


@pytest.fixture
def office(tmp_path: Path) -> Path:
    """A fraud.toml with two approvers, and their keys."""
    approver_lines = []
    for number, name in enumerate(("anna", "ben"), 1):
        signer = LocalSigner(bytes([number]) * 32)
        (tmp_path / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        approver_lines.append(f'{name} = "{signer.key.hex()}"')
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "fraud.toml").write_text("[people]\n" + "\n".join(approver_lines) + "\n")
    return tmp_path


def run_fraud(folder: Path, command: str, *args: str, by: str = "") -> Result:
    signer_args = (
        "--as",
        by,
        "-k",
        str(folder / f"{by}.json"),
        "--password-file",
        str(folder / "password"),
    )
    argv = [command, *args, "--config", str(folder / "fraud.toml"), *(signer_args if by else ())]
    return CliRunner().invoke(fraud_app, argv)


SMALL = ("--days", "10", "--people", "150")


def test_model_can_be_trained_approved_evaluated_and_rolled_back(office: Path) -> None:
    training = run_fraud(office, "train", *SMALL, "--populations", "2", "--json", by="anna")
    assert training.exit_code == 0, training.output
    name = json.loads(training.stdout)["model"]
    metadata = json.loads((office / "models" / name / "about.json").read_text())
    assert metadata["features"] == 1  # as in the release that had no other version
    model_card = (office / "models" / name / "card.md").read_text()
    assert "rules alone" in model_card
    assert "model-labelled" in model_card
    assert "| supervisor | written blind | front shop |" in model_card
    assert "awaiting approval; trained by anna" in run_fraud(office, "models").stdout

    self_approval = run_fraud(office, "approve", name[:8], by="anna")
    assert self_approval.exit_code == 1
    assert "a different person must approve it" in self_approval.stderr
    assert (
        f"{name}: active; trained by anna"
        in run_fraud(office, "approve", name[:8], by="ben").stdout
    )
    evaluation = run_fraud(office, "evaluate", name[:8], *SMALL, "--json")
    assert {line["ranked_by"] for line in json.loads(evaluation.stdout)} == {
        "the model",
        "rules alone",
        "the amount",
    }
    assert "No model is approved" in run_fraud(office, "rollback", by="anna").stdout


@pytest.mark.parametrize(
    ("old", "new", "words", "by", "error"),
    [
        ("judge", "evaluate", ("abc",), "", "matches 0 models"),
        ("back", "rollback", (), "ben", "nothing to roll back"),
    ],
)
def test_old_command_name_is_silent_hidden_alias(
    office: Path, old: str, new: str, words: tuple[str, ...], by: str, error: str
) -> None:
    old_result, new_result = (run_fraud(office, name, *words, by=by) for name in (old, new))
    assert (old_result.exit_code, old_result.output) == (new_result.exit_code, new_result.output)
    assert error in new_result.stderr
    listing = CliRunner().invoke(fraud_app, ["--help"]).stdout
    commands = re.findall(r"(?m)^(?:│ |  )(\w+) ", listing)
    assert new in commands
    assert old not in commands


def test_unknown_model_and_wrong_password_give_clear_errors(office: Path) -> None:
    assert "matches 0 models" in run_fraud(office, "approve", "abc", by="ben").stderr
    (office / "password").write_text("wrong")
    assert "password" in run_fraud(office, "rollback", by="ben").stderr


def test_unauthorized_signer_is_refused_before_training(office: Path) -> None:
    (office / "anne.json").write_text((office / "anna.json").read_text())
    (office / "ben.json").write_text((office / "anna.json").read_text())
    assert "listed in fraud.toml: anna, ben" in run_fraud(office, "train", *SMALL, by="anne").stderr
    assert "not the key of 'ben'" in run_fraud(office, "train", *SMALL, by="ben").stderr
    assert not (office / "models").exists()


def test_config_accepts_percent_sign_and_prefixed_hex(office: Path) -> None:
    (office / "fraud.toml").write_text(f"notice_from = '80 %'\n[people]\na = '0x02{'AB' * 32}'")
    config = load_config(office / "fraud.toml")
    assert (config.notice_from, config.keys) == (80, {"a": b"\x02" + b"\xab" * 32})


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("modles = 'x'", "modles: unknown setting (did you mean 'models'?)"),
        ("[people]\nkeystore = 'score.json'", "people.keystore: is a top-level setting"),
        ("listen = 'http://127.0.0.1:7692'", "is not HOST:PORT"),
        ("listen = '127.0..1:7692'", "is not HOST:PORT"),
        ("notice_from = 0.75", "notice_from: is 0.75, expected an integer percentage"),
        ("trusted_until = 'abc'", "trusted_until in fraud.toml does not match any decision"),
        (f"[people]\na = '{'02' * 33}'\nb = '02 {'02' * 32}'", "the key of 'b' must be 66"),
        (f"[people]\na = '{'02' * 33}'\nb = '0x{'02' * 33}'", "two names have the same key"),
        ("[people]\nanna = '02'", "the key of 'anna' must be 66 hex digits"),
        (f"[people]\na = '{'02' * 33}'\nb = '{'02' * 33}'", "two names have the same key"),
        ("people = 3", "people"),
    ],
)
def test_invalid_config_gives_clear_error(office: Path, text: str, fault: str) -> None:
    (office / "fraud.toml").write_text(text)
    result = run_fraud(office, "models")
    assert result.exit_code == 1
    assert fault in result.stderr


@pytest.mark.parametrize("words", [("run",), ("replay",), ("evaluate", "abc")])
def test_missing_openmp_error_names_package(
    office: Path, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    failure = "libgomp.so.1: cannot open shared object file: No such file or directory"
    (office / "lightgbm.py").write_text(f"raise OSError({failure!r})")
    monkeypatch.syspath_prepend(office)
    monkeypatch.delitem(sys.modules, "lightgbm", raising=False)
    result = run_fraud(office, *words)
    assert result.exit_code == 1
    assert failure in result.stderr
    assert "apt-get install libgomp1" in result.stderr
    assert run_fraud(office, "models").exit_code == 0
