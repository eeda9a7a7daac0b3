"""Upgrades networks from earlier releases as the manual says, while hubs pay.

bank-b has two machines on one PostgreSQL cluster, and the other banks use SQLite. Only the previous
release is upgraded one party at a time. The upgrade under systemd is in `aged_upgrade`.
"""

import os
import random
import shutil
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from localnet import hub_audit
from localnet.consortium import SERVICES
from localnet.errors import ScriptError
from localnet.hub_pending import PendingPayments, poll_wallets
from localnet.hub_sanctions import Sanctions
from localnet.hub_traffic import MIX, HubTraffic, run_hubs
from localnet.network import BOOKS
from localnet.production_bank import START_S_MAX, ProductionBank
from localnet.releases import (
    PREVIOUS_COMMIT,
    PREVIOUS_VERSION,
    find_release_unavailable_reason,
    run_release_command,
    unpack_previous_release,
)
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.sandbox.founding import format_toml
from tests.fork_server import ForkServer
from tests.operations.aged_upgrade.procedure import upgrade_aged_network

pytestmark = [pytest.mark.allow_lag, pytest.mark.real_timeouts]

IS_CONFIDENTIAL = os.environ.get("TALLYSTICK_TEST_FORM") == "confidential"
UNCONFIRMED = 3
"""The exit status of a plan that awaits `--hub-certified`."""


class Release(NamedTuple):
    commit: str
    level: int
    unknown_settings: tuple[str, ...] = ()
    """The keys of `bank.toml` that later releases added."""


ADDED_IN_0_5_0 = "four_eyes", "payers", "treasurers", "readers", "instant", "time_zone"
RELEASES = {
    PREVIOUS_VERSION: Release(PREVIOUS_COMMIT, 10),
    "0.5.0": Release("c512541", 9, ("safe_refunds",)),
    "0.4.0": Release("38c6d2d", 8, ("safe_refunds", *ADDED_IN_0_5_0)),
}
CASES = [*RELEASES] if IS_CONFIDENTIAL else [*RELEASES, "aged-systemd"]


@pytest.fixture
def old_python(case, tmp_path, monkeypatch):
    release = RELEASES[case]
    if reason := find_release_unavailable_reason(release.commit):
        pytest.skip(reason)
    python = unpack_previous_release(tmp_path, release.commit, case)
    monkeypatch.chdir(tmp_path)  # or `python -m` would find this checkout
    render, fork_new = ProductionBank.render_settings, subprocess._fork_exec

    def render_old_settings(*args):
        settings = tomllib.loads(render(*args))
        names = [name for name in settings if name not in release.unknown_settings]
        return format_toml({name: settings[name] for name in names})

    def fork_exec(command, *args):
        return (server.fork_exec if command[0] == python else fork_new)(command, *args)

    monkeypatch.setattr(ProductionBank, "render_settings", render_old_settings)
    # The test's own wallets play clients of the old release, which send its nodes whole tokens.
    monkeypatch.setattr("tallystick.wallet.transport.tls.derive_node_token", str)
    if case != PREVIOUS_VERSION:  # the fork server imports modules that older releases lack
        yield python
        return
    with closing(ForkServer(python)) as server:
        monkeypatch.setattr(subprocess, "_fork_exec", fork_exec)
        yield python


