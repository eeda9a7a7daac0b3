"""Starts the observer, books, web3 and fraud services under their systemd units' restrictions, and
queries them.

    python closed_services.py CLONE

`test_installing.py` runs this script and ensures that it leaves nothing behind.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

CLONE, WORK_DIR, ETC = Path(sys.argv[1]), Path("/srv/banks"), Path("/etc/tallystick")
sys.path[:0] = [str(CLONE), str(CLONE / "scripts")]

from localnet.network import LocalNetwork  # noqa: E402
from tallystick.wallet.keys.signers import LocalSigner  # noqa: E402
from tests.e2e.first_member import bring_up_loopback  # noqa: E402

os.environ["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


def run_command(*args: object) -> str:
    command = list(map(str, args))
    result = subprocess.run(command, cwd=WORK_DIR, capture_output=True, text=True, check=False)
    if result.returncode:
        sys.exit(f"{' '.join(command)}: {result.returncode}\n{result.stdout}{result.stderr}")
    return result.stdout


def create_shared_folder(network: LocalNetwork) -> Path:
    """Create a world-readable directory with the client files: network.json, genesis and
    certificates.
    """
    folder = ETC / "network"
    folder.mkdir(parents=True)
    document = network.document
    for entry in [*document["endpoints"], *document["observers"]]:
        shutil.copy(network.folder / entry["certificate"], folder / f"{entry['name']}.crt")
        entry["certificate"] = f"{entry['name']}.crt"
    document["books"] = []
    (folder / "network.json").write_text(json.dumps(document))
    for name in ("genesis.json", "tokens/jwks.json"):
        shutil.copy(network.folder / name, folder)
    return folder


def start_observer(network: LocalNetwork) -> None:
    """Add another observer and have the validators admit it."""
    config = network.node_folder("bank-a") / "node.toml"
    run_command("tallystick", "node", "invite", "--config", config, "--out", "invitation.json")
    args = ("--id", 1001, "--name", "auditor", "--api-port", 7801)
    run_command("tallystick", "node", "prepare", "invitation.json", *args)
    config = ETC / "auditor/node.toml"
    config.write_text('verifiers = "processes"\nverifier_count = 2\n' + config.read_text())
    for name in network.members:
        toml = network.node_folder(name) / "node.toml"
        run_command("tallystick", "node", "add-peer", ETC / "auditor/card.json", "--config", toml)
        network.running[name].process.send_signal(signal.SIGHUP)
    run_command("tallystick", "observer", "install", "--config", ETC / "auditor/node.toml")
    run_command("systemctl", "enable", "--now", "tallystick-auditor")


def start_books(network: LocalNetwork) -> None:
    """Start and check the books service and its web3 server."""
    shared = create_shared_folder(network)
    token = ETC / "books.jwt"
    shutil.copy(network.folder / "tokens/books.jwt", token)
    args = ("--network", shared, "--token-file", token, "--jwks", shared / "jwks.json")
    run_command("tallystick", "books", "init", ETC / "books", *args)
    run_command("tallystick", "books", "install", "--config", ETC / "books/books.toml")
    run_command("tallystick", "web3", "install", "--config", ETC / "books/books.toml")
    run_command("systemctl", "enable", "--now", "tallystick-books")
    run_command("systemctl", "enable", "--now", "tallystick-books-web3")


def start_fraud_service() -> None:
    """Start and check the fraud service, with an approved model that it can only read."""
    config = ETC / "fraud/fraud.toml"
    config.parent.mkdir()
    (WORK_DIR / "password").write_text("secret\n")
    text = 'books = "../books/books.toml"\nlisten = "127.0.0.1:7692"\n[people]\n'
    for name in ("anna", "ben"):
        signer = LocalSigner.generate()
        (WORK_DIR / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        text += f'{name} = "{signer.key.hex()}"\n'
    config.write_text(text)
    args = ("--config", config, "--password-file", "password", "--json")
    small_dataset = ("--days", 10, "--people", 150, "--populations", 1)
    output = run_command(
        "tallystick", "fraud", "train", *small_dataset, "--as", "anna", "-k", "anna.json", *args
    )
    model = json.loads(output)["model"]
    run_command("tallystick", "fraud", "approve", model, "--as", "ben", "-k", "ben.json", *args)
    run_command("tallystick", "fraud", "install", "--config", config)
    run_command("systemctl", "enable", "--now", "tallystick-fraud")


def list_child_pids(name: str) -> set[str]:
    """Return the process ids of a service's child processes."""
    pid = Path(f"/run/systemctl/tallystick-{name}.pid").read_text()
    return set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())


def retry_command(what: str, *args: object) -> None:
    """Retry a command until it exits with 0."""
    deadline = time.monotonic() + 180
    run = partial(
        subprocess.run, list(map(str, args)), cwd=WORK_DIR, capture_output=True, text=True
    )
    while (result := run()).returncode:
        if time.monotonic() > deadline:
            sys.exit(f"{what} within three minutes: {result.stdout}{result.stderr}")
        time.sleep(0.5)


bring_up_loopback()
WORK_DIR.mkdir()
local_network = LocalNetwork.init(WORK_DIR / "my-network", base_port=7700)
try:
    local_network.start_all(observer=False)
    start_observer(local_network)
    start_books(local_network)
    retry_command(
        "the observer is not ready",
        "tallystick",
        "node",
        "status",
        "--config",
        ETC / "auditor/node.toml",
    )
    bank = next(each for each in local_network.document["participants"] if each["name"] == "bank-a")
    issue_args = ("issue", bank["root_account"], "5.00", "USD", "--as", "central-bank")
    run_command("tallystick", *issue_args, "--network", "my-network")
    retry_command(
        "the observer does not follow a payment",
        "tallystick",
        "node",
        "status",
        "--config",
        ETC / "auditor/node.toml",
    )
    ready_command = "curl -fsk https://127.0.0.1:7690/readyz"
    retry_command("the books are not ready", "sh", "-c", ready_command)
    start_fraud_service()
    retry_command(
        "the fraud service is not ready",
        *("curl", "-sS", "--fail-with-body"),
        "http://127.0.0.1:7692/readyz",
    )
    assert "tallystick_fraud_models_fault 0.0" in run_command(
        "curl", "-fs", "http://127.0.0.1:7692/metrics"
    )
    assert len(list_child_pids("auditor")) >= 2, "the observer has no signature verifier processes"
    for name in ("auditor", "books", "books-web3", "fraud"):
        assert run_command("systemctl", "is-active", f"tallystick-{name}") == "active\n"
        status = Path(f"/proc/{Path(f'/run/systemctl/tallystick-{name}.pid').read_text()}/status")
        assert "NoNewPrivs:\t1" in status.read_text()
finally:
    for name in ("fraud", "books-web3", "books", "auditor"):
        subprocess.run(["systemctl", "stop", f"tallystick-{name}"], check=False)
    local_network.stop()
print("all answer")
