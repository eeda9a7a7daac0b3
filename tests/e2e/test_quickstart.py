"""The quickstart's commands print what the page shows, and `network up` keeps its data."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

from localnet.network import find_free_ports
from tallystick.cli.bootstrap.local_network import run_validators
from tallystick.contracts.protocol_levels import NEWEST

PAGE = (Path(__file__).resolve().parents[2] / "docs/quickstart.md").read_text("utf-8")
PATH = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
OUTPUT = {
    "env": os.environ | {"PATH": PATH},
    "stdout": subprocess.PIPE,
    "stderr": subprocess.STDOUT,
}


def read_steps():
    """Yield each command of the page with the output that it shows."""
    for block in re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL):
        command, _, output = block.removeprefix("$ ").rstrip("\n").partition("\n")
        yield command, output


def run_command(command, folder):
    return subprocess.run(["bash", "-c", command], cwd=folder, text=True, check=False, **OUTPUT)


def assert_matches(expected, output):
    assert re.match(".*".join(map(re.escape, expected.split("…"))), output, re.DOTALL), output


@contextmanager
def run_network(command, folder):
    """Run `network up`, yield what it prints, and check that Ctrl-C stops it cleanly."""
    with subprocess.Popen(command.split(), cwd=folder, text=True, **OUTPUT) as process:
        try:
            lines = []
            for line in process.stdout:
                lines.append(line)
                if "Ctrl-C" in line:
                    break
            yield "".join(lines)
            process.send_signal(signal.SIGINT)
            assert (process.stdout.read(), process.wait(60)) == ("", 0)
        finally:
            process.kill()


def test_quickstart_prints_documented_output_and_survives_a_restart(tmp_path):
    (start, banner), *steps = read_steps()
    (tmp_path / "pay.py").write_text(re.search(r"```python\n(.*?)```", PAGE, re.DOTALL)[1])
    with run_network(f"{start} --base-port {find_free_ports(11)}", tmp_path) as output:
        assert_matches(banner, output)
        assert f"level {NEWEST}." in output
        payee = re.search(r"tallystick pay (\w+)", output)[1]
        steps = [(command.replace("PAYEE", payee), expected) for command, expected in steps]
        assert steps[0][0] in output
        for command, expected in steps:
            assert_matches(expected, run_command(command, tmp_path).stdout)
        second = run_command(start, tmp_path)
        assert (second.returncode, "cannot run the network" in second.stdout) == (1, True)
    with run_network(start, tmp_path):
        balance = run_command(
            "tallystick account balance --as bank-b --network my-network", tmp_path
        )
        assert "1000052.50" in balance.stdout.replace(",", "")


def test_init_can_start_at_the_latest_level(tmp_path):
    options = f"--members 1 --base-port {find_free_ports(5)} --latest-level --json"
    result = run_command(f"tallystick network init network {options}", tmp_path)
    assert json.loads(result.stdout)["members"] == ["bank-a"]
    with run_validators(tmp_path / "network") as runner, runner.blocking_wallet("bank-a") as wallet:
        assert wallet.level().level == NEWEST
