"""The benchmark of interfaces checks every result, and reports what it skips."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
from rich.console import Console

from benches.interfaces.cases import Feature, Interface
from benches.interfaces.main import build_table, measure_interfaces
from benches.interfaces.stopwatch import Stopwatch
from localnet.errors import ScriptError

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_exec]
FEATURE = Feature("things done", 2, 12)


@pytest.fixture
def site():
    return SimpleNamespace(stopwatch=SimpleNamespace())


def use_feature(site, size):
    site.stopwatch.elapsed_ms, site.stopwatch.cpu_ms = 1_000 + size, 100 + 3 * size
    return size


def test_table_has_the_cost_of_an_item_and_the_reason_for_a_skip(site):
    interfaces = [
        Interface("sdk", cases={FEATURE: use_feature}),
        Interface("relay", lambda: "no Java"),
    ]
    console = Console(width=200, record=True)
    console.print(build_table(measure_interfaces(site, interfaces)))
    text = " ".join(console.export_text().replace("│", "").split())
    assert "things done sdk 2 1,002 106 12 1,012 136 3.00" in text
    assert "Skipped relay: no Java" in text


def test_missing_result_fails_the_benchmark(site):
    interface = Interface(
        "sdk", cases={FEATURE: lambda site, size: min(use_feature(site, size), 9)}
    )
    with pytest.raises(ScriptError, match="things done, sdk: expected 12 right results, but got 9"):
        measure_interfaces(site, [interface])


def test_cpu_time_includes_a_command():
    stopwatch, program = Stopwatch(), "import time\nwhile time.process_time() < 0.2: pass"
    with stopwatch:
        subprocess.run([sys.executable, "-c", program], check=True)
    assert stopwatch.cpu_ms >= 200
