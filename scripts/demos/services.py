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
from demos.network import DemoSetup, Terminal, money, run_demo
from demos.totals import in_kafka, in_ledger, in_postgres, in_redis
from localnet.load import Load
from localnet.network import BOOKS, OBSERVER, LocalNetwork, ScriptError, wait_until
from servers.keycloak_login import sign_in
from servers.keycloak_realms import SignOn
from servers.server_folder import servers_root

HEADLINE = "a bank's back end survives the crash of each service"
AMOUNT = "12.50"
SHOWN = ("account", "moved_minor", "asset", "balance_minor", "status", "place", "id")
"""The event fields that the demo prints."""
READY_S = 180.0
"""Startup timeout. It is long because Java and three databases start alongside the nodes."""
SETTLES_S = 10.0
"""A payment must settle within this time while a service is down."""

Facts = dict[str, Any]
T = TypeVar("T")


def play(stage: DemoConsole, options: argparse.Namespace) -> int:
    """Run the services demo. Return 0 if all checks passed."""
    story = ServicesDemo(stage, servers_root(None) / "demo")

    def found(folder: Path) -> LocalNetwork:
        network = LocalNetwork.init(folder, keep=options.keep, engine=options.engine)
        story.start_services(network)
        return network

    kept = False
    try:
        setting = DemoSetup(
            "a bank's back end survives the crash of each service", books=True, found=found
        )
        code = run_demo(stage, options, setting, lambda _, network: story.tell(network))
        kept = options.keep and code == 0
    finally:
        if not kept:
            story.stop()
    return code


