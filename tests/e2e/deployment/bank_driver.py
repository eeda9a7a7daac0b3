"""Edits a bank's folder, and runs the commands of its operator."""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import BlockingWallet, LocalSigner
from tallystick.__main__ import app
from tallystick.deploy.founding.node_process import is_node_running
from tallystick.services.compliance.screening.signed_log import add_signature, list_proposals
from tallystick.services.fraud.config import load_config as load_fraud_config
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.fraud.monitoring.rule_store import RuleStore
from tallystick.testing import free_base_port
from tallystick.wallet.core.screening_statements import compute_statement_digest

LIST = "id,schema,name,aliases\nNK-1,Company,Drovenhal Shipping,\n"


def run(*arguments, code=0):
    result = CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


class Bank:
    def __init__(self, root: Path, name: str) -> None:
        self.root, self.name, self.folder = root, name, root / name
        self.approval_file = self.folder / "setup-approval.json"
        self.public_file = root / "exchange" / f"{name}.bank.json"

    def create_key(self, person: str) -> str:
        signer = LocalSigner.generate()
        self.keystore(person).write_text(json.dumps(signer.to_keystore("secret", True)))
        return signer.key.hex()

    def keystore(self, person: str) -> Path:
        return self.root / f"{self.name}-{person}.json"

    def unlock(self, person: str) -> tuple[object, ...]:
        return "--keystore", self.keystore(person), "--password-file", self.root / "password"

    def fill_in(self, bic: str) -> None:
        """Complete the file that `network launch` wrote."""
        port = free_base_port(2)
        (self.folder / "own.csv").write_text(LIST)
        self.edit('bic = ""', f'bic = "{bic}"\nfraud_listen = "127.0.0.1:{port + 1}"')
        self.edit('time_zone = ""', 'time_zone = "UTC"')
        self.edit(":7691", f":{port}")
        self.edit("# deliver_to", "deliver_to")
        self.edit("\nbic = ", '\nexchange = "../exchange"\nbic = ')
        self.edit('["bank-b"]', '["beta"]' if self.name == "alpha" else '["alpha"]')
        self.edit("[lists]", '[lists]\nown = "own.csv"')
        self.add("approvers", "Anna Meier", "Ben")
        self.add("reviewers", "Carla Díaz", "Dev")

    def add(self, table: str, *people: str) -> None:
        lines = "".join(f'\n"{person}" = "{self.create_key(person)}"' for person in people)
        self.edit(f"[{table}]", f"[{table}]{lines}")

    def edit(self, old: str, new: str, file: str = "bank.toml") -> None:
        text = (self.folder / file).read_text()
        assert old in text
        (self.folder / file).write_text(text.replace(old, new, 1))

    def rename(self, name: str) -> None:
        (line,) = re.findall('(?m)^name = ".*"', (self.folder / "bank.toml").read_text())
        self.edit(line, f'name = "{name}"')

    def stop_node(self) -> None:
        if is_node_running(node := self.folder / "node/node.toml"):
            os.kill(int(node.with_suffix(".pid").read_text()), signal.SIGKILL)
            wait_until(lambda: not is_node_running(node))

    def set_up(self, *options, code=0):
        arguments = "bank", "setup", self.folder, "--yes", "--json", "--timeout", 0, *options
        return json.loads(run(*arguments, code=code).stdout)

    def fail_setup(self, *options) -> str:
        return run("bank", "setup", self.folder, "--yes", *options, code=1).output

    def screen(self, *arguments, code=0) -> None:
        options = "--config", self.folder / "fraud/fraud.toml", "--bank", self.name
        run("fraud", "screening", *arguments, *options, code=code)

    def approve_screening_changes(self) -> None:
        """Sign as both reviewers in the database, because the books service does not run."""

        def sign(connection):
            for proposal in list_proposals(connection, 1):
                for name in ("Carla Díaz", "Dev"):
                    signer = LocalSigner.from_keystore(self.keystore(name), "secret")
                    signature = signer.sign(compute_statement_digest(proposal.statement))
                    add_signature(connection, 1, proposal.change, signature.hex())

        config = load_fraud_config(self.folder / "fraud/fraud.toml")
        query_books(config, lambda books: books.database.write_durably(sign))

    def back_up(self, *options, keys="keys", code=0):
        folders = "--to", self.root / "data", "--keys-to", self.root / keys
        return run("bank", "backup", self.folder, *folders, "--json", *options, code=code)

    def sign_offline(self, *signing, code=0):
        offline = self.root / "offline"
        offline.mkdir(exist_ok=True)
        for file in ("network.json", "genesis.json"):
            shutil.copy(self.folder / file, offline)
        arguments = "approval", "sign", self.approval_file, "--network", offline, *signing
        return run(*arguments, code=code).output

    def read(self, *arguments):
        options = "--network", self.folder, "--token-file", self.folder / "tokens/fraud.jwt"
        return json.loads(run(*arguments, *options, "--json").stdout)

    def connect(self) -> BlockingWallet:
        token = (self.folder / "tokens" / f"{self.name}.jwt").read_text()
        return BlockingWallet.connect(self.folder, token=token)

    def list_files(self) -> dict[Path, bytes]:
        files = (path for path in self.folder.rglob("*") if path.is_file())
        return {path: path.read_bytes() for path in files if "node" not in path.parts[-4:]}

    def read_active_rules(self):
        config = load_fraud_config(self.folder / "fraud/fraud.toml")
        store = RuleStore(config.rules, config.monitoring[0], {})
        return store.load(store.read_state().active).rules

    def request_status(self, token: str) -> int:
        (books,) = json.loads((self.folder / "network.json").read_text())["books"]
        trust = ssl.create_default_context(cafile=self.folder / books["certificate"])
        headers = {"Authorization": f"Bearer {token}"}
        request = urllib.request.Request(f"{books['url']}/v1/payees", headers=headers)
        try:
            with urllib.request.urlopen(request, context=trust, timeout=TIMEOUT_S) as response:
                return response.status
        except urllib.error.HTTPError as error:
            return error.code

    def call(self, address: str, certificate: Path, token: str, body=None, **headers) -> bytes:
        trust = ssl.create_default_context(cafile=certificate)
        headers["Authorization"] = f"Bearer {(self.folder / 'tokens' / token).read_text().strip()}"
        request = urllib.request.Request(address, body, headers)
        try:
            with urllib.request.urlopen(request, context=trust, timeout=TIMEOUT_S) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            return error.read()

    def call_gateway(self, path: str, body=None, **headers) -> bytes:
        (books,) = json.loads((self.folder / "network.json").read_text())["books"]
        address = json.loads(self.public_file.read_text())["gateway"]["url"] + path
        return self.call(address, self.folder / books["certificate"], "hub.jwt", body, **headers)

    @contextmanager
    def running(self, node_option="--no-node", **variables: str) -> Iterator[None]:
        command = [sys.executable, "-m", "tallystick", "bank", "run", str(self.folder), node_option]
        env = os.environ | variables
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, text=True, env=env, **streams) as process:
            try:
                output = ""
                while "The bank is ready" not in output:
                    line = process.stdout.readline()
                    assert line, output
                    output += line
                process.stdout.close()  # the bank must outlive the reader of its output
                yield
            finally:
                process.terminate()
        assert process.returncode == 0


def unlock_root(bank: Bank) -> tuple[object, ...]:
    """Return the options for a generated root key that has been moved offline."""
    key = bank.root / "vault" / bank.name
    return "--keystore", f"{key}.keystore.json", "--password-file", f"{key}.password"
