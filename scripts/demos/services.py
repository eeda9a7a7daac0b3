"""The `services` demo: a bank's full back end with real servers, each of which is killed once while
payments continue.

The databases, message broker, cache, identity provider, load balancer and alerting start. An app
and a user authenticate with the bank's identity provider. A payment passes through the load
balancer and is published as an event. A node is killed, which fires an alert, and then each service
is killed in turn. At the end, the ledger, PostgreSQL, Kafka and Redis must have the same totals.
"""

import asyncio
import json
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from demos import totals
from demos.backend import BANK, SERVICES, BackEnd
from demos.network import Demo, format_money
from localnet.load import BackgroundLoad
from localnet.network import BOOKS, OBSERVER, LocalNetwork
from localnet.waiting import wait_until
from servers.keycloak_login import sign_in
from servers.server_folder import servers_root

PRINTED_FIELDS = ("account", "moved_minor", "asset", "balance_minor", "status", "place", "id")
"""The event fields that the demo prints."""
SETTLE_TIMEOUT_S = 10.0
"""A payment must settle within this time while a service is down."""


class ServicesDemo(Demo):
    """The servers' files are in a directory of their own, which every run reuses."""

    headline = "platform engineers crash each back-end service under load"

    def create_network(self) -> LocalNetwork:
        """Create the network, and start the services that its processes need at startup."""
        network = super().create_network()
        self.console.print_line("The first run installs the services, which takes a few minutes.")
        self.back_end = BackEnd(servers_root(None) / "demo", network)
        self.servers.callback(self.back_end.stop)
        self.back_end.remove_previous_run()
        with ThreadPoolExecutor(1) as executor:  # Keycloak is the slowest to start
            realm = executor.submit(self.back_end.create_sign_on_realm)
            self.start_service("postgres", "three PostgreSQL servers under Patroni")
            self.start_service("kafka", "Kafka")
            self.start_service("redis", "Redis")
            self.sign_on = realm.result()
        self.console.print_success(f"Keycloak at {self.sign_on.issuer}")
        self.back_end.write_service_settings(self.sign_on)
        return network

    def start_service(self, name: str, description: str) -> None:
        started_s = time.monotonic()
        self.back_end.start(name)
        self.console.print_success(f"{description}: ready in {time.monotonic() - started_s:.0f} s")

    def run_chapters(self) -> None:
        self.console.begin_chapter("Start the services that depend on the network")
        self.start_service("haproxy", "HAProxy, one address for all four nodes")
        self.start_service("nginx", "nginx in front of the web pages")
        self.start_service("prometheus", "Prometheus and Alertmanager")
        self.start_service("relay", "the relay from the books service to Kafka")
        self.sign_in_user()
        self.pay()
        with BackgroundLoad(self.network) as load:
            self.crash_leader()
            self.crash_each_service(load)
        self.summary["payments"] = load.settled
        accounts = [account.hex() for pair in load.town.accounts.values() for account in pair]
        self.reconcile_balances([*self.network.root_accounts.values(), *accounts])

    def sign_in_user(self) -> None:
        self.console.begin_chapter(
            "Sign in with single sign-on",
            f"{BANK} runs its own identity provider. The network trusts it only for {BANK}'s "
            "users and apps.",
        )
        address, certificate = self.network.get_endpoint(BOOKS)
        name = sign_in(address, self.sign_on, [certificate])
        self.check(name, f"{name} signed in to the web pages with a password and a one-time code")

    def pay(self) -> None:
        self.console.begin_chapter(
            "Send a payment and receive it as an event",
            "The app uses one address for all nodes. The bank's other systems read the "
            "payment from a Kafka topic.",
        )
        roots = self.network.root_accounts
        self.issue(roots[BANK], "1000.00")
        access = "--network", self.back_end.balancer.network_file, "--token-file", self.sign_on.app
        self.terminal.run(
            f"pay {roots['bank-b']} 12.50 USD {shlex.join(map(str, access))} "
            f"--keystore wallets/{BANK}.keystore.json --password-file wallets/{BANK}.password"
        )
        self.console.print_success("paid through HAProxy, with a token from Keycloak")

        def find_credits() -> list[dict[str, Any]]:
            events = asyncio.run(self.back_end.read_kafka_events())
            return [event for event in events if event["account"] == roots["bank-b"]]

        event = wait_until(find_credits, "the payment's event did not appear in Kafka")[-1]
        self.console.print_output(
            json.dumps({name: event[name] for name in PRINTED_FIELDS}, indent=1)
        )
        self.expect(event["moved_minor"], "1250", "the payee's credit was published to Kafka")

    def crash_leader(self) -> None:
        self.console.begin_chapter(
            "Crash a node", "Payments continue, and an alert notifies the operator."
        )
        victim, started_s = self.network.find_leader(), time.monotonic()
        self.network.kill(victim)
        alert = self.back_end.monitoring_servers.wait_for_alert("NodeDown", node=victim)
        seconds = self.summary["alarm_s"] = round(time.monotonic() - started_s, 1)
        for annotation in ("summary", "description", "runbook"):
            self.console.print_output(alert["annotations"][annotation])
        self.network.start(victim)
        self.network.wait_ready(victim)
        self.console.print_success(f"the alert for {victim} fired after {seconds:.0f} s")

    def crash_each_service(self, load: BackgroundLoad) -> None:
        self.console.begin_chapter(
            "Crash each service",
            "Each service is killed with SIGKILL while four banks send payments. The manual "
            "lists what is unavailable during each outage.",
        )
        delays_ms = self.summary["settled_after_ms"] = dict[str, int]()
        for name in SERVICES:
            self.back_end.kill_service(name)
            started_s = time.monotonic()
            has_settled = partial(load.has_settled_since, started_s)
            wait_until(has_settled, f"no payment settled while {name} was down", SETTLE_TIMEOUT_S)
            delays_ms[name] = round(1000 * (time.monotonic() - started_s))
            self.start_service(
                name, f"{name:10} killed; a payment settled after {delays_ms[name]:4} ms"
            )
            load.confirm_settled()

    def reconcile_balances(self, accounts: list[str]) -> None:
        self.console.begin_chapter(
            "Reconcile the balances",
            f"Compare the balances of {len(accounts)} accounts in the ledger, PostgreSQL, "
            "Kafka and Redis.",
        )
        network = self.network
        network.wait_for_same_state([*network.members, OBSERVER])
        height = network.status(OBSERVER)["height"]
        wait_until(lambda: network.status(BOOKS)["height"] >= height, "the books did not catch up")
        ledger_balances = asyncio.run(totals.read_ledger_balances(network, accounts))
        balances_by_source = {
            "the ledger": ledger_balances,
            "PostgreSQL": totals.read_postgres_balances(self.back_end.databases),
            "Kafka": totals.read_kafka_balances(self.back_end, ledger_balances),
            "Redis": totals.read_redis_balances(network, accounts, height),
        }
        self.summary["totals_minor"] = {}
        for source, balances in balances_by_source.items():
            total_minor = self.summary["totals_minor"][source] = sum(balances.values())
            claim = f"{source:11} {format_money(total_minor)} USD in {len(balances)} accounts"
            self.expect(balances, ledger_balances, claim)