@dataclass
class ServicesDemo:
    """The steps of the services demo and the results that they record."""

    stage: DemoConsole
    folder: Path
    facts: Facts = field(default_factory=lambda: {"settled_after_ms": {}})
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
        stage = self.stage
        stage.tell("The first run installs the services, which takes a few minutes.")
        back_end = self._back_end = BackEnd(self.folder, network)
        back_end.remove_previous_run()
        with ThreadPoolExecutor(1) as aside:  # Keycloak is the slowest to start
            issuer = aside.submit(timed, back_end.sign_on)
            for name, what in (
                ("postgres", "three PostgreSQL servers under Patroni"),
                ("kafka", "Kafka"),
                ("redis", "Redis"),
            ):
                _, seconds = timed(partial(back_end.start, name))
                stage.good(f"{what}: ready in {seconds:.0f} s")
            self._sign_on, seconds = issuer.result()
        stage.good(f"Keycloak at {self._sign_on.issuer}: ready in {seconds:.0f} s")
        back_end.tell(self._sign_on)

    def tell(self, network: LocalNetwork) -> tuple[bool, Facts]:
        """Run the remaining chapters. Return whether all checks passed, and the summary."""
        back_end = self.back_end
        self.stage.chapter("Start the services that depend on the network")
        for name, what in (
            ("haproxy", "HAProxy, one address for all four nodes"),
            ("nginx", "nginx in front of the web pages"),
            ("prometheus", "Prometheus and Alertmanager"),
            ("relay", "the relay from the books service to Kafka"),
        ):
            _, seconds = timed(partial(back_end.start, name))
            self.stage.good(f"{what}: ready in {seconds:.0f} s")
        held = self.sign_people_on(network) and self.pay(network)
        with Load(network) as load:
            self.lose_a_node(network)
            self.lose_each_service(load)
            accounts = [each.hex() for pair in load.town.accounts.values() for each in pair]
        self.facts["payments"] = load.settled
        self.facts["state_roots"] = network.wait_same_state(network.running.keys() - {BOOKS})
        roots = [str(entry["root_account"]) for entry in network.document["participants"]]
        held &= self.compare(network, roots + accounts)
        self.stage.table("Summary", self.closing_rows())
        return held, self.facts

    def sign_people_on(self, network: LocalNetwork) -> bool:
        person = self.sign_on
        self.stage.chapter(
            "Sign in with single sign-on",
            f"{BANK} runs its own identity provider. The network trusts it only for {BANK}'s "
            "users and apps.",
        )
        address, certificate = network.endpoint(BOOKS)
        name = sign_in(address, person, [certificate])
        return self.stage.check(
            bool(name),
            f"{name} signed in to the web pages with a password and a one-time code",
        )

    def pay(self, network: LocalNetwork) -> bool:
        """Pay through the load balancer with a token from the bank's identity provider, and check
        that the payment appears in Kafka.
        """
        self.stage.chapter(
            "Send a payment and receive it as an event",
            "The app uses one address for all nodes. The bank's other systems read the "
            "payment from a Kafka topic.",
        )
        terminal = Terminal(self.stage, network.folder)
        roots = {entry["name"]: entry["root_account"] for entry in network.document["participants"]}
        wallets = str(self.back_end.balancer.wallets)
        terminal.run("issue", roots[BANK], "1000.00", "USD", "--as", "central-bank", last=1)
        code, _ = terminal.run(
            "pay", roots["bank-b"], AMOUNT, "USD", "--network", wallets, "--token-file", str(self.sign_on.app),
            "--keystore", f"wallets/{BANK}.keystore.json", "--password-file", f"wallets/{BANK}.password",
        )  # fmt: skip
        held = self.stage.check(code == 0, "paid through HAProxy, with a token from Keycloak")
        event = self.event_of(roots["bank-b"])
        self.stage.quote(json.dumps({name: event[name] for name in SHOWN}, indent=1))
        return self.stage.check(event["moved_minor"] == "1250", "the payee's credit was published to Kafka") and held  # fmt: skip

    def event_of(self, account: str) -> dict[str, Any]:
        """Wait until Kafka has an event for `account`, and return the latest one."""
        found: list[dict[str, Any]] = []

        def comes() -> bool:
            entries = asyncio.run(self.back_end.entries())
            found.extend(each for each in entries if each["account"] == account)
            return bool(found)

        wait_until(comes, "the payment's event did not appear in Kafka")
        return found[-1]

    def lose_a_node(self, network: LocalNetwork) -> None:
        self.stage.chapter("Crash a node", "Payments continue, and an alert notifies the operator.")
        victim = network.leader()
        began = time.monotonic()
        network.kill(victim)
        alarm = self.back_end.alarms.wait_alarm("NodeDown", node=victim)
        seconds = time.monotonic() - began
        for part in ("summary", "description", "runbook"):
            self.stage.quote(alarm["annotations"][part])
        network.start(victim)
        network.wait_ready(victim)
        self.facts["alarm_s"] = round(seconds, 1)
        self.stage.good(f"the alert for {victim} fired after {seconds:.0f} s")

    def lose_each_service(self, load: Load) -> None:
        self.stage.chapter(
            "Crash each service",
            "Each service is killed with SIGKILL while four banks send payments. The manual "
            "lists what is unavailable during each outage.",
        )
        for name in SERVICES:
            self.back_end.kill(name)
            began = time.monotonic()
            settled = partial(load.settled_since, began)
            wait_until(settled, f"no payment settled while {name} was down", SETTLES_S)
            self.facts["settled_after_ms"][name] = round(1000 * (time.monotonic() - began))
            _, seconds = timed(partial(self.back_end.start, name))
            found = load.confirm_settled()
            self.stage.good(f"{name:10} killed, recovered in {seconds:3.0f} s; {found:6,} payments settled")  # fmt: skip

    def compare(self, network: LocalNetwork, accounts: list[str]) -> bool:
        self.stage.chapter(
            "Reconcile the balances",
            f"Compare the balances of {len(accounts)} accounts in the ledger, PostgreSQL, "
            "Kafka and Redis.",
        )
        back_end, height = self.back_end, network.status(OBSERVER)["height"]
        wait_until(
            lambda: network.status(BOOKS)["height"] >= height, "the books service did not catch up"
        )
        ledger = asyncio.run(in_ledger(network, accounts))
        found = {
            "the ledger": ledger,
            "PostgreSQL": in_postgres(back_end.databases),
            "Kafka": in_kafka(back_end, ledger),
            "Redis": in_redis(network, accounts, height),
        }
        self.facts["totals_minor"] = {place: sum(each.values()) for place, each in found.items()}
        held = True
        for place, balances in found.items():
            total = money(sum(balances.values()))
            held &= self.stage.check(balances == ledger, f"{place:11} {total} USD in {len(balances)} accounts")  # fmt: skip
        return held

    def closing_rows(self) -> list[tuple[str, str]]:
        facts = self.facts
        return [
            ("payments settled (none lost)", f"{facts['payments']:,}"),
            ("time from node crash to alert", f"{facts['alarm_s']:.0f} s"),
            *(
                (f"{name} killed: next payment after", f"{after_ms:,} ms")
                for name, after_ms in facts["settled_after_ms"].items()
            ),
        ]


def timed(work: Callable[[], T]) -> tuple[T, float]:
    """Call `work`, and return its result and the elapsed time in seconds."""
    began = time.monotonic()
    return work(), time.monotonic() - began
