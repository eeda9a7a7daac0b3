"""Every extra installs alone into an empty environment and runs its command.

Each is tested with its lowest declared versions, and with the locked ones, which
all other tests use. These tests download packages, so they run with the services.

No scenario here talks to Kafka, Redis, PostgreSQL or a PKCS#11 token. The lower bounds of those
clients are the locked versions, which other tests run against real servers.
"""

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name

from localnet.waiting import wait_until
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.keys.signers import LocalSigner
from tests.networks import run_network
from tests.services.extras import Installation, build_wheel, lower_bound, read_declared_requirements
from tests.unit.network.iso20022.samples import sample_document


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("extras"))


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with run_network(tmp_path_factory.mktemp("extras") / "network", members=1) as running:
        running.fund(running.account("bank-a"), "1000.00")
        yield running


def wallet(installation: Installation, network: RunningNetwork) -> None:
    payee, network_dir = network.account("central-bank").hex(), str(network.folder)
    output = installation.run(
        "pay", payee, "1.00", "USD", "--as", "bank-a", TALLYSTICK_NETWORK=network_dir
    )
    assert "settled" in output.lower()
    installation.import_all(
        "cli.account",
        "cli.checkpoint",
        "cli.pay",
        "cli.receipt",
        "cli.record",
        "cli.wallet_support",
        "wallet.core",
        "wallet.history",
    )


def create_stopped_node(installation: Installation) -> str:
    """Create a network of one node, settle a transaction, and return the node's configuration."""
    installation.run("network", "init", "net", "--members", 1, "--base-port", free_base_port(5))
    (config,) = (installation.folder / "net" / "nodes").glob("*/node.toml")
    with installation.run_server("node", "run", "--config", config):
        installation.run_python(
            "from tallystick import BlockingWallet, LocalSigner\n"
            "read = lambda name: open(f'net/{name}').read().strip()\n"
            "password = read('wallets/central-bank.password')\n"
            "key = LocalSigner.from_keystore('net/wallets/central-bank.keystore.json', password)\n"
            "with BlockingWallet.connect('net', key, None, read('tokens/central-bank.jwt')) as bank:\n"
            "    assert type(bank.issue(bank.account, '1.00', 'USD')).__name__ == 'Settled'\n"
        )
    return str(config)


def node(installation: Installation, _: RunningNetwork) -> None:
    installation.run("ledger", "verify", "--config", create_stopped_node(installation))
    installation.import_all("node.api", "node.runtime", "node.storage", "node.maintenance")


def books(installation: Installation, network: RunningNetwork) -> None:
    caller = ("--as", "bank-a", "--network", network.folder)
    with installation.run_server(
        "books", "run", "--config", network.folder / "books" / "books.toml"
    ):
        installation.run("pay", network.account("central-bank").hex(), "12.34", "USD", *caller)
        installation.run("payees", "add", "Acme", network.account("central-bank").hex(), *caller)
        assert "Acme" in installation.run("payees", "list", *caller)
        wait_until(
            lambda: "1000.00" in installation.run("account", "history", *caller).replace(",", ""),
            "the books did not index the account's funding",
        )
    installation.import_all("services.books", "services.personal_data", "services.iso")
    installation.import_all("services.compliance", "services.database", "services.runtime")


def events(installation: Installation, network: RunningNetwork) -> None:
    config = f'books = "{network.folder}/books/books.toml"\nbrokers = ["127.0.0.1:1"]\n'
    (installation.folder / "relay.toml").write_text(config + "participant = 99\n")
    output = installation.run("relay", "run", "--config", "relay.toml", exit_code=1)
    assert "99" in output
    installation.import_all("services.relay")
    installation.run_python("from cloudevents.core.bindings.kafka import KafkaMessage, from_binary")


def fraud(installation: Installation, _: RunningNetwork) -> None:
    signer = LocalSigner(b"\x01" * 32)
    (installation.folder / "key.json").write_text(
        json.dumps(signer.to_keystore("secret", fast=True))
    )
    (installation.folder / "password").write_text("secret")
    (installation.folder / "fraud.toml").write_text(f'[people]\nanna = "{signer.key.hex()}"\n')
    author = ("--as", "anna", "-k", "key.json", "--password-file", "password")
    small_dataset_args = ("--days", 10, "--people", 100, "--populations", 2)
    assert "trained by anna" in installation.run("fraud", "train", *author, *small_dataset_args)
    installation.import_all("services.fraud")


def charts(installation: Installation, _: RunningNetwork) -> None:
    limits = '[[limit]]\nasset = "USD"\ntier = 3\none_payment = "5.00"\n'
    (installation.folder / "limits.toml").write_text(limits)
    config = create_stopped_node(installation)
    installation.run("rules", "replay", "limits.toml", "--config", config, "--chart", "chart.png")
    assert (installation.folder / "chart.png").read_bytes().startswith(b"\x89PNG")


