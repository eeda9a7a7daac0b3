"""A validator rotates its storage key under load and loses power, and its stolen data directory
reveals nothing.
"""

import asyncio
import json
import subprocess

from localnet.bulk_client import load_root_signer
from localnet.network import LocalNetwork, tallystick_command
from localnet.plaintext_search import find_plaintext_values
from localnet.waiting import TIMEOUT_S
from tallystick.node.storage.key_sources import create_key_file
from tallystick.node.storage.keyring import read_keyring_header
from tallystick.wallet.client import Wallet
from tallystick.wallet.core.outcomes import Settled
from tallystick.wallet.keys.signers import LocalSigner

AMOUNT = "7654.32"


async def pay_new_customer(network: LocalNetwork) -> list[bytes]:
    """Open and fund an account, pay from it, and return the values that must not be readable on
    disk.
    """
    token = network.token("bank-a")
    async with Wallet(network.folder, load_root_signer(network, "bank-a"), token=token) as bank:
        customer = LocalSigner.generate()
        opened = await bank.open_account([customer.key])
        assert isinstance(opened, Settled)
        assert opened.opened is not None
        payment = await bank.pay(opened.opened, AMOUNT, "USD")
        assert isinstance(payment, Settled)
        return [bytes(bank.account), bytes(opened.opened), bytes(customer.key)]


def collect_config_values(network: LocalNetwork) -> list[bytes]:
    """Return the names, accounts and keys from the network's configuration files."""
    document = network.document
    genesis = json.loads((network.folder / "genesis.json").read_text())
    names = [str(entry["name"]).encode() for entry in document["participants"]]
    accounts = [bytes.fromhex(entry["root_account"]) for entry in document["participants"]]
    keys = [
        bytes.fromhex(text.removeprefix("0x"))
        for text in _collect_strings(genesis)
        if len(text.removeprefix("0x")) >= 40 and _is_hex(text.removeprefix("0x"))
    ]
    assert len(keys) > 8
    return [*names, *accounts, *keys, b"USD", AMOUNT.encode(), (765_432).to_bytes(8, "big")]


def _collect_strings(document: object) -> list[str]:
    match document:
        case str():
            return [document]
        case dict():
            return [text for value in document.values() for text in _collect_strings(value)]
        case list():
            return [text for value in document for text in _collect_strings(value)]
    return []


def _is_hex(text: str) -> bool:
    return all(digit in "0123456789abcdefABCDEF" for digit in text)


async def test_disk_stays_encrypted_during_key_rotation_under_load(
    network: LocalNetwork,
) -> None:
    async with Wallet(
        network.folder,
        load_root_signer(network, "central-bank"),
        token=network.token("central-bank"),
    ) as issuer:
        roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
        issued = await issuer.issue(bytes.fromhex(roots["bank-a"]), "50000.00", "USD")  # type: ignore[arg-type]
        assert isinstance(issued, Settled)
    known_values = collect_config_values(network) + await pay_new_customer(network)

    node_folder = network.node_folder("bank-b")
    create_key_file(node_folder / "keys" / "next.key")
    config = node_folder / "node.toml"
    text = config.read_text()
    config.write_text(text.replace("[storage]", '[storage]\nnew_key = "file:keys/next.key"'))
    old_key = read_keyring_header(node_folder / "data").key
    rekey_call = asyncio.to_thread(
        subprocess.run,
        tallystick_command("node", "rekey", "--config", str(config), "--wait", "--json"),
        capture_output=True,
        text=True,
        check=False,
    )
    rekey_result, new_values = await asyncio.gather(rekey_call, pay_new_customer(network))
    assert rekey_result.returncode == 0, rekey_result.stderr
    report = json.loads(rekey_result.stdout)
    assert (report["running"], report["rewriting"]) == (True, False)
    assert report["key"] == read_keyring_header(node_folder / "data").key != old_key

    network.kill("bank-b")
    assert find_plaintext_values(node_folder / "data", known_values + new_values) == set()
    # Control: the same search finds these values in the unencrypted configuration files.
    assert len(find_plaintext_values(network.folder / "nodes", known_values)) >= 8

    (node_folder / "keys" / "storage.key").rename(node_folder / "keys" / "old.key")
    config.write_text(text.replace("file:keys/storage.key", "file:keys/old.key"))
    failed_start = await asyncio.to_thread(
        subprocess.run,
        tallystick_command("node", "run", "--config", str(config)),
        capture_output=True,
        text=True,
        check=False,
        timeout=TIMEOUT_S,
    )
    assert failed_start.returncode == 1
    assert "checkpoint.key is encrypted with the storage key with the id" in failed_start.stderr
    config.write_text(text.replace("file:keys/storage.key", "file:keys/next.key"))
    network.start("bank-b")
    await asyncio.to_thread(network.wait_ready, "bank-b")
    await pay_new_customer(network)
