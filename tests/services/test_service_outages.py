"""`./scripts/demo services` kills each external service once under load, and the manual documents
the effect of each outage.
"""

import json
import subprocess
from pathlib import Path

import pytest

import local_services
from demos.backend import SERVICES
from tests import forked_demo

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

ROOT = Path(__file__).resolve().parent.parent.parent
PAGE = ROOT / "docs/operations/external-services.md"


@pytest.mark.timeout(2_400)  # the first run installs and builds the servers
def test_payments_settle_during_each_service_outage(tmp_path: Path) -> None:
    report_file = tmp_path / "facts.json"
    command = [*forked_demo.COMMAND, "services", "--json", str(report_file)]
    result = subprocess.run(
        [*command, "--folder", str(tmp_path / "network")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    report = json.loads(report_file.read_text())
    assert set(report["settled_after_ms"]) == set(SERVICES)
    assert report["payments"] > 0
    assert len(set(report["totals_minor"].values())) == 1
    assert len(report["totals_minor"]) == 4


def test_manual_documents_impact_of_each_outage() -> None:
    table = PAGE.read_text().partition("## Impact of an outage")[2].lower()
    service_cells = [line.split("|")[1] for line in table.splitlines() if line.startswith("| ")]
    display_names = {"keycloak": "identity provider", "postgres": "postgresql"}
    display_names["softhsm"] = "hsm"
    services = {*SERVICES, "softhsm"}  # a library, whose outages the signers' own tests cause
    for service in services:
        assert any(display_names.get(service, service) in row for row in service_cells), service
    assert set(local_services.SERVERS) <= services