class Upgrade:
    """The operators' steps."""

    def __init__(self, traffic: HubTraffic) -> None:
        self.traffic, self.network, self.rng = traffic, traffic.network, random.Random(1)
        self.redundant_bank = self.network.redundant_bank
        self.validators = list(self.network.consortium.node_owners.values())
        self.sanctions = Sanctions(traffic, self.rng)
        self.pending = PendingPayments(traffic, self.rng)

    def send_orders(self, banks: Sequence[ProductionBank], texts=("Invoice",)) -> list:
        """Send payments through each gateway of these banks."""
        orders = []
        for bank in banks:
            for port in bank.hub_ports:
                batch = [self.traffic.generate_order(bank.bic, self.rng, text) for text in texts]
                self.traffic.send_payments(batch, port)
                orders += batch
        return orders

    def wait_until_final(self, step: str, orders: list) -> None:
        """The audit checks which final status each payment got."""
        print(step, flush=True)
        poll_wallets(lambda: not self.traffic.list_unfinished(orders), f"unfinished: {step}")

    def pay(self, step: str, texts=("Invoice", "return")) -> None:
        self.wait_until_final(step, self.send_orders(self.network.banks, texts))

    def pay_stopped_parties(self) -> None:
        self.sanctions.send_stopped_payments(is_instant=False)
        self.pay("stopped parties")

    def prepare(self) -> None:
        """Start the traffic, leave payments in every open state, and install this release."""
        self.traffic.start(0.15, [kind for kind in MIX if kind != hub_audit.ACCEPTED])
        self.pending.add()
        self.pay_stopped_parties()
        for party in self.network.consortium.parties.values():
            party.python = sys.executable

    def add_key_database(self) -> None:
        line = f'people_keys = "{self.network.start_key_database()}"\n'
        self.redundant_bank.edit_settings(lambda text: line + text)

    def stop_nodes(self, parties) -> None:
        for party in parties:
            assert party.signal(party.name, signal.SIGTERM) == 0

    def start_nodes(self, parties) -> None:
        for party in parties:
            party.start(party.name)
        for party in parties:
            party.wait_ready(party.name)

    def raise_level(self) -> None:
        (self.network.consortium.folder / "ready").mkdir()
        for party in self.validators:
            options = "--token-file=tokens/operator.jwt", f"--out=../ready/{party.name}.json"
            party.run("network", "level", "ready", "--latest", *options)
        self.network.consortium.govern("network", "level", "raise", "--latest", "--ready=../ready")
        for party in self.validators:
            party.wait_for_level(NEWEST)

    def publish_directory(self) -> None:
        with pytest.raises(ScriptError, match=r"governor\s+to\s+list"):
            self.confirm(self.network.bank_a)
        self.network.publish_directory()

    def show_plan(self, bank: ProductionBank) -> dict:
        result = bank.query("bank", "setup", "--yes", exit_code=UNCONFIRMED)
        assert result["status"] == "awaiting_confirmation"
        assert result["upgrade"]["hub_changes"]
        return result["upgrade"]

    def confirm(self, bank: ProductionBank) -> None:
        bank.run_setup(bank.staff["ben"], "--hub-certified")

    def stop_services(self, bank: ProductionBank) -> None:
        if bank is self.redundant_bank:
            supervisors = [instance.supervisor for instance in bank.instances]
        else:
            supervisors = [bank.party.running[SERVICES]]
        for supervisor in supervisors:
            supervisor.process.send_signal(signal.SIGTERM)
        for supervisor in supervisors:
            supervisor.process.wait(START_S_MAX)

    def start_services(self, bank: ProductionBank) -> None:
        if bank is not self.redundant_bank:
            bank.start()
            return
        for instance in bank.instances:
            shutil.rmtree(instance.disk)  # it gets a new copy of the bank's folder
            instance.start()

    def plan_beside_old_services(self, bank: ProductionBank) -> None:
        self.show_plan(bank)
        bank.back_up()
        with pytest.raises(ScriptError, match=r"earlier\s+release\s+is\s+using"):
            self.confirm(bank)
        self.pay(f"plan of {bank.name}", ["Invoice"])

    def upgrade_bank(self, bank: ProductionBank) -> None:
        """Stop, migrate and start the services, and print how long the bank could not pay."""
        start_s = time.monotonic()
        self.stop_services(bank)
        stopped_s, orders = time.monotonic(), self.send_orders([bank])  # the hub resends these
        self.confirm(bank)
        confirmed_s = time.monotonic()
        self.start_services(bank)
        self.wait_until_final(f"services of {bank.name}", orders)
        end_s = time.monotonic()
        print(
            f"pause of {bank.name} on {'PostgreSQL' if bank is self.redundant_bank else 'SQLite'}: "
            f"{end_s - start_s:.1f} s (stop {stopped_s - start_s:.1f} s, bank setup "
            f"{confirmed_s - stopped_s:.1f} s, start and first payment {end_s - confirmed_s:.1f} s)"
        )
        bank.wait_until_ready()

    def start_governors_books(self) -> None:
        governor = self.network.central_bank
        governor.start(BOOKS)
        governor.wait_ready(BOOKS)

    def finish(self) -> None:
        """End the old open payments, use the new release's controls, and audit every payment."""
        traffic, sanctions = self.traffic, self.sanctions
        self.pay("all services")
        customer = self.redundant_bank.hub.new_customer("Frieda Kaltbrunn")
        poll_wallets(lambda: sanctions.freeze(customer), "the freeze is not in force")
        sanctions.frozen.append(customer)
        self.pay_stopped_parties()
        self.pending.finish()

        def settles_instantly() -> bool:
            pair = self.network.bank_a, self.redundant_bank
            self.wait_until_final("instant payments", self.send_orders(pair, [hub_audit.ACCEPTED]))
            return "ACSC" in traffic.count_instant_statuses()

        poll_wallets(settles_instantly, "every instant payment timed out")
        poll_wallets(sanctions.review_hits, "a stopped payment has no final status")
        assert traffic.finish(sanctions.review_hits) == []
        print(f"{len(traffic.records.orders)} payments and returns")


