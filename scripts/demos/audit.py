"""The `audit` demo: a regulator exports a generated month, and re-executes it on Ray."""

import argparse
import json
import shutil
from importlib.util import find_spec
from typing import Any

from demos.audit_export import export_and_query
from demos.display import DemoConsole
from localnet.certified_month import Month, generate_month
from localnet.network import ScriptError, stop_leftover_processes
from localnet.ray_cluster import ray_cluster, replay_killing_a_worker
from tallystick.contracts.protocol_levels import NEWEST


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the demo, and return 0 if all its checks passed."""
    if find_spec("ray") is None:
        raise ScriptError("this demo needs Ray: run ./scripts/setup --all")
    folder = options.folder.resolve()
    console.console.print("[bold]Tallystick[/]: audit a month of history")
    console.begin_chapter(
        "Generate a month", "Every payment is signed, and every block is certified."
    )
    stop_leftover_processes(folder)
    if folder.exists():
        if not (folder / "genesis.json").is_file() and any(folder.iterdir()):
            raise ScriptError(f"{folder} is not empty; choose another directory with --folder")
        shutil.rmtree(folder)
    month = generate_month(folder)
    console.print_line(f"{month.payments:,} payments in 30 days, at protocol levels 1 to {NEWEST}")
    summary: dict[str, Any] = {"payments": month.payments}
    passed = [export_and_query(console, month, summary), replay_on_ray(console, month, summary)]
    if options.json:
        options.json.write_text(json.dumps(summary, indent=1) + "\n")
    console.console.print(f"\n[dim]The network's files are in {folder}[/]")
    return 0 if all(passed) else 1


def replay_on_ray(console: DemoConsole, month: Month, summary: dict[str, Any]) -> bool:
    """Replay the observer's history on two Ray workers, and kill one of them."""
    console.begin_chapter(
        "Replay on Ray", "The observer's snapshots split the month into segments."
    )
    with ray_cluster() as cluster:
        console.print_command(
            f"tallystick audit replay --config {month.config} --ray {cluster.address}"
        )
        console.print_injected_fault("the worker that starts the second segment gets SIGKILL")
        code, output = replay_killing_a_worker(["--config", str(month.config)], cluster)
    console.print_output(output)
    summary["replay"] = {"sound": code == 0, "worker_killed": "workers lost: 1" in output}
    return console.check(
        all(summary["replay"].values()), "the month is verified despite the lost worker"
    )
