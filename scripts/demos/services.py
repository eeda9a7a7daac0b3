"""The `services` demo: a bank's full back end with real servers, each of which is killed once while
payments continue.

The databases, message broker, cache, identity provider, load balancer and alerting start. An app
and a user authenticate with the bank's identity provider. A payment passes through the load
balancer and is published as an event. A node is killed, which fires an alert, and then each service
is killed in turn. At the end, the ledger, PostgreSQL, Kafka and Redis must have the same totals.
"""

import argparse
import asyncio
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from demos.backend import BANK, SERVICES, BackEnd
from demos.display import DemoConsole
from demos.network import DemoSetup, Terminal, format_money, run_demo
from demos.totals import (
    read_kafka_balances,
    read_ledger_balances,
    read_postgres_balances,
    read_redis_balances,
)
from localnet.load import BackgroundLoad
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError, wait_until
from servers.keycloak_login import sign_in
from servers.keycloak_realms import SignOn
from servers.server_folder import servers_root

HEADLINE = "a bank's back end survives the crash of each service"
AMOUNT = "12.50"
PRINTED_FIELDS = ("account", "moved_minor", "asset", "balance_minor", "status", "place", "id")
"""The event fields that the demo prints."""
READY_TIMEOUT_S = 180.0
"""Startup timeout. It is long because Java and three databases start alongside the nodes."""
SETTLE_TIMEOUT_S = 10.0
"""A payment must settle within this time while a service is down."""

Summary = dict[str, Any]
T = TypeVar("T")


def run(console: DemoConsole, options: argparse.Namespace) -> int:
    """Run the services demo. Return 0 if all checks passed."""
    demo = ServicesDemo(console, servers_root(None) / "demo")

    def create_network(folder: Path) -> LocalNetwork:
        network = LocalNetwork.init(folder, keep=options.keep, engine=options.engine)
        demo.start_services(network)
        return network

    keep_running = False
    try:
        setup = DemoSetup(
            "a bank's back end survives the crash of each service", books=True, found=create_network
        )
        exit_code = run_demo(console, options, setup, lambda _, network: demo.run_chapters(network))
        keep_running = options.keep and exit_code == 0
    finally:
        if not keep_running:
            demo.stop()
    return exit_code


