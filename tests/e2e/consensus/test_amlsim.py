"""Replays transactions of a published synthetic graph on four real nodes and checks the balances.

Expected balances are computed from the graph's files, starting from its opening balances. Amounts
are parsed from text into integers. Both the model and the ledger reject unfunded payments, so order
matters. Each account's payments are submitted in file order, in waves that wait for their receipts.
"""

import asyncio
import csv
import io
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from localnet.bulk_client import (
    NodeClient,
    TransactionFactory,
    find_highest_tier_limits,
    load_root_signer,
    submit_until_final,
)
from localnet.network import LocalNetwork
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.keys.signers import LocalSigner
from tests.selection import mark_long_after

pytestmark = pytest.mark.allow_lag

WAVE = 500


def parse_minor(text: str) -> int:
    """Convert '123.45', '123.4' or '123' to hundredths without using a float."""
    whole, _, cents = text.partition(".")
    return int(whole) * 100 + int(cents.ljust(2, "0")[:2] or "0")


def read_archive_csv(archive: tarfile.TarFile, name: str) -> Iterator[dict[str, str]]:
    entry = next(entry for entry in archive.getmembers() if entry.name.endswith(name))
    file = archive.extractfile(entry)
    if file is None:
        raise AssertionError(f"{name} is not a file in the archive")
    yield from csv.DictReader(io.StringIO(file.read().decode()))


@pytest.fixture(params=mark_long_after([2_000, 20_000], 1))
def graph(
    shared_vectors: Path, request: pytest.FixtureRequest
) -> tuple[dict[str, int], list[tuple[str, str, int]]]:
    """Return the opening balances and the first transactions of the graph, in minor units."""
    path = shared_vectors / "amlsim" / "20K_fanin200.tgz"
    if not path.is_file():
        pytest.skip(f"no transaction graph at {path}")
    with tarfile.open(path) as archive:
        nodes = {
            row["nodeid"]: parse_minor(row["init_balance"])
            for row in read_archive_csv(archive, "nodes.csv")
        }
        payments = [
            (row["sourceNodeId"], row["targetNodeId"], parse_minor(row["value"]))
            for row, _ in zip(
                read_archive_csv(archive, "transactions.csv"), range(request.param), strict=False
            )
        ]
    assert len(nodes) == 20_000
    assert len(payments) == request.param
    parties = {name for payer, payee, _ in payments for name in (payer, payee)}
    return {name: balance for name, balance in nodes.items() if name in parties}, payments


def split_into_waves(payments: list[tuple[str, str, int]]) -> Iterator[list[tuple[str, str, int]]]:
    """Yield runs of payments in which no account both pays and receives, so their order does not
    matter.
    """
    wave: list[tuple[str, str, int]] = []
    payers: set[str] = set()
    receivers: set[str] = set()
    for payer, receiver, amount in payments:
        if len(wave) >= WAVE or payer in receivers or receiver in payers or payer in payers:
            yield wave
            wave, payers, receivers = [], set(), set()
        wave.append((payer, receiver, amount))
        payers.add(payer)
        receivers.add(receiver)
    yield wave


def compute_expected_balances(
    opening: dict[str, int],
    payments: list[tuple[str, str, int]],
    cap_minor: int,
    rolling_minor: int,
) -> tuple[dict[str, int], int]:
    """Compute each account's closing balance and the number of settled payments with a simple
    reference model.
    """
    balances, sent, settled = dict(opening), dict.fromkeys(opening, 0), 0
    for payer, receiver, amount in payments:
        allowed = amount <= cap_minor and sent[payer] + amount <= rolling_minor
        if payer == receiver or not allowed or balances[payer] < amount:
            continue
        balances[payer] -= amount
        balances[receiver] += amount
        sent[payer] += amount
        settled += 1
    return balances, settled


