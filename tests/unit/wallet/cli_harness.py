"""Test environment for the wallet CLI: a network directory, a fake node with real TLS, and a
terminal.
"""

import asyncio
import json
import threading
import time
from pathlib import Path
from typing import Any

import typer
from typer.testing import CliRunner, Result

from localnet.waiting import TIMEOUT_S
from tallystick.__main__ import app
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.network.wire.ids import PaymentId
from tallystick.wallet.core import approvals, tx_builder
from tallystick.wallet.keys import keystore
from tests.unit.wallet.fake_node import FakeLedger, FakeNode, settle_all
from tests.unit.wallet.networks import small_network

LONG_TIMEOUT_SCRIPT = """
from runpy import run_module
from tallystick.wallet.procedures import reference_upload
from tallystick.wallet.transport.endpoints import PATIENCE
reference_upload.UPLOAD_TIMEOUT_S = 120.0
for limit in ("connect_s", "answer_s"):
    object.__setattr__(PATIENCE, limit, 120.0)
run_module("tallystick", run_name="__main__", alter_sys=True)
"""
"""Script for `python -c` that runs the CLI with long timeouts, so that a machine pause does not
make the node or the books service look unresponsive.
"""


def make_wallet_app() -> typer.Typer:
    """Return the `tallystick` command."""
    return app


class CliHarness:
    """A network directory as `tallystick network init` creates it, one fake node, and a
    terminal.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.network = small_network()
        self.ledger = FakeLedger(self.network, time_ms=time.time_ns() // 1_000_000)
        self.node = FakeNode("node-0", self.ledger, settle_all, 0)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        entry = self._run_on_loop(self.node.start(folder))
        (folder / "genesis.json").write_bytes(genesis_to_json(self.network.genesis))
        endpoint = {
            "node": 0,
            "name": entry.name,
            "url": entry.url,
            "tls_key_hash": entry.tls_key_hash,
            "certificate": "x.crt",
        }
        document = {
            "name": "small",
            "genesis": "genesis.json",
            "endpoints": [endpoint],
            "observers": [endpoint | {"name": "regulator"}],
        }
        (folder / "network.json").write_text(json.dumps(document), "utf-8")
        for name in ("wallets", "tokens"):
            (folder / name).mkdir()
        bank = self.network.signers[1]
        keystore.save(
            folder / "wallets" / "bank-a.keystore.json", bank.to_keystore("pässwörd", fast=True)
        )
        (folder / "wallets" / "bank-a.password").write_text("pässwörd\n", "utf-8")
        (folder / "tokens" / "bank-a.jwt").write_text("t0ken\n", "utf-8")

    def _run_on_loop(self, coroutine: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(TIMEOUT_S)

    def stop_node(self) -> None:
        self._run_on_loop(self.node.stop())

    def close(self) -> None:
        self.stop_node()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(TIMEOUT_S)

    def run(self, *args: str, input: str | None = None) -> Result:  # noqa: A002
        env = {"TALLYSTICK_NETWORK": str(self.folder), "TALLYSTICK_AS": "bank-a", "COLUMNS": "200"}
        return CliRunner().invoke(make_wallet_app(), args, input=input, env=env)

    @property
    def creditor(self) -> str:
        return self.network.accounts[2].hex()

    def file(self, *lines: str, name: str = "payments.csv") -> Path:
        path = self.folder / name
        path.write_text("\n".join(("id,creditor,amount,asset", *lines)) + "\n", "utf-8")
        return path


def write_signed_approval(wallet_cli: CliHarness) -> Path:
    """Write a fully signed approval file and return its path."""
    network = wallet_cli.network
    payment = tx_builder.transfer(
        network.terms,
        account=network.accounts[1],
        creditor=network.accounts[2],
        amount="4.00",
        asset="USD",
        id=PaymentId(bytes(32)),
        now_ms=time.time_ns() // 1_000_000,
    )
    signer = network.signers[1]
    approval = approvals.create_approval(payment, network.digester, (signer.key,), 1)
    path = wallet_cli.folder / "approval.json"
    path.write_bytes(approvals.to_bytes(approvals.sign(approval, signer)))
    return path
