"""One bank of a demo, with its own directory, books shard and fraud service."""

import json
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from demos import iso_day
from demos.display import DemoConsole
from demos.network import Terminal
from localnet.network import (
    BOOKS,
    BUSY_S,
    LocalNetwork,
    ScriptError,
    find_free_ports,
    tallystick_command,
    wait_until,
)

BICS: Final = dict(zip(("bank-a", "bank-b", "bank-c", "bank-d"), iso_day.BICS, strict=True))
PAUSE_EVENT: Final = "pending payments updated for hits"
OFFICER: Final = "anna"
PASSWORD: Final = ("--password-file", "password")
OFFICER_TOKEN: Final = ("--token-file", f"{OFFICER}.jwt")


class ScreeningBank:
    """Runs commands in a directory that has no other bank's key or token."""

    def __init__(self, console: DemoConsole, network: LocalNetwork, name: str, port: int) -> None:
        """`port` is where the search for the services' three ports starts."""
        self.name, self.folder = name, network.folder / "banks" / name
        self._network, self._port = network, find_free_ports(3, port)
        self._terminal = Terminal(console, self.folder)

    def start_books(self) -> dict[str, Any]:
        """Create the bank's directory, and start a books service that stores only its data. On a
        confidential network, it follows the bank's feed. Return its entry for network.json.
        """
        follows_feed = self._network.document.get("confidential")
        source, name = self._network.folder, self.name
        secrets = *source.glob(f"wallets/{name}.*"), source / "tokens" / f"{name}.jwt"
        for path in (source / "genesis.json", source / "network.json", *secrets):
            target = self.folder / path.relative_to(source)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, target)
        self.write_file("password", f"{name}'s own words")
        grant = ("read:own", "--participant", name) if follows_feed else ("read:all",)
        self._issue_token(f"{name}-books", "books.jwt", "--scope", *grant)
        scopes = "--scope", "compliance", "--scope", "read:own", "--scope", "submit"
        self._issue_token(OFFICER, f"{OFFICER}.jwt", "--participant", name, *scopes)
        shard = self.query(
            *("books", "init", BOOKS, "--network", "network.json", "--token-file", "books.jwt"),
            *("--jwks", str(source / "tokens" / "jwks.json"), "--bank", name),
            *("--host", "127.0.0.1", "--port", str(self._port)),
            *(["--feed"] if follows_feed else []),
        )
        document = self._network.document | {"books": [], "book_shards": shard["book_shards"]}
        self.write_file("network.json", json.dumps(document))
        self._launch("books", self.folder / BOOKS / "books.toml")
        return dict(shard["book_shards"][0])

    def import_payees(self, names: Mapping[bytes, str]) -> None:
        """Fill the payee directory. A bank's entry also gets its BIC."""
        rows = (f"{name},{account.hex()},{BICS.get(name, '')}\n" for account, name in names.items())
        self.write_file("payees.csv", "name,account,bic\n" + "".join(rows))
        import_payees = "payees", "import", "payees.csv", "--as", self.name
        wait_until(
            lambda: self._execute(*import_payees, "--dry-run").returncode == 0,
            f"{self.name}'s books service does not know the accounts",
            BUSY_S,
        )
        self.run(*import_payees)

    def configure_gateway(self) -> Path:
        """Write the configuration and descriptor of an ISO 20022 gateway. Return the descriptor."""
        address = f"127.0.0.1:{self._port + 2}"
        settings = {
            "books": f"{BOOKS}/books.toml",
            "keystore": f"wallets/{self.name}.keystore.json",
            "password": f"wallets/{self.name}.password",
            "token": f"tokens/{self.name}.jwt",
            "bic": BICS[self.name],
            "listen": address,
        }
        self.write_file(
            "iso.toml", "".join(f'{key} = "{text}"\n' for key, text in settings.items())
        )
        self.query("iso", "descriptor", "--config", "iso.toml", "--address", f"https://{address}")
        return self.folder / "hub-card.json"

    def start_gateway(self, partner: Path) -> None:
        """Trust another gateway's descriptor, and start the gateway."""
        self.query("iso", "trust", str(partner), "--config", "iso.toml")
        self._launch("iso", self.folder / "iso.toml")
        inbox, log = self.folder / "messages" / "in", self.folder / "iso.log"
        wait_until(inbox.is_dir, f"see {log}", BUSY_S)

    def set_up(self, names: Mapping[bytes, str], listed: Sequence[str]) -> None:
        """Import the directory, run `compliance init` and start the fraud service."""
        self.import_payees(names)
        key = self.query("keys", "new", f"{OFFICER}.json", "--fast", *PASSWORD)["public_key"]
        self._write_list(listed)
        self.run(
            *("compliance", "init", "--as", self.name, "--officer", f"{OFFICER}={key}"),
            *("--list", "own=list.csv", "--embargo", "KP"),
            *("--listen", f"127.0.0.1:{self._port + 1}", "--no-model", "--yes"),
        )
        self._terminal.stage.print_command("tallystick fraud run")
        self._launch("fraud", self.folder / "fraud.toml")

    def wait_until_protected(self) -> None:
        """Wait until the service reaches every validator and `compliance check` finds no error."""

        def is_protected() -> bool:
            result = self._execute("compliance", "check")
            return result.returncode == 0 and "ok      service" in result.stdout

        log = self.folder / "fraud.log"
        try:
            wait_until(lambda: "directory screened" in log.read_text(), f"see {log}", BUSY_S)
            wait_until(is_protected, f"{self.name} is not protected", BUSY_S)
        finally:
            self._terminal.run("compliance", "check")

    def publish_list(self, listed: Sequence[str]) -> None:
        """Replace the bank's sanctions list."""
        self._write_list(listed)
        list_args = "opensanctions", "list.csv", "--name", "own", "--bank", self.name
        self.run("fraud", "screening", "import", *list_args)

    def list_hits(self) -> dict[str, tuple[str, str]]:
        """Return the case and the id of each hit, by the screened name."""
        hits = self.query("hits", "list", "--all", *OFFICER_TOKEN)["hits"]
        return {hit["screened_name"]: (str(hit["case"]), hit["id"][:12]) for hit in hits}

    def count_paused(self) -> int:
        """Return how many pending payments the fraud service has paused, according to its log."""
        lines = (self.folder / "fraud.log").read_text().split("\n")[:-1]
        return sum(json.loads(line)["payments"] for line in lines if PAUSE_EVENT in line)

    def run(self, *args: str, last: int = 0) -> None:
        """Print and run a command. Raise `ScriptError` if it fails."""
        code, output = self._terminal.run(*args, last=last)
        if code:
            raise ScriptError(output)

    def query(self, *args: str) -> dict[str, Any]:
        """Run a command silently, and return its JSON output. Raise `ScriptError` if it fails."""
        result = self._execute(*args, "--json")
        if result.returncode:
            raise ScriptError(result.stdout + result.stderr)
        return dict(json.loads(result.stdout))

    def write_file(self, name: str, text: str) -> None:
        """Write a file that only its owner can read."""
        (self.folder / name).touch(0o600)
        (self.folder / name).write_text(text)

    def _execute(self, *args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            tallystick_command(*args), cwd=self.folder, capture_output=True, text=True, check=False
        )

    def _issue_token(self, subject: str, file: str, *options: str) -> None:
        """Get a token from the network's identity provider."""
        folder = str(self._network.folder)
        token = self.query("network", "token", folder, "--subject", subject, *options)["token"]
        self.write_file(file, token)

    def _launch(self, service: str, config: Path) -> None:
        command = tallystick_command(service, "run", "--config", str(config))
        self._network.launch(f"{self.name} {service}", command, self.folder / f"{service}.log")

    def _write_list(self, listed: Sequence[str]) -> None:
        rows = (f"NK-{number},Company,{name},\n" for number, name in enumerate(listed, 1))
        self.write_file("list.csv", "id,schema,name,aliases\n" + "".join(rows))
