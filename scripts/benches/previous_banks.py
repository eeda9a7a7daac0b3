"""Runs the banks of `bench end-to-end` on the previous release, with this release's controls."""

import argparse
import json
import subprocess
import tomllib
from pathlib import Path
from typing import Final

from benches.comparison import install_previous_release
from benches.runner import Result
from localnet.errors import ScriptError

SWITCHES: Final = ("hold_back_hits", "safe_refunds", "request_approval", "may_wait")
"""The gateway's controls that this release requires, and the previous benchmark leaves off."""
_PROGRAM: Final = """
import json, sys
from pathlib import Path
from benches import end_to_end
from localnet.gateway import LocalGateway

def create_config_with_switches(gateway, *arguments):
    create_config(gateway, *arguments)
    gateway.config.write_text(switches + gateway.config.read_text())

folder, output, switches, values = sys.argv[1:]
create_config, LocalGateway.create_config = LocalGateway.create_config, create_config_with_switches
options = end_to_end.parse_options([])
vars(options).update(json.loads(values))
Path(output).write_text(json.dumps(end_to_end.measure_banks(Path(folder), options)))
"""
"""Runs among the previous release's scripts, because only they can set up its banks."""


def measure_previous_banks(folder: Path, options: argparse.Namespace) -> Result:
    """Return what `end_to_end.measure_banks` of the previous release returns."""
    folder.mkdir(parents=True)
    python = install_previous_release(folder)
    banks, output = folder / "banks", folder / "result.json"
    switches = "".join(f"{name} = true\n" for name in SWITCHES)
    values = json.dumps(vars(options), default=str)
    command = [python, "-c", _PROGRAM, str(banks), str(output), switches, values]
    if subprocess.run(command, cwd=folder / "earlier" / "scripts", check=False).returncode:
        raise ScriptError("the previous release's run failed")
    configs = [tomllib.loads(file.read_text()) for file in banks.rglob("iso.toml")]
    if not configs or not all(config.get("hold_back_hits") for config in configs):
        raise ScriptError("the previous release's gateways ran without hold_back_hits")
    return dict(json.loads(output.read_text()))
