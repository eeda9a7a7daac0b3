"""Runs the commands of docs/operations/join-a-network.md, in order, on a separate system.

    python first_member.py CLONE install    the first step, which needs the package mirrors
    python first_member.py CLONE            all other steps, with four other banks' local nodes

The package is installed from CLONE, and all addresses are local. Prints the duration of each step
in seconds.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

CLONE = Path(sys.argv[1]).resolve()
sys.path.insert(0, str(CLONE / "scripts"))

from localnet.waiting import TIMEOUT_S, wait_until  # noqa: E402  # found in the clone

PAGE = CLONE / "docs/operations/join-a-network.md"
WORK_DIR = Path("/srv/banks")
OTHER_BANKS = ("bank-a", "bank-b", "bank-c", "bank-d")

os.environ["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"  # root's PATH on Debian

step_seconds: dict[str, float] = {}


def read_step_commands(name: str) -> str:
    """Return the commands that follow the named HTML comment in the page."""
    matches = re.findall(rf"<!-- {name} -->\n```sh\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    assert len(matches) == 1, name
    text = str(matches[0])
    text = re.sub(r'"tallystick\[node\] @ git\+[^"]*"', f'"{CLONE}[node]"', text)
    return text.replace("192.0.2.5", "127.0.0.1")


def run_step(name: str, folder: Path, expected_code: int = 0) -> str:
    """Run a step's commands in order. `expected_code` is the expected exit code of the last
    command.
    """
    commands = read_step_commands(name)
    started = time.monotonic()
    result = subprocess.run(
        ["sh", "-ec", commands], cwd=folder, capture_output=True, text=True, check=False
    )
    step_seconds[name] = round(step_seconds.get(name, 0.0) + time.monotonic() - started, 1)
    if result.returncode != expected_code:
        sys.exit(
            f"{name}: exit code {result.returncode}\n{commands}\n{result.stdout}{result.stderr}"
        )
    return result.stdout


def start_other_banks() -> "LocalNetwork":  # noqa: F821  # imported where it is installed
    """Start four banks' nodes, with their configuration files where the page expects them."""
    from localnet.network import LocalNetwork

    init_command = [sys.executable, "-m", "tallystick", "network", "init", "my-network"]
    subprocess.run(
        [*init_command, "--participants", "5", "--base-port", "7700"],
        cwd=WORK_DIR,
        check=True,
        stdout=subprocess.DEVNULL,
    )
    network = LocalNetwork(WORK_DIR / "my-network")
    Path("/etc/tallystick").mkdir(exist_ok=True)
    for name in OTHER_BANKS:
        Path(f"/etc/tallystick/{name}").symlink_to(network.node_folder(name))
    network.start_all(observer=False)
    return network


def read_node_logs(network: "LocalNetwork") -> str:  # noqa: F821
    """Return the end of every node's log, because the logs disappear with the test's system."""
    command = ["journalctl", "-u", "tallystick-bank-e"]
    logs = {"bank-e": subprocess.run(command, capture_output=True, text=True, check=False).stdout}
    logs |= {name: child.log.read_text() for name, child in network.running.items()}
    return "\n".join(f"{name}:\n{log[-4_000:]}" for name, log in logs.items())


def run_join_steps() -> None:
    """Run all steps that follow the installation."""
    shutil.rmtree(WORK_DIR, ignore_errors=True)
    WORK_DIR.mkdir()
    network = start_other_banks()
    try:
        run_step("member: invite", WORK_DIR)
        run_step("new bank: make", WORK_DIR)
        shutil.copy("/etc/tallystick/bank-e/card.json", WORK_DIR)
        for name in OTHER_BANKS:
            # The other banks' nodes do not run as services, so send them the same signal directly.
            text = read_step_commands("member: add").replace("bank-a", name).splitlines()[0]
            subprocess.run(["sh", "-ec", text], cwd=WORK_DIR, check=True, stdout=subprocess.DEVNULL)
            network.running[name].process.send_signal(1)
        output_lines = run_step("new bank: start", WORK_DIR, expected_code=1).splitlines()
        assert sum(line.startswith("ok      peer bank-") for line in output_lines) == len(
            OTHER_BANKS
        ), output_lines
        problems = [line for line in output_lines if line.startswith("error")]
        # There is no time server here, and `./scripts/test` keeps the whole system in memory.
        expected = re.compile(r"error   (clock: |file system: \S+ is in memory)")
        assert all(map(expected.match, problems)), problems
        run_step("governor", WORK_DIR)
        config = "/etc/tallystick/bank-e/node.toml"
        command = ["tallystick", "node", "status", "--config", config]
        wait_until(
            lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0,
            lambda: f"bank-e is not ready:\n{read_node_logs(network)}",
            2 * TIMEOUT_S,
            interval_s=2,  # each attempt starts Python
        )
        assert "ready" in run_step("new bank: see", WORK_DIR)
        shutil.copy(network.folder / "tokens" / "operator.jwt", WORK_DIR)
        run_step("new bank: backup", WORK_DIR)
        assert list(Path("/var/backups/tallystick/bank-e").glob("*/manifest.json"))
    finally:
        units = "tallystick-bank-e", "tallystick-bank-e-backup.timer"
        subprocess.run(["systemctl", "disable", "--now", *units], check=False)
        network.stop()


if __name__ == "__main__":
    if sys.argv[2:] == ["install"]:
        run_step("new bank: install", Path("/root"), expected_code=1)
    else:
        run_join_steps()
    print(json.dumps(step_seconds))
