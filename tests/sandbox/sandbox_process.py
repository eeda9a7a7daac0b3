"""Runs `tallystick sandbox`, and the commands that its user types."""

import json
import os
import signal
import subprocess

from typer.testing import CliRunner

from localnet.network import BOOKS, LocalNetwork, tallystick_command
from localnet.waiting import TIMEOUT_S
from tallystick.__main__ import app
from tallystick.deploy.sandbox.layout import PARTIES
from tests.replication import forget_network, track_network


class SandboxParty(LocalNetwork):
    """One party's node and books service, which the sandbox's process runs."""

    def list_replicas(self):
        return ["node", BOOKS] if self.document["books"] else ["node"]

    def get_endpoint(self, name):
        entry = self.document["books" if name == BOOKS else "endpoints"][0]
        return entry["url"], self.folder / entry["certificate"]

    def token(self, principal):
        return super().token(BOOKS)


class SandboxProcess:
    def __init__(self, home):
        self.home = home
        self.parties = [SandboxParty(home / "sandbox" / name) for name in PARTIES]
        self.output = ""

    def start(self, *options, program=None):
        """Start the sandbox in `home`, and wait until it has printed its links."""
        # A user's own settings must not reach the set-up commands.
        variables = {"TALLYSTICK_NETWORK": "another-network"}
        with (self.home / "sandbox.log").open("w") as log:
            self.process = subprocess.Popen(
                [*(program or tallystick_command()), "sandbox", "--allow-host=localhost", *options],
                cwd=self.home,
                env=os.environ | variables,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self.output = ""
        while "Ctrl-C" not in self.output:
            line = self.process.stdout.readline()
            assert line, self.read_log()
            self.output += line
        for party in self.parties:
            track_network(party)

    def read_log(self):
        return (self.home / "sandbox.log").read_text()

    def stop(self):
        for party in self.parties:
            forget_network(party)
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.communicate(timeout=TIMEOUT_S)
        finally:
            self.process.kill()
        log = self.read_log()
        assert self.process.returncode == 0, log
        assert "Traceback" not in log


def run_shell(script, folder):
    """Run a script that must succeed, and return its standard output."""
    result = subprocess.run(
        ["bash", "-euc", script],
        cwd=folder,
        env=os.environ,  # without the terminal size that readline exports, which prevents a fork
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def run_cli(*args, exit_code=0):
    result = CliRunner().invoke(app, list(map(str, args)), catch_exceptions=False)
    assert result.exit_code == exit_code, (args, result.output)
    return result.output


def query_as(sandbox, login, *args):
    return json.loads(run_cli(*args, "--as", login, "--network", sandbox.own.folder, "--json"))
