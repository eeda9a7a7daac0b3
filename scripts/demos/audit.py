"""The `audit` demo: a regulator exports a generated month, and re-executes it on Ray."""

import argparse
import json
import shutil
from importlib.util import find_spec
from typing import Any

from demos.audit_export import export_and_query
from demos.display import DemoConsole
from localnet.certified_month import Month, generate_month
from localnet.network import ScriptError, stop_left_over
from localnet.ray_cluster import ray_cluster, replay_killing_a_worker
from tallystick.contracts.protocol_levels import NEWEST


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the demo, and return 0 if all its checks passed."""
    if find_spec("ray") is None:
        raise ScriptError("this demo needs Ray: run ./scripts/setup --all")
    folder = options.folder.resolve()
    stage.console.print("[bold]Tallystick[/]: audit a month of history")
    stage.chapter("Generate a month", "Every payment is signed, and every block is certified.")
    stop_left_over(folder)
    if folder.exists():
        if not (folder / "genesis.json").is_file() and any(folder.iterdir()):
            raise ScriptError(f"{folder} is not empty; choose another directory with --folder")
        shutil.rmtree(folder)
    month = generate_month(folder)
    stage.tell(f"{month.payments:,} payments in 30 days, at protocol levels 1 to {NEWEST}")
    facts: dict[str, Any] = {"payments": month.payments}
    passed = [export_and_query(stage, month, facts), replay_on_ray(stage, month, facts)]
    if options.json:
        options.json.write_text(json.dumps(facts, indent=1) + "\n")
    stage.console.print(f"\n[dim]The network's files are in {folder}[/]")
    return 0 if all(passed) else 1


def replay_on_ray(stage: DemoConsole, month: Month, facts: dict[str, Any]) -> bool:
    """Replay the observer's history on two Ray workers, and kill one of them."""
    stage.chapter("Replay on Ray", "The observer's snapshots split the month into segments.")
    with ray_cluster() as cluster:
        stage.command(f"tallystick audit replay --config {month.config} --ray {cluster.address}")
        stage.fault("the worker that starts the second segment gets SIGKILL")
        code, output = replay_killing_a_worker(["--config", str(month.config)], cluster)
    stage.quote(output)
    facts["replay"] = {"sound": code == 0, "worker_killed": "workers lost: 1" in output}
    return stage.check(
        all(facts["replay"].values()), "the month is verified despite the lost worker"
    )
