"""Upgrades networks from earlier releases as the manual says, while hubs pay.

In the case `instances`, bank-b has two machines on one PostgreSQL cluster, and upgrades first.
bank-a has one machine. The case `aged-systemd` is in `aged_upgrade`.
"""

import os
import random
import shutil
import signal
import subprocess
import sys
import tomllib
from contextlib import closing
from pathlib import Path

import pytest

from localnet import hub_audit
from localnet.errors import ScriptError
from localnet.hub_pending import PendingPayments, poll_wallets
from localnet.hub_sanctions import Sanctions
from localnet.hub_traffic import MIX, HubTraffic, run_hubs
from localnet.network import BOOKS
from localnet.production_bank import START_S_MAX, ProductionBank
from localnet.production_instances import LEASES
from localnet.releases import find_release_unavailable_reason, unpack_previous_release
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.sandbox.founding import format_toml
from tests.fork_server import ForkServer
from tests.operations.aged_upgrade.procedure import upgrade_aged_network

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

COMMIT, VERSION, OLD_LEVEL, NEW_LEVEL = "38c6d2d", "0.4.0", 8, NEWEST
NEW_SETTINGS = ("four_eyes", "payers", "treasurers", "readers", "instant", "safe_refunds")
NEW_FEATURES = "four_eyes = true\ninstant = true\n"
IS_CONFIDENTIAL = os.environ.get("TALLYSTICK_TEST_FORM") == "confidential"
CASES = ["instances"] if IS_CONFIDENTIAL else ["instances", "aged-systemd"]


@pytest.fixture
def old_python(tmp_path, monkeypatch):
    if reason := find_release_unavailable_reason(COMMIT):
        pytest.skip(reason)
    python = unpack_previous_release(tmp_path, COMMIT, VERSION)
    monkeypatch.chdir(tmp_path)  # or `python -m` would find this checkout
    render, fork_new = ProductionBank.render_settings, subprocess._fork_exec

    def render_old_settings(*args):
        settings = tomllib.loads(render(*args))
        return format_toml({name: settings[name] for name in settings if name not in NEW_SETTINGS})

    def fork_exec(command, *args):
        return (server.fork_exec if command[0] == python else fork_new)(command, *args)

    with closing(ForkServer(python)) as server:
        monkeypatch.setattr(ProductionBank, "render_settings", render_old_settings)
        monkeypatch.setattr(subprocess, "_fork_exec", fork_exec)
        yield python


