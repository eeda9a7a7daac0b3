"""The pods that the chart renders run two banks under podman.

Both banks are founded and set up as plain processes, and then move into pods with their validators.
bank-b has two instances of each service, and its keys in SoftHSM. The central bank's validator and
PostgreSQL stay outside.
"""

import json
import shutil
import signal
import subprocess
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from localnet import consortium, https_hub
from localnet.consortium import Consortium
from localnet.hub_messages import Order, render_transfer
from localnet.production import BANK_A, BANK_B, CENTRAL_BANK, SERVICES_TOKEN, ProductionNetwork
from localnet.production_bank import ASSETS, LISTED, ProductionBank
from localnet.root_key_safe import RootKeySafe
from servers import postgres, softhsm
from servers.server_folder import install_packages
from tests.e2e.container_engine import HSM_IMAGE, IMAGE, Engine, build_hsm_image
from tests.fork_server import ForkServer
from tests.kubernetes.cluster import install_tools, read_secrets, render
from tests.kubernetes.pod_runner import ADDRESS, PodRunner, enter_private_network
from tests.kubernetes.pod_specs import Storage, translate_pod

SERVICES = ("books", "fraud", "gateway")
HSM_VALUES = {
    "env": [{"name": "SOFTHSM2_CONF", "value": "/mnt/hsm/softhsm2.conf"}],
    "volumes": [{"name": "hsm", "persistentVolumeClaim": {"claimName": "hsm"}}],
    "volumeMounts": [{"name": "hsm", "mountPath": "/mnt/hsm"}],
}


def test_runner_refuses_unknown_fields(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match=r"not know the fields \['initContainers'\]"):
        translate_pod({"initContainers": []}, Storage(tmp_path))
    with pytest.raises(AssertionError, match=r"not know the fields \['medium'\]"):
        Storage(tmp_path).prepare_volume({"name": "tmp", "emptyDir": {"medium": "Memory"}}, -1)


def found_network(network: ProductionNetwork) -> None:
    """Found a network of three validators, which has no quorum without the banks' pods."""
    folder, safes = network.consortium.folder, {}
    network.hsm = softhsm.SoftHsm.create(folder / "hsm")
    network.hsm.create_token(SERVICES_TOKEN)
    for name, hsm in (BANK_A, None), (BANK_B, network.hsm):
        safes[name] = RootKeySafe(folder / "ceremony" / name, folder / "offline" / name, hsm)
        network.consortium.root_keys[name] = safes[name].create_keys(1)
    charter = "--name=pods", *(f"--asset={code}" for code in ASSETS)
    network.consortium.found((CENTRAL_BANK, BANK_A, BANK_B), [CENTRAL_BANK], 1, charter)
    network.banks = [ProductionBank(network.consortium.parties[n], safes[n]) for n in safes]


def expose_database(server: postgres.Cluster) -> None:
    """Restart the server so that it accepts the pods' connections."""
    server.execute_sql(f"alter system set listen_addresses = '{ADDRESS}'")
    server.execute_sql("alter system set max_connections = 300")
    (server.data / "pg_hba.conf").write_text("local all all peer\nhost all all all scram-sha-256\n")
    server.kept.stop()
    server.start()


def set_up_banks(network: ProductionNetwork, runner: PodRunner) -> None:
    """Set up and fund both banks, each with its own database on one server."""
    assert network.start_database(), network.fallbacks
    port, passfile = network.bank_b.party.first_port + 5, network.consortium.folder / "pgpass"
    server = postgres.Cluster(network.database_server, "primary", port)
    password = (server.kept.folder / "pgpass").read_text().split()[0].rpartition(":")[2]
    passfile.touch(0o600)
    passfile.write_text(f"*:*:*:tallystick:{password}\n")
    expose_database(server)

    def set_up(bank: ProductionBank) -> None:
        server.execute_sql(f'create database "{bank.name}" owner tallystick')
        runner.storage.secrets[f"{bank.name}-postgresql"] = {"password": password.encode()}
        values = {
            "gateway": f"{ADDRESS}:{bank.gateway_port}",
            "database": f"postgresql://tallystick@{ADDRESS}:{port}/{bank.name}?passfile={passfile}",
            "deliver_to": "https",
        }
        if bank is network.bank_b:
            values["hsm"] = network.hsm.uri(SERVICES_TOKEN, "KEY").replace(";object=KEY", "")
        bank.set_up(values, {})

    with ThreadPoolExecutor() as pool:
        list(pool.map(set_up, network.banks))
    for bank in network.banks:
        network.fund(bank, "1000.00")


