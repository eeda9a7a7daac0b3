"""Shared steps of the demos in which customers of bank-a use the command line."""

import json
import shlex
import subprocess
from dataclasses import dataclass, field
from typing import Any

from demos.display import DemoConsole
from demos.network import Terminal
from localnet.network import LocalNetwork, ScriptError, tallystick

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
        password = self.password(name)
        made = self.json("keys", "new", f"{name}.json", "--fast", "--password-file", password)
        opened = self.json("account", "open", "--key", made["public_key"], "--tier", "1", *BANK)
        self.accounts[name] = opened["opened"]

    def json(self, *words: str) -> Facts:
        """Print a command as a user would type it, run it with `--json`, and return the parsed
        output.
        """
        self.stage.command(f"tallystick {shlex.join(words)}")
        found = self.ask(*words)
        why = f": {found['detail']}" if "detail" in found else ""
        self.stage.quote(f"{found.get('outcome') or found.get('public_key')}{why}")
        return found

    def ask(self, *words: str) -> Facts:
        """Run a command silently and return its JSON output. Raise `ScriptError` if it reports an
        error or prints no JSON.
        """
        run = subprocess.run(
            tallystick(*words, "--json"),
            cwd=self.network.folder,
            capture_output=True,
            text=True,
            check=False,
        )
        try:
            found: Facts = json.loads(run.stdout)
        except ValueError:
            raise ScriptError(run.stdout + run.stderr) from None
        if "error" in found:
            raise ScriptError(str(found["error"]))
        return found

    def by(self, name: str) -> tuple[str, ...]:
        """Return the CLI options with which a customer of bank-a signs."""
        return (
            "--keystore", f"{name}.json", "--password-file", self.password(name),
            "--account", self.accounts[name], "--token-file", "tokens/bank-a.jwt",
        )  # fmt: skip

    def password(self, name: str) -> str:
        path = self.network.folder / f"{name}.password"
        if not path.exists():
            path.write_text(f"{name}'s own words\n")
            path.chmod(0o600)
        return path.name

    def root(self, bank: str) -> str:
        entries = self.network.document["participants"]
        found: str = next(each["root_account"] for each in entries if each["name"] == bank)
        return found