class Upgrade:
    """The operators' steps."""

    def __init__(self, traffic: HubTraffic) -> None:
        self.traffic, self.network, self.rng = traffic, traffic.network, random.Random(1)
        self.bank = self.network.redundant_bank
        self.validators = list(self.network.consortium.node_owners.values())
        self.sanctions = Sanctions(traffic, self.rng)
        for instance in self.bank.instances:
            instance.python = self.bank.party.python

    def pay(self, step: str, texts=("Invoice", "return")) -> None:
        """Pay through every gateway, and wait for the final statuses, which the audit checks."""
        print(step, flush=True)
        orders = []
        for bank in self.network.banks:
            for port in bank.hub_ports:
                batch = [self.traffic.generate_order(bank.bic, self.rng, text) for text in texts]
                self.traffic.send_payments(batch, port)
                orders += batch
        poll_wallets(lambda: not self.traffic.list_unfinished(orders), f"unfinished: {step}")

    def pay_stopped_parties(self) -> None:
        self.sanctions.send_stopped_payments(is_instant=False)
        self.pay("stopped parties")

    def upgrade_nodes(self) -> None:
        for party in self.validators:
            party.python = sys.executable
            assert party.signal(party.name, signal.SIGTERM) == 0
            party.start(party.name)
            party.wait_ready(party.name)
            self.pay(f"node of {party.name}", ["Invoice"])
            party.run("node", "status", "--config", "node/node.toml")

    def restart_instance(self, index: int, python: str) -> None:
        instance = self.bank.instances[index]
        instance.python = python
        instance.restart()
        self.pay(f"instance {instance.name} on {python}")

    def check_mixed_bank(self) -> None:
        """The upgraded machine runs the jobs, and nothing relies on what the other one lacks."""
        bank = self.bank
        poll_wallets(
            lambda: {bank.find_lease_holder(name).python for name in LEASES} == {sys.executable},
            "the previous release keeps a lease",
        )
        bank.edit_settings(lambda text: NEW_FEATURES + text)
        with pytest.raises(ScriptError, match=r"(?s)four_eyes.*earlier release.*instant"):
            bank.run("bank", "setup", "--yes")
        bank.edit_settings(lambda text: text.removeprefix(NEW_FEATURES))
        self.pay_stopped_parties()

    def upgrade_other_services(self) -> None:
        self.network.bank_a.back_up()
        self.network.bank_a.restart()  # its first service migrates
        governor = self.network.central_bank
        governor.signal(BOOKS, signal.SIGTERM)
        governor.start(BOOKS)
        governor.wait_ready(BOOKS)
        self.pay("all services")

    def raise_level(self) -> None:
        assert {party.fetch_status()["level"] for party in self.validators} == {OLD_LEVEL}
        (self.network.consortium.folder / "ready").mkdir()
        for party in self.validators:
            options = "--token-file=tokens/operator.jwt", f"--out=../ready/{party.name}.json"
            party.run("network", "level", "ready", "--latest", *options)
        self.network.consortium.govern("network", "level", "raise", "--latest", "--ready=../ready")
        for party in self.validators:
            party.wait_for_level(NEW_LEVEL)
        self.pay("new level")

    def enable_new_features(self) -> None:
        for bank in self.network.banks:
            bank.edit_settings(lambda text: NEW_FEATURES + text)
        self.network.bank_a.apply_settings(self.network.bank_a.staff["ben"])
        self.bank.run_setup(self.bank.staff["ben"])
        for instance in self.bank.instances:
            instance.supervisor.stop(timeout_s=START_S_MAX)
            shutil.rmtree(instance.disk)  # it gets a new copy of the bank's folder
            instance.start()
            instance.wait_until_ready()
        self.pay("new features")

        def settles_instantly() -> bool:
            self.pay("instant payments", [hub_audit.ACCEPTED])
            return "ACSC" in self.traffic.count_instant_statuses()

        poll_wallets(settles_instantly, "every instant payment timed out")


def upgrade_instances(folder: Path, old_python: str) -> None:
    with run_hubs(folder, 1, IS_CONFIDENTIAL, 86_400, old_python) as traffic:
        upgrade = Upgrade(traffic)
        bank, sanctions = upgrade.bank, upgrade.sanctions
        traffic.start(0.15, [kind for kind in MIX if kind != hub_audit.ACCEPTED])
        pending = PendingPayments(traffic, upgrade.rng)
        pending.add()
        upgrade.pay_stopped_parties()

        upgrade.upgrade_nodes()
        for party in traffic.network.consortium.parties.values():
            party.python = sys.executable
        bank.back_up()
        bank.run("books", "migrate", "--config", "books/books.toml")
        upgrade.pay("new schema")
        upgrade.restart_instance(0, sys.executable)
        upgrade.check_mixed_bank()
        upgrade.restart_instance(0, old_python)  # a rollback
        upgrade.restart_instance(1, sys.executable)
        customer = bank.hub.new_customer("Frieda Kaltbrunn")
        assert not sanctions.freeze(customer)
        upgrade.restart_instance(0, sys.executable)
        poll_wallets(lambda: sanctions.freeze(customer), "the freeze is not in force")
        sanctions.frozen.append(customer)
        upgrade.pay_stopped_parties()

        upgrade.upgrade_other_services()
        upgrade.raise_level()
        pending.finish()
        poll_wallets(sanctions.review_hits, "a stopped payment has no final status")
        assert traffic.finish(sanctions.review_hits) == []
        upgrade.enable_new_features()
        assert traffic.finish(sanctions.review_hits) == []
        print(f"{len(traffic.records.orders)} payments and returns")


@pytest.mark.skipif("TALLYSTICK_SERVICES" not in os.environ, reason="requires real servers")
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("case", CASES)
def test_payments_settle_once_through_a_rolling_upgrade(case, tmp_path, request):
    if case == "instances":
        upgrade_instances(tmp_path, request.getfixturevalue("old_python"))
    else:
        upgrade_aged_network(tmp_path)