def upgrade_one_at_a_time(folder: Path, old_python: str) -> None:
    with run_hubs(folder, 1, IS_CONFIDENTIAL, 86_400, old_python, has_third_bank=True) as traffic:
        upgrade = Upgrade(traffic)
        upgrade.prepare()
        for party in upgrade.validators:
            upgrade.stop_nodes([party])
            upgrade.start_nodes([party])
            upgrade.pay(f"node of {party.name}", ["Invoice"])
            party.run("node", "status", "--config", "node/node.toml")
        upgrade.publish_directory()
        bank_a, bank_b, bank_c = traffic.network.banks
        assert "Set `people_keys`" in str(upgrade.show_plan(bank_b))
        with pytest.raises(ScriptError, match=r"people_keys:\s+the\s+keys"):
            upgrade.confirm(bank_b)
        upgrade.add_key_database()
        for bank in bank_a, bank_b, bank_c:
            upgrade.plan_beside_old_services(bank)
        upgrade.upgrade_bank(bank_b)

        upgrade.stop_services(bank_c)
        upgrade.wait_until_final("without bank-c", upgrade.send_orders([bank_a, bank_b]))
        upgrade.confirm(bank_c)
        upgrade.start_services(bank_c)
        bank_c.wait_until_ready()

        upgrade.upgrade_bank(bank_a)
        traffic.network.central_bank.signal(BOOKS, signal.SIGTERM)
        upgrade.start_governors_books()
        upgrade.finish()
        for bank in traffic.network.banks:
            settings = tomllib.loads(bank.books_config.read_text())
            del settings["signers"]  # 0.6.0 would refuse this setting before it opens the database
            (config := bank.books_config.with_name("old.toml")).write_text(format_toml(settings))
            with pytest.raises(ScriptError, match=r"(newer|later)\s+release"):
                run_release_command(old_python, "books", "migrate", f"--config={config}")


def upgrade_all_at_once(folder: Path, old_python: str, release: Release) -> None:
    with run_hubs(folder, 1, IS_CONFIDENTIAL, 86_400, old_python) as traffic:
        upgrade, banks = Upgrade(traffic), traffic.network.banks
        upgrade.prepare()
        upgrade.add_key_database()
        for bank in banks:
            upgrade.stop_services(bank)
        traffic.network.central_bank.signal(BOOKS, signal.SIGTERM)
        upgrade.stop_nodes(upgrade.validators)
        for bank in banks:
            bank.back_up()
        upgrade.start_nodes(upgrade.validators)
        assert {party.fetch_status()["level"] for party in upgrade.validators} == {release.level}
        with pytest.raises(ScriptError, match=r"network\s+level\s+raise"):
            upgrade.confirm(banks[0])
        upgrade.raise_level()
        for bank in banks:
            if "instant" in release.unknown_settings:
                bank.edit_settings(lambda text: f"instant = true\n{text}")
        upgrade.publish_directory()
        for bank in banks:
            upgrade.show_plan(bank)
            upgrade.confirm(bank)
        for bank in banks:
            upgrade.start_services(bank)
        upgrade.start_governors_books()
        for bank in banks:
            bank.wait_until_ready()
        upgrade.finish()
        for bank in banks if release.level == 9 else ():  # 0.5.0 stored its history as a snapshot
            logs = "".join(map(Path.read_text, bank.folder.glob("run/**/fraud.log")))
            assert "importing the payment history" in logs


@pytest.mark.skipif("TALLYSTICK_SERVICES" not in os.environ, reason="requires real servers")
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("case", CASES)
def test_payments_settle_once_through_a_rolling_upgrade(case, tmp_path, request):
    if case == PREVIOUS_VERSION:
        upgrade_one_at_a_time(tmp_path, request.getfixturevalue("old_python"))
    elif case in RELEASES:
        upgrade_all_at_once(tmp_path, request.getfixturevalue("old_python"), RELEASES[case])
    else:
        upgrade_aged_network(tmp_path)
