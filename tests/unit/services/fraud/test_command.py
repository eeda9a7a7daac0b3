"""Tests `tallystick fraud` over a model's lifecycle, from training to retirement."""

import json
import re
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from tallystick.cli.fraud import fraud_app
from tallystick.services.fraud.config import load_config
from tallystick.wallet.keys.signers import LocalSigner


@pytest.fixture
def office(tmp_path: Path) -> Path:
    """A fraud.toml with two approvers, and their keys."""
    people = []
    for number, name in enumerate(("anna", "ben"), 1):
        signer = LocalSigner(bytes([number]) * 32)
        (tmp_path / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        people.append(f'{name} = "{signer.key.hex()}"')
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "fraud.toml").write_text("[people]\n" + "\n".join(people) + "\n")
    return tmp_path


def run(office: Path, command: str, *words: str, by: str = "") -> Result:
    who = (
        "--as",
        by,
        "-k",
        str(office / f"{by}.json"),
        "--password-file",
        str(office / "password"),
    )
    said = [command, *words, "--config", str(office / "fraud.toml"), *(who if by else ())]
    return CliRunner().invoke(fraud_app, said)


SMALL = ("--days", "10", "--people", "150")


def test_a_model_is_made_read_approved_by_somebody_else_and_taken_back(office: Path) -> None:
    made = run(office, "train", *SMALL, "--towns", "2", "--json", by="anna")
    assert made.exit_code == 0, made.output
    name = json.loads(made.stdout)["model"]
    about = json.loads((office / "models" / name / "about.json").read_text())
    assert about["features"] == 1  # as in the release that had no other version
    card = (office / "models" / name / "card.md").read_text()
    assert "rules alone" in card
    assert "model-labelled" in card
    assert "| supervisor | written blind | front shop |" in card
    assert "awaiting approval; trained by anna" in run(office, "models").stdout

    own = run(office, "approve", name[:8], by="anna")
    assert own.exit_code == 1
    assert "a different person must approve it" in own.stderr
    assert f"{name}: active; trained by anna" in run(office, "approve", name[:8], by="ben").stdout
    judged = run(office, "evaluate", name[:8], *SMALL, "--json")
    assert {line["ranked_by"] for line in json.loads(judged.stdout)} == {
        "the model", "rules alone", "the amount",
    }  # fmt: skip
    assert "No model is approved" in run(office, "rollback", by="anna").stdout


@pytest.mark.parametrize(
    ("old", "new", "words", "by", "error"),
    [
        ("judge", "evaluate", ("abc",), "", "matches 0 models"),
        ("back", "rollback", (), "ben", "nothing to roll back"),
    ],
)
def test_the_old_name_of_a_command_works_without_a_warning_and_is_not_listed(
    office: Path, old: str, new: str, words: tuple[str, ...], by: str, error: str
) -> None:
    before, now = (run(office, name, *words, by=by) for name in (old, new))
    assert (before.exit_code, before.output) == (now.exit_code, now.output)
    assert error in now.stderr
    listing = CliRunner().invoke(fraud_app, ["--help"]).stdout
    listed = re.findall(r"(?m)^(?:│ |  )(\w+) ", listing)
    assert new in listed
    assert old not in listed


def test_a_model_that_does_not_exist_and_a_wrong_password_get_a_sentence(office: Path) -> None:
    assert "matches 0 models" in run(office, "approve", "abc", by="ben").stderr
    (office / "password").write_text("wrong")
    assert "password" in run(office, "rollback", by="ben").stderr


def test_who_may_not_sign_a_model_is_told_before_the_training(office: Path) -> None:
    (office / "anne.json").write_text((office / "anna.json").read_text())
    (office / "ben.json").write_text((office / "anna.json").read_text())
    assert "listed in fraud.toml: anna, ben" in run(office, "train", *SMALL, by="anne").stderr
    assert "not the key of 'ben'" in run(office, "train", *SMALL, by="ben").stderr
    assert not (office / "models").exists()


def test_a_score_and_a_key_may_be_written_as_elsewhere(office: Path) -> None:
    (office / "fraud.toml").write_text(f"notice_from = '80 %'\n[people]\na = '0x02{'AB' * 32}'")
    found = load_config(office / "fraud.toml")
    assert (found.notice_from, found.keys) == (80, {"a": b"\x02" + b"\xab" * 32})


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
def test_a_fault_of_the_configuration_is_named(office: Path, text: str, fault: str) -> None:
    (office / "fraud.toml").write_text(text)
    found = run(office, "models")
    assert found.exit_code == 1
    assert fault in found.stderr


@pytest.mark.parametrize("words", [("run",), ("replay",), ("evaluate", "abc")])
def test_a_missing_openmp_runtime_is_reported_with_its_package(
    office: Path, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    failure = "libgomp.so.1: cannot open shared object file: No such file or directory"
    (office / "lightgbm.py").write_text(f"raise OSError({failure!r})")
    monkeypatch.syspath_prepend(office)
    monkeypatch.delitem(sys.modules, "lightgbm", raising=False)
    result = run(office, *words)
    assert result.exit_code == 1
    assert failure in result.stderr
    assert "apt-get install libgomp1" in result.stderr
    assert run(office, "models").exit_code == 0