class GraphReplayer:
    """Maps the graph's nodes to accounts at four banks, with one key per bank."""

    def __init__(self, network: LocalNetwork, names: list[str]) -> None:
        self.network = network
        self.factory = TransactionFactory.of(network)
        self.banks = network.members
        self.bank_of = {
            name: self.banks[index % len(self.banks)] for index, name in enumerate(names)
        }
        self.signers = {bank: LocalSigner.generate() for bank in self.banks}
        self.accounts: dict[str, AccountId] = {}
        self.clients = {bank: NodeClient.for_node(network, bank, bank) for bank in self.banks}
        self._count = len(names) << 32  # graphs of different sizes share one network

    def id(self) -> bytes:
        self._count += 1
        return self._count.to_bytes(32, "big")

    async def open(self, tier: int) -> None:
        # One bank at a time: signing blocks the loop, and would let a TLS handshake time out.
        for bank in self.banks:
            root = load_root_signer(self.network, bank)
            key = self.signers[bank].key
            names = [name for name, owner_bank in self.bank_of.items() if owner_bank == bank]
            raw_transactions = [
                self.factory.open_account(bank, root, key, tier, self.id()) for _ in names
            ]
            outcomes = await submit_until_final(self.clients[bank], raw_transactions)
            assert {outcome.reason for outcome in outcomes} == {0}
            self.accounts |= {
                name: AccountId(outcome.opened)
                for name, outcome in zip(names, outcomes, strict=True)
            }

    async def fund(self, opening: dict[str, int]) -> None:
        issuer = load_root_signer(self.network, "central-bank")
        raw_transactions = [
            self.factory.issue(
                "central-bank", issuer, self.accounts[name], "USD", amount, self.id()
            )
            for name, amount in opening.items()
            if amount
        ]
        async with NodeClient.for_node(
            self.network, self.banks[0], "central-bank"
        ) as issuer_client:
            parts = await asyncio.gather(
                *(
                    submit_until_final(issuer_client, raw_transactions[offset::4])
                    for offset in range(4)
                )
            )
        assert all(outcome.reason == 0 for outcomes in parts for outcome in outcomes)

    async def submit_wave(self, wave: list[tuple[str, str, int]]) -> int:
        """Submit each payment of a wave to its bank's node, and return the number that settled."""
        raw_by_bank: dict[str, list[bytes]] = {bank: [] for bank in self.banks}
        for payer, receiver, amount in wave:
            bank = self.bank_of[payer]
            raw_by_bank[bank].append(
                self.factory.transfer(
                    self.signers[bank],
                    self.accounts[payer],
                    self.accounts[receiver],
                    "USD",
                    amount,
                    self.id(),
                )
            )
        results = await asyncio.gather(
            *(submit_until_final(self.clients[bank], raw_by_bank[bank]) for bank in self.banks)
        )
        return sum(outcome.reason == 0 for result in results for outcome in result)

    async def fetch_balances(self) -> dict[str, int]:
        """Return every account's balance, read from the four nodes in turn with the regulator's
        token.
        """
        readers = [NodeClient.for_node(self.network, bank, "regulator") for bank in self.banks]
        balances: dict[str, int] = {}

        async def fetch_batch(names: list[str], reader: NodeClient) -> None:
            for name in names:
                response = await reader.get(f"/v1/accounts/{self.accounts[name].hex()}")
                by_asset = {entry["asset"]: entry["amount_minor"] for entry in response["balances"]}
                balances[name] = by_asset.get("USD", 0)

        names = list(self.accounts)
        await asyncio.gather(
            *(
                fetch_batch(names[offset :: len(readers)], reader)
                for offset, reader in enumerate(readers)
            )
        )
        await asyncio.gather(*(reader.close() for reader in readers))
        return balances

    async def close(self) -> None:
        await asyncio.gather(*(client.close() for client in self.clients.values()))


@pytest.mark.timeout(900)
async def test_replayed_graph_balances_match_reference_model(
    graph: tuple[dict[str, int], list[tuple[str, str, int]]], network: LocalNetwork
) -> None:
    opening, payments = graph
    tier, cap_minor, rolling_minor = find_highest_tier_limits(network, "USD")
    expected, expected_settled = compute_expected_balances(
        opening, payments, cap_minor, rolling_minor
    )
    ledger = GraphReplayer(network, list(opening))
    try:
        await ledger.open(tier)
        await ledger.fund(opening)
        settled = 0
        for wave in split_into_waves(payments):
            settled += await ledger.submit_wave(wave)
        roots = await asyncio.to_thread(
            network.wait_for_same_state, [*network.members, "regulator"]
        )
        balances = await ledger.fetch_balances()
    finally:
        await ledger.close()
    assert settled == expected_settled
    assert balances == expected
    assert sum(balances.values()) == sum(opening.values())
    assert len(set(roots.values())) == 1


def test_single_decimal_digit_parses_as_tenths() -> None:
    """The file writes 123.40 as 123.4. Reading the fraction as 4 hundredths would lose money."""
    assert [parse_minor(text) for text in ("123.4", "123.40", "123.04", "123")] == [
        12_340,
        12_340,
        12_304,
        12_300,
    ]
