"""`./scripts/demo services` kills each external service once under load, and the manual documents
the effect of each outage.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import demo
import local_services
from demos.backend import SERVICES

ROOT = Path(__file__).resolve().parent.parent.parent
PAGE = ROOT / "docs/operations/external-services.md"


@pytest.mark.timeout(900)
def test_payments_settle_on_while_each_service_is_dead_and_all_totals_agree(tmp_path: Path) -> None:
    facts = tmp_path / "facts.json"
    command = [sys.executable, str(demo.__file__), "services", "--json", str(facts)]
    run = subprocess.run(
        [*command, "--folder", str(tmp_path / "network")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    found = json.loads(facts.read_text())
    assert set(found["settled_after_ms"]) == set(SERVICES)
    assert found["payments"] > 0
    assert len(set(found["totals_minor"].values())) == 1
    assert len(found["totals_minor"]) == 4


def test_the_manual_says_what_stops_without_each_service() -> None:
    table = PAGE.read_text().partition("## Impact of an outage")[2].lower()
    dead = [line.split("|")[1] for line in table.splitlines() if line.startswith("| ")]
    named = {"keycloak": "identity provider", "postgres": "postgresql"}
    for service in SERVICES:
        assert any(named.get(service, service) in row for row in dead), service
    assert set(local_services.SERVERS) <= set(SERVICES)
