"""Shared steps of the demos in which customers of bank-a use the command line."""

import json
import shlex
import subprocess
from dataclasses import dataclass, field
from typing import Any

from demos.display import DemoConsole
from demos.network import Terminal
from localnet.network import LocalNetwork, ScriptError, tallystick_command

GOVERNOR = ("--as", "central-bank")
BANK = ("--as", "bank-a")

Facts = dict[str, Any]


@dataclass
class CustomerDemo:
    """Opens customer accounts, and runs commands for them."""

    stage: DemoConsole
    network: LocalNetwork
    facts: Facts = field(default_factory=dict)
    accounts: dict[str, str] = field(default_factory=dict)
    """The account ids, by the name of their keystore."""

    def __post_init__(self) -> None:
        self.terminal = Terminal(self.stage, self.network.folder)

    def open_account(self, name: str) -> None:
        """Create a keystore and open a tier 1 account for it."""
        password_file = self.password(name)
        key = self.run_and_print(
            "keys", "new", f"{name}.json", "--fast", "--password-file", password_file
        )
        result = self.run_and_print(
            "account", "open", "--key", key["public_key"], "--tier", "1", *BANK
        )
        self.accounts[name] = result["opened"]

    def run_and_print(self, *args: str) -> Facts:
        """Print a command as a user would type it, run it with `--json`, and return the parsed
        output.
        """
        self.stage.print_command(f"tallystick {shlex.join(args)}")
        result = self.ask(*args)
        detail = f": {result['detail']}" if "detail" in result else ""
        self.stage.print_output(f"{result.get('outcome') or result.get('public_key')}{detail}")
        return result

    def ask(self, *args: str) -> Facts:
        """Run a command silently and return its JSON output. Raise `ScriptError` if it reports an
        error or prints no JSON.
        """
        process = subprocess.run(
            tallystick_command(*args, "--json"),
            cwd=self.network.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        try:
            result: Facts = json.loads(process.stdout)
        except ValueError:
            raise ScriptError(process.stdout + process.stderr) from None
        if "error" in result:
            raise ScriptError(str(result["error"]))
        return result

    def signing_options(self, name: str) -> tuple[str, ...]:
        """Return the CLI options with which a customer of bank-a signs."""
        return (
            "--keystore",
            f"{name}.json",
            "--password-file",
            self.password(name),
            "--account",
            self.accounts[name],
            "--token-file",
            "tokens/bank-a.jwt",
        )

    def password(self, name: str) -> str:
        path = self.network.folder / f"{name}.password"
        if not path.exists():
            path.write_text(f"{name}'s own words\n")
            path.chmod(0o600)
        return path.name

    def root_account(self, bank: str) -> str:
        entries = self.network.document["participants"]
        account_id: str = next(entry["root_account"] for entry in entries if entry["name"] == bank)
        return account_id