def move_into_pods(bank: ProductionBank, runner: PodRunner, image: str, values: dict) -> list[dict]:
    """Follow the manual's steps for a bank whose node has stopped. Return the rendered objects."""
    out = bank.folder.with_name(f"{bank.name}-kubernetes")
    bank.run("bank", "kubernetes", f"--out={out}", "--move-node")
    (out / "own.json").write_text(json.dumps(values))
    objects = render(out, "-f", out / "own.json", f"--set=image={image}")
    runner.storage.secrets |= read_secrets(out)
    runner.install(objects)
    node, archive = runner.pods[f"{bank.name}-node-0"].child, out / "node-volume.tar.gz"
    runner.wait_for(lambda: f"waiting for {archive.name}" in node.log.read_text(), "no node")
    runner.execute(node.name, "sh", "/opt/chart/import-node.sh", stdin=archive)
    return objects


class Hubs:
    """Both banks' hubs, which reach the gateways through their Services."""

    def __init__(self, banks: list[ProductionBank], runner: PodRunner, stack: ExitStack) -> None:
        self._runner, self._events, stop = runner, [], threading.Event()
        self._hubs = {b.bic: https_hub.HttpsHub(b, self._events.append, stop) for b in banks}
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        self._consumers = [pool.submit(hub.consume_outbox) for hub in self._hubs.values()]

    def send(self, payer: ProductionBank, payee: ProductionBank, amount_minor: int, name="") -> str:
        customers = payer.hub.new_customer(), payee.hub.new_customer(name)
        order = Order(str(uuid.uuid4()), *customers, amount_minor)
        assert self._hubs[payer.bic].submit(render_transfer(order, datetime.now(UTC).date()))
        return order.uetr

    def wait_for(self, bank: ProductionBank, uetr: str, kind: str, code: str = "") -> None:
        def has_arrived() -> bool:
            assert [future.result() for future in self._consumers if future.done()] == []
            events = {(e.bic, e.uetr, e.kind, e.code[:4]) for e in list(self._events)}
            return (bank.bic, uetr, kind, code) in events

        self._runner.wait_for(has_arrived, f"{bank.name} has no {kind} {code} for {uetr}")

    def pay(self, payer: ProductionBank, payee: ProductionBank, amount_minor: int) -> None:
        uetr = self.send(payer, payee, amount_minor)
        self.wait_for(payer, uetr, "pacs.002", "ACSC")
        self.wait_for(payee, uetr, "pacs.008")


def confirm_hit(bank: ProductionBank, runner: PodRunner) -> None:
    """Let an officer confirm the bank's only sanctions hit."""
    olga, path = bank.staff["olga"], "/v1/cases?source=sanctions"
    runner.wait_for(lambda: olga.fetch(path)["cases"], f"{bank.name} has no case")
    (case,) = olga.fetch(path)["cases"]
    (hit,) = olga.fetch(f"/v1/cases/{case['number']}")["hits"]
    assert (hit["screened_name"], hit["state"]) == (LISTED, "open")
    olga.run("hits", "confirm", str(case["number"]), hit["id"], "--reason=Checked")


