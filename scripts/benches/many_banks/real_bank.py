"""Runs the validators, and the one bank that has real services."""

import argparse
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

from benches import screened_network
from benches.bank_pair import run_databases
from benches.payment_hubs import GatewayAddress
from localnet.gateway import BICS, get_root_account
from localnet.network import LocalNetwork, find_free_ports, run_tallystick
from localnet.process_usage import list_children, read_cpu_s
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.deploy.local_network.network_init import bank_name
from tallystick.deploy.sandbox.founding import format_toml

NAME = "bank-a"
CUSTOMER_LIMIT = {"asset": "EUR", "per_day": "25,000.00", "action": "reject"}


class RealBank:
    """A bank with screening and a daily limit for each customer. Its gateways start on demand."""

    def __init__(self, network: LocalNetwork, options: argparse.Namespace, database: str) -> None:
        self.network = network
        peers = map(bank_name, range(1, options.banks + 1))
        self.peer_bics = {name: f"PEERFR{number}" for number, name in enumerate(peers, 20)}
        self.names = screened_network.write_sanctions_list(network.folder, options.names)
        bics = {NAME: BICS[NAME], **self.peer_bics}
        (self.services,) = screened_network.create_banks(network, {NAME: database}, bics)
        peer_accounts = (get_root_account(network, name) for name in self.peer_bics)
        screened_network.fund_accounts(network, [self.services.gateway.account, *peer_accounts])
        self.services.start_books_and_screening()
        self.gateways: list[GatewayAddress] = []
        self.database_pids: Mapping[str, int] = {}
        self._is_instant = False

    @property
    def pids(self) -> dict[str, int]:
        return {**self.network.pids, **self.database_pids}

    def run_gateways(self, count: int, is_instant: bool) -> None:
        """Start and stop gateways until `count` run with this setting."""
        while len(self.gateways) > (count if is_instant == self._is_instant else 0):
            self.network.running.pop(f"{NAME} gateway {len(self.gateways)}").stop()
            self.gateways.pop()
        self._is_instant = is_instant
        while len(self.gateways) < count:
            self.gateways.append(self._start_gateway(len(self.gateways) + 1))
        self.services.wait_for_fraud_service()

    def restart_fraud_service(self, processes: int) -> None:
        """Restart the service with `screening_processes`, and wait until they have their lists."""
        self.network.running[f"{NAME} fraud"].stop()
        template = self.services.gateway.folder / "fraud.toml"
        config = template.with_stem("fraud-processes")
        config.write_text(f"screening_processes = {processes}\n{template.read_text()}")
        self.services.launch("fraud", "fraud", config)
        self.services.wait_for_fraud_service()
        workers, readings_s = list_children(self.pids[f"{NAME} fraud"]), [-1.0]

        def are_idle() -> bool:
            readings_s.append(sum(map(read_cpu_s, workers)))
            return readings_s[-1] == readings_s[-2]

        wait_until(are_idle, "the screening processes are still loading", interval_s=0.5)

    def issue_outbox_token(self) -> str:
        """Return a second token, whose requests do not compete with the payments for slots."""
        options = "--subject=outbox", f"--participant={NAME}", "--scope=outbox", "--scope=gateway"
        return run_tallystick(self.network.folder, "network", "token", ".", *options).stdout.strip()

    def fetch_height(self) -> int:
        return int(self.network.status(self.network.members[0])["height"])

    def _start_gateway(self, number: int) -> GatewayAddress:
        template = self.services.gateway
        port = find_free_ports(1, self.services.fraud_port + 1)
        folder = template.folder / f"messages-{number}"
        settings = tomllib.loads(template.config.read_text()) | {
            "listen": f"127.0.0.1:{port}",
            "folder": folder.name,
            "deliver_to": "https",
            "instant": self._is_instant,
            "customer_limit": [CUSTOMER_LIMIT],
        }
        config = template.config.with_stem(f"iso-{number}")
        config.write_text(format_toml(settings))
        self.services.launch(f"gateway {number}", "iso", config)
        process = self.network.running[f"{NAME} gateway {number}"]
        process.wait_ready(partial(replace(template, port=port).call, "GET", "/readyz"), TIMEOUT_S)
        return GatewayAddress(folder, port, template.certificate, template.hub_token)


@contextmanager
def run_real_bank(folder: Path, options: argparse.Namespace) -> Iterator[RealBank]:
    with (
        run_databases([NAME] if options.postgres else []) as (urls, database_pids),
        screened_network.run_validators(
            folder, options.members, confidential=False, banks=options.banks + 1
        ) as network,
    ):
        bank = RealBank(network, options, urls.get(NAME, ""))
        bank.database_pids = database_pids
        yield bank
