"""The two set-ups in which `bench end-to-end` runs its banks, behind one description."""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import permutations
from pathlib import Path

from benches import screened_network
from benches.payment_hubs import GatewayAddress
from benches.screened_network import BANKS, LIST_FILE, BenchBank
from localnet.consortium import Consortium
from localnet.gateway import get_root_account, open_root_wallet
from localnet.network import BOOKS, BUSY_S, LocalNetwork, ScriptError, read_command_line
from localnet.process_usage import list_children
from localnet.production import PRUNING_VALIDITY_S, ProductionNetwork
from localnet.production_bank import SERVICES
from tallystick.cli.bank.layout import HUB_TOKEN
from tallystick.cli.controls.reports import STARTER_TEMPLATE


@dataclass(frozen=True, slots=True)
class BankPair:
    """A paying and a receiving bank that are running."""

    payer: GatewayAddress
    payee: GatewayAddress
    creditors: Sequence[str]
    """Names that resemble the listed ones, but are no hits."""
    pids: Mapping[str, int]
    """Every server process, under a name such as `bank-a gateway`."""
    wait_for_fraud_services: Callable[[], object]
    fetch_payee_balance_minor: Callable[[], int]


@contextmanager
def run_minimal_banks(folder: Path, options: argparse.Namespace) -> Iterator[BankPair]:
    """Run banks that pay from their root accounts, with SQLite, on validators that do not prune."""
    with screened_network.run_validators(folder, options.members, options.confidential) as network:
        creditors = screened_network.write_sanctions_list(folder, options.names, options.creditors)
        banks = _start_minimal_banks(network)

        def fetch_balance() -> int:
            with open_root_wallet(network, BANKS[1]) as wallet:
                return int(wallet.balance(confirmed=True).minor.get("EUR", 0))

        payer, payee = (
            GatewayAddress(
                hub.folder / "messages", hub.port, hub.certificate, network.token(hub.bank)
            )
            for hub in (bank.gateway for bank in banks)
        )
        yield BankPair(
            payer,
            payee,
            creditors,
            network.pids,
            lambda: list(map(BenchBank.wait_for_fraud_service, banks)),
            fetch_balance,
        )


def _start_minimal_banks(network: LocalNetwork) -> list[BenchBank]:
    """Apply the starter limits, fund the payer, and start both banks' services."""
    with open_root_wallet(network, "central-bank") as governor:
        funding = governor.issue(get_root_account(network, BANKS[0]), "1000000.00", "EUR")
        if not (funding and governor.apply_change(STARTER_TEMPLATE)):
            raise ScriptError("the ledger rejected the funding or the starter limits")
    banks = [BenchBank.create(network, name) for name in BANKS]
    with ThreadPoolExecutor() as pool:
        list(pool.map(BenchBank.start_screening, banks))
    for bank, peer in permutations(banks, 2):
        bank.gateway.trust_gateway(peer.gateway)
    for bank in banks:
        bank.launch("gateway", "iso", bank.gateway.config)
    for bank in banks:
        process = network.running[f"{bank.gateway.bank} gateway"]
        process.wait_ready(partial(bank.gateway.call, "GET", "/readyz"), BUSY_S)
        bank.wait_for_fraud_service()
    return banks


@contextmanager
def run_production_banks(folder: Path, options: argparse.Namespace) -> Iterator[BankPair]:
    """Run the production network, and wait until its validators have pruned."""
    folder.mkdir()
    creditors = screened_network.write_sanctions_list(folder, options.names, options.creditors)
    network = ProductionNetwork(
        Consortium(folder), options.confidential, validity_s=PRUNING_VALIDITY_S
    )

    def wait_for_fraud_services() -> None:
        for bank in network.banks:
            screened_network.wait_for_fraud_service(bank.party, bank.fraud_port)

    try:
        network.found()
        network.start_banks(lists={"invented": folder / LIST_FILE})
        if network.fallbacks:
            raise ScriptError("; ".join(network.fallbacks))
        network.wait_until_pruned()
        payer, payee = (
            GatewayAddress(
                bank.hub.folder,
                bank.gateway_port,
                bank.party.get_endpoint(BOOKS)[1],
                bank.party.token(HUB_TOKEN),
            )
            for bank in network.banks
        )
        pids, fetch_balance = _list_processes(network), network.bank_b.fetch_balance_minor
        yield BankPair(payer, payee, creditors, pids, wait_for_fraud_services, fetch_balance)
    finally:
        network.stop()


def _list_processes(network: ProductionNetwork) -> dict[str, int]:
    pids = {name: party.running[name].pid for name, party in network.consortium.node_owners.items()}
    for bank in network.banks:
        for pid in list_children(bank.party.running[SERVICES].pid):
            group = read_command_line(pid).partition(" run ")[0].split()[-1]
            pids[f"{bank.name} {'gateway' if group == 'iso' else group}"] = pid
    if network.database_server is not None:
        ((_, pids[f"{network.bank_b.name} PostgreSQL"]),) = network.database_server.iter_processes()
    return pids
