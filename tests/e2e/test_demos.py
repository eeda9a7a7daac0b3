"""Every demo succeeds under both engines and leaves no process running."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import demo
from localnet.releases import find_release_unavailable_reason


@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", ["pbft", pytest.param("raft", marks=pytest.mark.rotating)])
@pytest.mark.parametrize("name", list(demo.DEMOS))
def test_demo_succeeds_and_leaves_no_processes(name: str, engine: str, tmp_path: Path) -> None:
    if name == "upgrade" and (reason := find_release_unavailable_reason()):
        pytest.skip(reason)
    if (name, engine) == ("upgrade", "raft"):
        pytest.skip("test_releases tells the same story under Raft")
    if name in ("fraud", "monitoring") and engine == "raft":
        pytest.skip("its past is certified as under PBFT")
    if (name, engine) == ("services", "pbft"):
        pytest.skip("tests/services/test_service_outages.py plays it")
    if (name, engine) == ("audit", "raft"):
        pytest.skip("its history is certified as under PBFT")
    if name == "audit":
        pytest.importorskip("ray", reason="only ./scripts/setup --all installs Ray")
    facts, folder = tmp_path / "facts.json", tmp_path / "new" / "network"
    command = [sys.executable, str(demo.__file__), name, "--engine", engine]
    result = subprocess.run(
        [*command, "--folder", str(folder), "--json", str(facts)],
        capture_output=True,
        text=True,
        check=False,
        timeout=840,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    if name == "audit":  # it starts no validators
        assert json.loads(facts.read_text())["replay"] == {"sound": True, "worker_killed": True}
        exported = {"answers": 3, "sound": True, "edit_caught": True}
        assert json.loads(facts.read_text())["export"] == exported
        return
    roots = json.loads(facts.read_text())["state_roots"]
    assert (len(roots), len(set(roots.values()))) == (5, 1)
    if name == "compliance":
        summary = json.loads(facts.read_text())
        assert summary["separate lists"] == "DECLINED, settled, settled, DECLINED"
        assert summary["wages paid once"] == 400
        assert (summary["pending payments ended"], summary["listed party got"]) == (4, "0.00")
    if name == "confidential":
        summary = json.loads(facts.read_text())
        assert (summary["ISO 20022"], summary["netted together"]) == ("ACSC, RJCT", 3)
        views = summary["views"]
        assert views["deal, bank-b to bank-c"] == ["bank-b", "bank-c", "regulator"]
        assert views["netted, bank-c to bank-a"] == ["bank-a", "bank-c", "regulator"]
    if name == "consortium":
        summary = json.loads(facts.read_text())
        assert (summary["validators"], summary["vote key replaced"]) == (5, True)
        assert summary["while suspended"] == "DECLINED"
        assert summary["settled after reinstatement"] == 2
    if name == "monitoring":
        # Without the fraud service, only the payment under a screening row is held.
        assert json.loads(facts.read_text())["without the service"] == "held, settled, settled"
    if name == "custody":
        summary = json.loads(facts.read_text())
        assert (summary["root key"], summary["customer"]) == ("offline", "Corner Shop, paid")
        assert summary["gateway"] == "ACSC, ACSC, RJCT"
        assert summary["paid after approval"] == "250,000.00 EUR"
        assert not list((folder / "wallets").glob("bank-b.*"))
    assert (folder / "pids").read_text() == ""