def run_backups(runner: PodRunner, objects: list[dict]) -> None:
    """Run both CronJobs. Then stop the services, and restore the books in the backup's pod."""
    jobs = {
        item["metadata"]["name"]: item["spec"]["jobTemplate"]["spec"]
        for item in objects
        if item["kind"] == "CronJob"
    }
    for name in ("books", "ledger"):
        runner.run_job(f"{name}-backup", jobs[f"{BANK_B}-{name}-backup"])
    volumes = runner.storage.folder
    (books,), (keys,) = volumes.glob("backup/books/books-*"), volumes.glob("keys/people-keys-*")
    assert list(volumes.glob("backup/ledger/*/*"))
    runner.delete_pods(*(f"{BANK_B}-{name}-1" for name in SERVICES))
    job = jobs[f"{BANK_B}-books-backup"]
    job["template"]["spec"]["containers"][0] |= {
        "command": None,
        "args": [
            *("books", "restore", f"/mnt/backup/books/{books.name}", "--yes"),
            *(f"--keys=/mnt/keys/{keys.name}", "--config=/etc/tallystick/database/books.toml"),
        ],
    }
    runner.run_job("restore", job)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as exit_stack:
        yield exit_stack


@pytest.fixture
def runner(engine: Engine, tmp_path: Path, stack: ExitStack) -> PodRunner:
    """Builds the HSM image and installs Helm, and then leaves this machine's network."""
    build_hsm_image(engine)
    install_tools()
    for package, server in ("postgresql", postgres), ("softhsm2", softhsm):
        if not server.is_installed():
            install_packages(package)
    stack.enter_context(enter_private_network())
    return PodRunner(engine, tmp_path / "pods", stack)


@pytest.fixture
def network(
    runner: PodRunner, tmp_path: Path, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> ProductionNetwork:
    """Two funded banks, of which no process is running."""
    fork_server = ForkServer()  # the session's is in another network namespace
    stack.callback(fork_server.close)
    monkeypatch.setattr(subprocess, "_fork_exec", fork_server.fork_exec)
    monkeypatch.setattr(subprocess, "_USE_POSIX_SPAWN", False)
    for module in (consortium, https_hub):
        monkeypatch.setattr(module, "HOST", ADDRESS)
    production = ProductionNetwork(Consortium(tmp_path / "network"))
    stack.callback(production.stop)
    found_network(production)
    set_up_banks(production, runner)
    for bank in production.banks:
        assert bank.party.signal(bank.name, signal.SIGTERM) == 0
    return production


@pytest.mark.timeout(3_600)
def test_rendered_pods_settle_screened_payments_and_back_up(
    network: ProductionNetwork, runner: PodRunner, stack: ExitStack
) -> None:
    (a, b), volumes = network.banks, runner.storage.folder
    for claim in ("backup", "keys", "hsm"):
        (volumes / claim).mkdir()
    shutil.copytree(network.hsm.folder / "tokens", volumes / "hsm/tokens")
    (volumes / "hsm/softhsm2.conf").write_text("directories.tokendir = /mnt/hsm/tokens\n")
    move_into_pods(a, runner, IMAGE, {name: {"replicas": 1} for name in SERVICES})
    backup = {"claim": "backup", "keysClaim": "keys"}
    objects = move_into_pods(b, runner, HSM_IMAGE, {"pod": HSM_VALUES, "backup": backup})
    runner.wait_until_ready()
    with ExitStack() as hub_stack:
        hubs = Hubs(network.banks, runner, hub_stack)
        hubs.pay(a, b, 12_50)
        uetr = hubs.send(b, a, 3_00, LISTED)
        hubs.wait_for(b, uetr, "pacs.002", "PDNG")
        confirm_hit(b, runner)
        hubs.wait_for(b, uetr, "pacs.002", "RJCT")

        # Without any validator of the banks, the ledger stalls, but the outbox stays reachable.
        nodes = {name: pod.template for name, pod in runner.pods.items() if "-node-" in name}
        runner.delete_pods(*nodes, *(f"{BANK_B}-{name}-0" for name in SERVICES))
        assert [name for name, pod in runner.pods.items() if not pod.probe("readinessProbe")] == []
        for name, template in nodes.items():
            runner.create_pod(name, template)
        runner.wait_until_ready()
        hubs.pay(b, a, 2_00)
    assert a.fetch_balance_minor() == 1000_00 - 12_50 + 2_00
    run_backups(runner, objects)
    runner.delete_pods(*runner.pods)
