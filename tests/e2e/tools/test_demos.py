"""Every demo passes its own checks, reports the expected summary and leaves no process running."""

import json
import shutil
import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

import demo
from demos.network import Demo
from localnet.waiting import TIMEOUT_S
from tests import forked_demo
from tests.e2e.tools import observability
from tests.selection import mark_long_after

SUMMARIES = {
    "settlement": {"balances_equal": True, "supply_conserved": True},
    "production": {
        "withdrawal": "ACSC",
        "reserve surplus": 0,
        "payments": {"ACSC": 10},
        "return": "ACSC",
        "recall": "CNCL",
        "rejection": ["RJCT", "RC04"],
        "accepted instant": ["ACSC", "ACSC"],
        "refused instant": ["RJCT AC04", "RJCT AC04"],
        "timed-out instant": ["RJCT AB05", "RJCT AB05"],
        "large payment": "ACSC",
        "customer": "12.50 EUR",
        "structuring": ["Jonas Achterberg"],
        "blocked_incoming": "4,820.00 EUR",
        "reconciled": ["bank-a", "bank-b"],
    },
    "audit": {
        "replay": {"sound": True, "worker_killed": True},
        "export": {"answers": 3, "sound": True, "edit_caught": True},
    },
}
"""Part of each demo's summary. tests/services/test_service_outages.py runs the services demo."""
RAFT_DEMOS = ("settlement", "production")
"""The demos that stop validators."""


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("name", "engine"),
    [
        *mark_long_after([(name, "pbft") for name in SUMMARIES], 1),
        *(pytest.param(name, "raft", marks=pytest.mark.long) for name in RAFT_DEMOS),
    ],
)
def test_demo_succeeds_and_leaves_no_processes(name: str, engine: str, tmp_path: Path) -> None:
    if name == "audit":
        pytest.importorskip("ray", reason="only ./scripts/setup --all installs Ray")
    summary_file, folder = tmp_path / "summary.json", tmp_path / "new" / "network"
    # The default demo starts its processes as it does for a user.
    program = (sys.executable, str(demo.__file__)) if name == "settlement" else forked_demo.COMMAND
    command = [*program, name, "--quick", "--engine", engine]
    is_scraped = name == "production" and shutil.which("prometheus") is not None
    with observability.scrape_bank(folder / "bank-b") if is_scraped else nullcontext():
        result = subprocess.run(
            [*command, "--folder", str(folder), "--json", str(summary_file)],
            capture_output=True,
            text=True,
            check=False,
            timeout=7 * TIMEOUT_S,
        )
    assert result.returncode == 0, result.stdout + result.stderr
    summary = json.loads(summary_file.read_text())
    assert {key: summary[key] for key in SUMMARIES[name]} == SUMMARIES[name]
    if name == "settlement":
        ending = result.stdout.partition("What happened")[2]
        assert f"settled {summary['settled']:,} payments" in ending
        assert "Try next" in ending
        reasons = {"CAP_PER_PAYMENT", "ID_TAKEN", "INSUFFICIENT_FUNDS", "ROLLING_TOTAL"}
        assert set(summary["rejected"]) == reasons
    if name != "audit":  # it starts no validators
        roots = summary["state_roots"]
        assert (len(roots), len(set(roots.values()))) == (4 if name == "production" else 5, 1)
        assert (folder / "pids").read_text() == ""
    if name == "production":
        observability.check_logs(folder, summary["orders"])
        observability.check_traces(summary)
        if not is_scraped:
            pytest.skip("the demo passed, but its dashboards need: apt-get install prometheus")
        assert observability.list_empty_panels(folder / "bank-b") == []


def test_every_demo_is_tested_and_settlement_is_the_default() -> None:
    assert {*SUMMARIES, "services"} == set(demo.DEMOS)
    assert demo.parse_options([]).name == "settlement"


def test_failed_check_is_explained_and_stops_servers_despite_keep(tmp_path, monkeypatch, capsys):
    stopped = []

    class FailingDemo(Demo):
        headline = "fails"

        def start_network(self) -> None:
            self.servers.callback(stopped.append, "network")

        def run_chapters(self) -> None:
            self.expect("[/rejected]", "settled", "the payment settles")

    monkeypatch.setitem(demo.DEMOS, "settlement", FailingDemo)
    assert demo.main(["--keep", "--folder", str(tmp_path / "network")]) == 1
    message = "check failed: the payment settles\nexpected 'settled', but got '[/rejected]'"
    assert message in capsys.readouterr().out
    assert stopped == ["network"]
