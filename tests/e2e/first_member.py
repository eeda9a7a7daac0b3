"""Runs the commands of docs/operations/join-a-network.md, in order, on a separate system.

    python first_member.py CLONE install    the first step, which needs the package mirrors
    python first_member.py CLONE            all other steps, with four other banks' local nodes

The package is installed from CLONE, all addresses are local, and `systemctl` is
tests/services/systemctl.py. Prints the duration of each step in seconds.
"""

import fcntl
import json
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

CLONE = Path(sys.argv[1]).resolve()
PAGE = CLONE / "docs/operations/join-a-network.md"
WORK = Path("/srv/banks")
OTHERS = ("bank-a", "bank-b", "bank-c", "bank-d")

os.environ["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"  # root's PATH on Debian

seconds: dict[str, float] = {}


def step(name: str) -> str:
    """Return the commands that follow the named HTML comment in the page."""
    found = re.findall(rf"<!-- {name} -->\n```sh\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)
    assert len(found) == 1, name
    text = str(found[0])
    text = re.sub(r'"tallystick\[node\] @ git\+[^"]*"', f'"{CLONE}[node]"', text)
    return text.replace("192.0.2.5", "127.0.0.1")


def typed(name: str, folder: Path, expects: int = 0) -> str:
    """Run a step's commands in order. `expects` is the expected exit code of the last command."""
    text = step(name)
    began = time.monotonic()
    done = subprocess.run(["sh", "-ec", text], cwd=folder, capture_output=True, text=True, check=False)  # fmt: skip
    seconds[name] = round(seconds.get(name, 0.0) + time.monotonic() - began, 1)
    if done.returncode != expects:
        sys.exit(f"{name}: exit code {done.returncode}\n{text}\n{done.stdout}{done.stderr}")
    return done.stdout


def others() -> "LocalNetwork":  # noqa: F821  # imported where it is installed
    """Start four banks' nodes, with their configuration files where the page expects them."""
    sys.path.insert(0, str(CLONE / "scripts"))
    from localnet.network import LocalNetwork

    made = [sys.executable, "-m", "tallystick", "network", "init", "my-network"]
    subprocess.run([*made, "--participants", "5", "--base-port", "7700"], cwd=WORK, check=True, stdout=subprocess.DEVNULL)  # fmt: skip
    network = LocalNetwork(WORK / "my-network")
    Path("/etc/tallystick").mkdir(exist_ok=True)
    for name in OTHERS:
        Path(f"/etc/tallystick/{name}").symlink_to(network.folder_of(name))
    network.start_all(observer=False)
    return network


def loopback() -> None:
    """Bring up the loopback interface in a new network namespace."""
    up_and_running = 0x41
    with socket.socket() as any_socket:
        request = struct.pack("16sH22x", b"lo", up_and_running)
        fcntl.ioctl(any_socket, 0x8914, request)  # SIOCSIFFLAGS


def play() -> None:
    """Run all steps that follow the installation."""
    loopback()
    shutil.rmtree(WORK, ignore_errors=True)
    WORK.mkdir()
    network = others()
    try:
        typed("member: invite", WORK)
        typed("new bank: make", WORK)
        shutil.copy("/etc/tallystick/bank-e/card.json", WORK)
        for name in OTHERS:
            # The other banks' nodes do not run as services, so send them the same signal directly.
            text = step("member: add").replace("bank-a", name).splitlines()[0]
            subprocess.run(["sh", "-ec", text], cwd=WORK, check=True, stdout=subprocess.DEVNULL)
            network.running[name].process.send_signal(1)
        said = typed("new bank: start", WORK, expects=1).splitlines()
        assert sum(line.startswith("ok    peer bank-") for line in said) == len(OTHERS), said
        to_mend = [line for line in said if line.startswith("mend")]
        assert all(line.startswith("mend  clock: ") for line in to_mend), (
            to_mend
        )  # there is no time server here
        typed("governor", WORK)
        config = "/etc/tallystick/bank-e/node.toml"
        end = time.monotonic() + 60
        while subprocess.run(["tallystick", "node", "status", "--config", config], capture_output=True, check=False).returncode:  # fmt: skip
            assert time.monotonic() < end, "it does not vote"
            time.sleep(0.5)
        assert "ready" in typed("new bank: see", WORK)
        shutil.copy(network.folder / "tokens" / "operator.jwt", WORK)
        typed("new bank: backup", WORK)
        assert list(Path("/var/backups/tallystick/bank-e").glob("*/manifest.json"))
    finally:
        subprocess.run(["systemctl", "stop", "tallystick-bank-e"], check=False)
        network.stop()


if __name__ == "__main__":
    if sys.argv[2:] == ["install"]:
        typed("new bank: install", Path("/root"), expects=1)
    else:
        play()
    print(json.dumps(seconds))
