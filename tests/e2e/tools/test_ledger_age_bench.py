"""The benchmark of old ledgers runs its commands at a small scale, and enforces their limits."""

import json
import os

import pytest

from benches.ledger_age.main import main
from benches.ledger_age.real_jobs import JOBS
from benches.ledger_age.usage import measure_command
from localnet.errors import ScriptError

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_exec]


@pytest.mark.parametrize(
    "jobs", [["verify"], pytest.param(list(JOBS), marks=pytest.mark.long)], ids=["verify", "all"]
)
def test_jobs_succeed_on_a_built_ledger(tmp_path, jobs):
    report = tmp_path / "report.json"
    files = ["--cache", str(tmp_path / "cache"), "--json", str(report)]
    assert main(["--blocks", "1000", "--jobs", *jobs, *files]) == 0
    result = json.loads(report.read_text())["blocks"]["1000"]
    assert list(result["jobs"]) == jobs
    assert result["disk_bytes"]["node"] / 1_000 < 1_000


def test_command_is_killed_at_its_memory_limit(tmp_path):
    os.mkfifo(config := tmp_path / "node.toml")  # the command waits for it forever
    with pytest.raises(ScriptError, match="exceeded its memory limit of 1 MB"):
        measure_command(tmp_path / "verify.log", 1, "ledger", "verify", "--config", config)