@dataclass
class ServicesDemo:
    """The steps of the services demo and the results that they record."""

    stage: DemoConsole
    folder: Path
    facts: Summary = field(default_factory=lambda: {"settled_after_ms": {}})
    _back_end: BackEnd | None = None
    _sign_on: SignOn | None = None

    @property
    def back_end(self) -> BackEnd:
        if self._back_end is None:
            raise ScriptError("the services have not been started")
        return self._back_end

    @property
    def sign_on(self) -> SignOn:
        if self._sign_on is None:
            raise ScriptError("the identity provider has not been started")
        return self._sign_on

    def stop(self) -> None:
        if self._back_end is not None:
            self._back_end.stop()

    def start_services(self, network: LocalNetwork) -> None:
        """Start the services that the nodes and the books service need at startup (part of chapter
        1).
        """
        console = self.stage
        console.print_line("The first run installs the services, which takes a few minutes.")
        back_end = self._back_end = BackEnd(self.folder, network)
        back_end.remove_previous_run()
        with ThreadPoolExecutor(1) as executor:  # Keycloak is the slowest to start
            sign_on_future = executor.submit(time_call, back_end.create_sign_on_realm)
            for name, description in (
                ("postgres", "three PostgreSQL servers under Patroni"),
                ("kafka", "Kafka"),
                ("redis", "Redis"),
            ):
                _, seconds = time_call(partial(back_end.start, name))
                console.print_success(f"{description}: ready in {seconds:.0f} s")
            self._sign_on, seconds = sign_on_future.result()
        console.print_success(f"Keycloak at {self._sign_on.issuer}: ready in {seconds:.0f} s")
        back_end.write_service_settings(self._sign_on)

    def run_chapters(self, network: LocalNetwork) -> tuple[bool, Summary]:
        """Run the remaining chapters. Return whether all checks passed, and the summary."""
        back_end = self.back_end
        self.stage.begin_chapter("Start the services that depend on the network")
        for name, description in (
            ("haproxy", "HAProxy, one address for all four nodes"),
            ("nginx", "nginx in front of the web pages"),
            ("prometheus", "Prometheus and Alertmanager"),
            ("relay", "the relay from the books service to Kafka"),
        ):
            _, seconds = time_call(partial(back_end.start, name))
            self.stage.print_success(f"{description}: ready in {seconds:.0f} s")
        passed = self.sign_in_user(network) and self.pay(network)
        with BackgroundLoad(network) as load:
            self.crash_leader(network)
            self.crash_each_service(load)
            accounts = [account.hex() for pair in load.town.accounts.values() for account in pair]
        self.facts["payments"] = load.settled
        self.facts["state_roots"] = network.wait_for_same_state(network.running.keys() - {BOOKS})
        roots = [str(entry["root_account"]) for entry in network.document["participants"]]
        passed &= self.reconcile_balances(network, roots + accounts)
        self.stage.print_table("Summary", self.build_summary_rows())
        return passed, self.facts

    def sign_in_user(self, network: LocalNetwork) -> bool:
        sign_on = self.sign_on
        self.stage.begin_chapter(
            "Sign in with single sign-on",
            f"{BANK} runs its own identity provider. The network trusts it only for {BANK}'s "
            "users and apps.",
        )
        address, certificate = network.get_endpoint(BOOKS)
        name = sign_in(address, sign_on, [certificate])
        return self.stage.check(
            bool(name),
            f"{name} signed in to the web pages with a password and a one-time code",
        )

    def pay(self, network: LocalNetwork) -> bool:
        """Pay through the load balancer with a token from the bank's identity provider, and check
        that the payment appears in Kafka.
        """
        self.stage.begin_chapter(
            "Send a payment and receive it as an event",
            "The app uses one address for all nodes. The bank's other systems read the "
            "payment from a Kafka topic.",
        )
        terminal = Terminal(self.stage, network.folder)
        roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
        network_file = str(self.back_end.balancer.network_file)
        terminal.run("issue", roots[BANK], "1000.00", "USD", "--as", "central-bank", last=1)
        exit_code, _ = terminal.run(
            "pay",
            roots["bank-b"],
            AMOUNT,
            "USD",
            "--network",
            network_file,
            "--token-file",
            str(self.sign_on.app),
            "--keystore",
            f"wallets/{BANK}.keystore.json",
            "--password-file",
            f"wallets/{BANK}.password",
        )
        passed = self.stage.check(
            exit_code == 0, "paid through HAProxy, with a token from Keycloak"
        )
        event = self.wait_for_event(roots["bank-b"])
        self.stage.print_output(
            json.dumps({name: event[name] for name in PRINTED_FIELDS}, indent=1)
        )
        return (
            self.stage.check(
                event["moved_minor"] == "1250", "the payee's credit was published to Kafka"
            )
            and passed
        )

    def wait_for_event(self, account: str) -> dict[str, Any]:
        """Wait until Kafka has an event for `account`, and return the latest one."""
        events: list[dict[str, Any]] = []

        def has_event() -> bool:
            entries = asyncio.run(self.back_end.read_kafka_events())
            events.extend(entry for entry in entries if entry["account"] == account)
            return bool(events)

        wait_until(has_event, "the payment's event did not appear in Kafka")
        return events[-1]

    def crash_leader(self, network: LocalNetwork) -> None:
        self.stage.begin_chapter(
            "Crash a node", "Payments continue, and an alert notifies the operator."
        )
        victim = network.find_leader()
        started_s = time.monotonic()
        network.kill(victim)
        alert = self.back_end.monitoring_servers.wait_for_alert("NodeDown", node=victim)
        seconds = time.monotonic() - started_s
        for annotation in ("summary", "description", "runbook"):
            self.stage.print_output(alert["annotations"][annotation])
        network.start(victim)
        network.wait_ready(victim)
        self.facts["alarm_s"] = round(seconds, 1)
        self.stage.print_success(f"the alert for {victim} fired after {seconds:.0f} s")

    def crash_each_service(self, load: BackgroundLoad) -> None:
        self.stage.begin_chapter(
            "Crash each service",
            "Each service is killed with SIGKILL while four banks send payments. The manual "
            "lists what is unavailable during each outage.",
        )
        for name in SERVICES:
            self.back_end.kill_service(name)
            started_s = time.monotonic()
            has_settled = partial(load.has_settled_since, started_s)
            wait_until(has_settled, f"no payment settled while {name} was down", SETTLE_TIMEOUT_S)
            self.facts["settled_after_ms"][name] = round(1000 * (time.monotonic() - started_s))
            _, seconds = time_call(partial(self.back_end.start, name))
            settled_count = load.confirm_settled()
            self.stage.print_success(
                f"{name:10} killed, recovered in {seconds:3.0f} s; {settled_count:6,} payments settled"
            )

    def reconcile_balances(self, network: LocalNetwork, accounts: list[str]) -> bool:
        self.stage.begin_chapter(
            "Reconcile the balances",
            f"Compare the balances of {len(accounts)} accounts in the ledger, PostgreSQL, "
            "Kafka and Redis.",
        )
        back_end = self.back_end
        height = network.status(OBSERVER)["height"]
        wait_until(
            lambda: network.status(BOOKS)["height"] >= height, "the books service did not catch up"
        )
        ledger_balances = asyncio.run(read_ledger_balances(network, accounts))
        balances_by_source = {
            "the ledger": ledger_balances,
            "PostgreSQL": read_postgres_balances(back_end.databases),
            "Kafka": read_kafka_balances(back_end, ledger_balances),
            "Redis": read_redis_balances(network, accounts, height),
        }
        self.facts["totals_minor"] = {
            source: sum(source_balances.values())
            for source, source_balances in balances_by_source.items()
        }
        passed = True
        for source, balances in balances_by_source.items():
            total = format_money(sum(balances.values()))
            passed &= self.stage.check(
                balances == ledger_balances, f"{source:11} {total} USD in {len(balances)} accounts"
            )
        return passed

    def build_summary_rows(self) -> list[tuple[str, str]]:
        summary = self.facts
        return [
            ("payments settled (none lost)", f"{summary['payments']:,}"),
            ("time from node crash to alert", f"{summary['alarm_s']:.0f} s"),
            *(
                (f"{name} killed: payment confirmed within", f"{after_ms:,} ms")
                for name, after_ms in summary["settled_after_ms"].items()
            ),
        ]


def time_call(work: Callable[[], T]) -> tuple[T, float]:
    """Call `work`, and return its result and the elapsed time in seconds."""
    started_s = time.monotonic()
    return work(), time.monotonic() - started_s
