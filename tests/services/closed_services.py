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
from pathlib import Path

CLONE, WORK, ETC = Path(sys.argv[1]), Path("/srv/banks"), Path("/etc/tallystick")
sys.path[:0] = [str(CLONE), str(CLONE / "scripts")]

from localnet.network import LocalNetwork  # noqa: E402
from tallystick.wallet.keys.signers import LocalSigner  # noqa: E402
from tests.e2e.first_member import loopback  # noqa: E402

os.environ["PATH"] = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"


def run(*words: object) -> str:
    command = list(map(str, words))
    done = subprocess.run(command, cwd=WORK, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{' '.join(command)}: {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def shared_folder(network: LocalNetwork) -> Path:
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


def observer(network: LocalNetwork) -> None:
    """Add another observer and have the validators admit it."""
    config = network.folder_of("bank-a") / "node.toml"
    run("tallystick", "node", "invite", "--config", config, "--out", "invitation.json")
    words = ("--id", 1001, "--name", "auditor", "--api-port", 7801)
    run("tallystick", "node", "prepare", "invitation.json", *words)
    config = ETC / "auditor/node.toml"
    config.write_text('verifiers = "processes"\nverifier_count = 2\n' + config.read_text())
    for name in network.members:
        toml = network.folder_of(name) / "node.toml"
        run("tallystick", "node", "add-peer", ETC / "auditor/card.json", "--config", toml)
        network.running[name].process.send_signal(signal.SIGHUP)
    run("tallystick", "observer", "install", "--config", ETC / "auditor/node.toml")
    run("systemctl", "enable", "--now", "tallystick-auditor")


def books(network: LocalNetwork) -> None:
    """Start and check the books service and its web3 server."""
    shared = shared_folder(network)
    token = ETC / "books.jwt"
    shutil.copy(network.folder / "tokens/books.jwt", token)
    words = ("--network", shared, "--token-file", token, "--jwks", shared / "jwks.json")
    run("tallystick", "books", "init", ETC / "books", *words)
    run("tallystick", "books", "install", "--config", ETC / "books/books.toml")
    run("tallystick", "web3", "install", "--config", ETC / "books/books.toml")
    run("systemctl", "enable", "--now", "tallystick-books")
    run("systemctl", "enable", "--now", "tallystick-books-web3")


def fraud() -> None:
    """Start and check the fraud service, with an approved model that it can only read."""
    config = ETC / "fraud/fraud.toml"
    config.parent.mkdir()
    (WORK / "password").write_text("secret\n")
    text = 'books = "../books/books.toml"\nlisten = "127.0.0.1:7692"\n[people]\n'
    for name in ("anna", "ben"):
        signer = LocalSigner.generate()
        (WORK / f"{name}.json").write_text(json.dumps(signer.to_keystore("secret", fast=True)))
        text += f'{name} = "{signer.key.hex()}"\n'
    config.write_text(text)
    words = ("--config", config, "--password-file", "password", "--json")
    small = ("--days", 10, "--people", 150, "--towns", 1)
    made = run("tallystick", "fraud", "train", *small, "--as", "anna", "-k", "anna.json", *words)
    model = json.loads(made)["model"]
    run("tallystick", "fraud", "approve", model, "--as", "ben", "-k", "ben.json", *words)
    run("tallystick", "fraud", "install", "--config", config)
    run("systemctl", "enable", "--now", "tallystick-fraud")


def children(name: str) -> set[str]:
    """Return the process ids of a service's child processes."""
    pid = Path(f"/run/systemctl/tallystick-{name}.pid").read_text()
    return set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())


def until(what: str, *words: object) -> None:
    """Retry a command until it exits with 0."""
    end = time.monotonic() + 60
    while subprocess.run(list(map(str, words)), cwd=WORK, capture_output=True, check=False).returncode:  # fmt: skip
        if time.monotonic() > end:
            sys.exit(f"{what} within a minute")
        time.sleep(0.5)


loopback()
WORK.mkdir()
made = LocalNetwork.init(WORK / "my-network", base_port=7700)
try:
    made.start_all(observer=False)
    observer(made)
    books(made)
    until("the observer is not ready", "tallystick", "node", "status", "--config", ETC / "auditor/node.toml")  # fmt: skip
    bank = next(each for each in made.document["participants"] if each["name"] == "bank-a")
    pay = ("issue", bank["root_account"], "5.00", "USD", "--as", "central-bank")
    run("tallystick", *pay, "--network", "my-network")
    until("the observer does not follow a payment", "tallystick", "node", "status", "--config", ETC / "auditor/node.toml")  # fmt: skip
    ask = "curl -fsk https://127.0.0.1:7690/readyz"
    until("the books are not ready", "sh", "-c", ask)
    fraud()
    until("the fraud service is not ready", "curl", "-fs", "http://127.0.0.1:7692/readyz")
    assert "tallystick_fraud_models_fault 0.0" in run(
        "curl", "-fs", "http://127.0.0.1:7692/metrics"
    )
    assert len(children("auditor")) >= 2, "the observer has no signature verifier processes"
    for name in ("auditor", "books", "books-web3", "fraud"):
        assert run("systemctl", "is-active", f"tallystick-{name}") == "active\n"
        status = Path(f"/proc/{Path(f'/run/systemctl/tallystick-{name}.pid').read_text()}/status")
        assert "NoNewPrivs:\t1" in status.read_text()
finally:
    for name in ("fraud", "books-web3", "books", "auditor"):
        subprocess.run(["systemctl", "stop", f"tallystick-{name}"], check=False)
    made.stop()
print("all answer")
