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
from localnet.releases import find_release_unavailable_reason
from localnet.waiting import TIMEOUT_S
from tests import forked_demo
from tests.e2e.tools import observability
from tests.selection import mark_long_after

SUMMARIES = {
    "settlement": {"balances_equal": True, "supply_conserved": True},
    "treasury": {
        "intraday repo": "repaid",
        "unmatched deal": "expired",
        "after the cut-off": "AFTER_CUSTOMER_CUTOFF",
        "left at the close": "UNSETTLED_AT_CLOSE",
        "statements": "match",
    },
    "iso": {"settled": 20, "ISO 20022": "ACSC, RJCT", "netted together": 3},
    "compliance": {
        "lapsed": "expired",
        "over the monthly limit": "LIMIT_EXCEEDED",
        "under a court order": "DECLINED",
        "separate lists": "DECLINED, settled, settled, DECLINED",
        "wages paid once": 80,
        "pending payments ended": 4,
        "listed party got": "0.00",
    },
    "fraud": {"patterns with one case": 5, "without the service": "held, settled, settled"},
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
    "consortium": {
        "validators": 5,
        "vote key replaced": True,
        "while suspended": "DECLINED",
        "settled after reinstatement": 2,
    },
    "recovery": {"receipts_lost": 0},
    "upgrade": {"limit": "750,000.00 USD"},
    "audit": {
        "replay": {"sound": True, "worker_killed": True},
        "export": {"answers": 3, "sound": True, "edit_caught": True},
    },
}
"""Part of each demo's summary. tests/services/test_service_outages.py runs the services demo."""
RAFT_DEMOS = ("settlement", "treasury", "compliance", "production", "consortium", "recovery")
"""The demos that stop or change validators. test_releases.py covers an upgrade under Raft."""
RELEASED_NAMES = (
    "settlement ledger disaster upgrade consortium confidential waiting controls compliance "
    "monitoring custody dvp settlement-day iso fraud services audit"
)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("name", "engine"),
    [
        *mark_long_after([(name, "pbft") for name in SUMMARIES], 1),
        *(pytest.param(name, "raft", marks=pytest.mark.long) for name in RAFT_DEMOS),
    ],
)
def test_demo_succeeds_and_leaves_no_processes(name: str, engine: str, tmp_path: Path) -> None:
    if name == "upgrade" and (reason := find_release_unavailable_reason()):
        pytest.skip(reason)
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
    if name == "iso":
        assert summary["views"]["deal, bank-b to bank-c"] == ["bank-b", "bank-c", "regulator"]
        assert summary["views"]["netted, bank-c to bank-a"] == ["bank-a", "bank-c", "regulator"]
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


def test_every_demo_is_tested_and_every_released_name_selects_one() -> None:
    assert {*SUMMARIES, "services"} == set(demo.DEMOS)
    for name in RELEASED_NAMES.split():
        options = demo.parse_options([name, "--keep", "--engine", "raft"])
        assert demo.ALIASES.get(options.name, options.name) in demo.DEMOS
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