def iso(installation: Installation, _: RunningNetwork) -> None:
    namespace = "urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"
    (installation.folder / "empty.xsd").write_text(
        f'<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="{namespace}">'
        '<element name="Document"><complexType/></element></schema>'
    )
    (installation.folder / "order.xml").write_text(sample_document("pacs.008.001.08"))
    output = installation.run("iso", "check", "order.xml", "--schemas", ".", exit_code=1)
    assert "violates the schema" in output


def parquet(installation: Installation, _: RunningNetwork) -> None:
    installation.run_python(
        "import pyarrow, pyarrow.parquet as parquet\n"
        "parquet.write_table(pyarrow.table({'amount': [1]}), 'payments.parquet')\n"
        "assert parquet.ParquetFile('payments.parquet').metadata.num_rows == 1\n"
        "import tallystick.services.fraud.history.parquet_decoder\n"
    )


def audit(installation: Installation, network: RunningNetwork) -> None:
    parquet(installation, network)
    installation.run_python(
        "import duckdb; assert duckdb.sql(\"from 'payments.parquet'\").fetchall()"
    )
    installation.import_all("cli.audit")
    installation.import_all("node.maintenance.export")


def ray(installation: Installation, _: RunningNetwork) -> None:
    assert "sound" in installation.run(
        "audit", "replay", "--config", create_stopped_node(installation)
    )
    installation.import_all("node.maintenance.replay")


def cache(installation: Installation, _: RunningNetwork) -> None:
    installation.run_python(
        "from pathlib import Path\n"
        "from tallystick.server.ratelimit.redis_address import redis_address\n"
        "redis_address('redis://127.0.0.1:1', Path()).create_client()\n"
    )


def pkcs11(installation: Installation, _: RunningNetwork) -> None:
    installation.run("network", "init", "net", "--members", 1, "--base-port", free_base_port(5))
    (config,) = (installation.folder / "net" / "nodes").glob("*/node.toml")
    key = "pkcs11:token=bank;object=storage?module-path=/no/driver.so&pin-source=env:PIN"
    config.write_text(re.sub(r'(?m)^key = "file:.*', f'key = "{key}"', config.read_text()))
    output = installation.run("node", "encrypt", "--config", config, exit_code=1, PIN="1234")
    assert "cannot use the key 'storage' of the token 'bank'" in output


def tracing(installation: Installation, _: RunningNetwork) -> None:
    installation.run_python(
        "import os; os.environ['OTEL_TRACES_EXPORTER'] = 'otlp'\n"
        "from tallystick.common.tracing import is_enabled\n"
        "from tallystick.server.process.trace_export import export_traces\n"
        "with export_traces('node'): assert is_enabled()\n"
    )


WEB3_PAYMENT = """
import sys, eth_account, tallystick.web3, web3
folder, token, payee = sys.argv[1:]
keystore = open(f"{folder}/wallets/bank-a.keystore.json").read()
password = open(f"{folder}/wallets/bank-a.password").read().strip()
key = eth_account.Account.from_key(eth_account.Account.decrypt(keystore, password))
w3 = web3.Web3(tallystick.web3.Provider(folder, key, token))
dollars = w3.eth.contract(w3.provider.assets["USD"], abi=tallystick.web3.ERC20)
sent = dollars.functions.transfer(w3.to_checksum_address(payee), 1250).transact()
assert w3.eth.wait_for_transaction_receipt(sent)["status"] == 1
"""


def web3(installation: Installation, _: RunningNetwork) -> None:
    # The provider reads from the books service, which the `books` scenario starts by itself.
    with run_network(installation.folder / "network", members=1) as network:
        network.start_books()
        network.fund(network.account("bank-a"), "20.00")
        payee = network.account("central-bank").hex()
        installation.run_python(WEB3_PAYMENT, network.folder, network.token("bank-a"), payee)
    installation.import_all("wallet.web3")


SCENARIOS: dict[str, Callable[[Installation, RunningNetwork], None]] = {"": wallet} | {
    each.__name__: each
    for each in (
        *(node, books, events, fraud, charts, iso, parquet),
        *(audit, ray, cache, pkcs11, tracing, web3),
    )
}


@pytest.mark.long(after=1)
@pytest.mark.parametrize("versions", ["lowest", "locked"])
@pytest.mark.parametrize("extra", read_declared_requirements(), ids=lambda extra: extra or "wallet")
def test_extra_installs_alone_and_runs_its_command(
    extra: str, versions: str, wheel: Path, network: RunningNetwork, tmp_path: Path
) -> None:
    installation = Installation.create(wheel, extra, tmp_path, lowest=versions == "lowest")
    if versions == "lowest":
        bounds = {
            canonicalize_name(requirement.name): lower_bound(requirement)
            for requirement in read_declared_requirements()[extra]
            if requirement.marker is None or requirement.marker.evaluate()
        }
        installed_versions = installation.list_versions()
        assert {name: installed_versions[name] for name in bounds} == bounds, (
            "a lower bound is not installable"
        )
    SCENARIOS[extra](installation, network)
