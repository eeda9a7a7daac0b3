"""Two histories of one confidential network that differ only in bank B's amounts, holds and queues.

Both have the same keys, block times, transactions per block and supplies. Bank A, the viewer, has
the same payments in both, and they share their blocks with bank B's. Each history is served by two
of its four validators and by bank A's feed books. Two validators suffice for signed reads and the
feed, but cannot add a block. The clock stands still.
"""

import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path

from localnet.backdated_network import BlockWriter, copy_ledger
from localnet.bulk_client import load_root_signer
from localnet.network import LocalNetwork
from tallystick.common.clock import unix_ms
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.deploy.local_network.network_init import BANK_BOOKS, NetworkPlan, create_network
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    Instruction,
    Issue,
    Leg,
    OpenAccount,
    Restrict,
    Transfer,
)
from tallystick.network.wire.transactions.controls import RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.composition import Composed, compose_node
from tallystick.node.config import load_config
from tallystick.node.core.events import Wait
from tallystick.node.runtime.clock import WallClock
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import open_store
from tallystick.services.books.app.embedded import RunningBooks, start_books
from tallystick.services.iso.reports.message_source import GatewayMessages
from tallystick.testing import free_base_port

VIEWER, THIRD, FOURTH = "bank-a", "bank-b", "bank-c"
AGE_MS = 30_000
"""The age of the network. Each block takes a second."""
REQUESTS_PER_S = 100_000
HOLD = int(InstructionOption.MAY_HOLD)
QUEUE = int(InstructionOption.MAY_QUEUE)

OWN_AMOUNTS = (211_111_13, 222_222_23, 933_333_31, 244_444_43, 255_555_53)
THIRD_AMOUNTS = {
    False: (171_234_56, 183_456_78, 184_567_89, 185_678_91, 186_789_12),
    True: (192_345_67, 987_654_32, 194_321_98, 195_432_19, 896_543_21),
}
"""By whether bank B is in trouble. They are too large to occur by chance in a hash."""


@dataclass
class History:
    """A network's folder, and what its blocks contain."""

    folder: Path
    height: int = 0
    accounts: dict[str, bytes] = field(default_factory=dict)
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    """Each transaction's first outcome, by name. The name's hash is its id."""
    bodies: dict[str, bytes] = field(default_factory=dict)
    unordered: list[bytes] = field(default_factory=list)
    """Transactions of bank B that wait in the mempool."""


def create_histories(folder: Path) -> tuple[History, History]:
    """Return a history in which bank B's payments settle, and one in which they wait."""
    plan = NetworkPlan(folder / "calm", banks=3, confidential=True)
    create_network(replace(plan, base_port=free_base_port(plan.port_count)), unix_ms() - AGE_MS)
    with (plan.folder / BANK_BOOKS / VIEWER / "books.toml").open("a") as settings:
        settings.write(f"requests_per_s = {REQUESTS_PER_S}\n")
    shutil.copytree(plan.folder, folder / "troubled")
    return _write_history(plan.folder, False), _write_history(folder / "troubled", True)


def _write_history(folder: Path, is_troubled: bool) -> History:
    network = LocalNetwork(folder)
    first, second = (network.node_folder(name) for name in network.members[:2])
    config = load_config(first / "node.toml")
    store = open_store(config.data, open_keys(config.storage.sources, first))
    try:
        builder = _HistoryBuilder(network, BlockWriter(network, store))
        builder.open_and_fund_accounts()
        builder.add_payments(is_troubled)
        builder.writer.finish()
    finally:
        store.close()
    copy_ledger(first, second)
    return builder.history


class _HistoryBuilder:
    def __init__(self, network: LocalNetwork, writer: BlockWriter) -> None:
        self.writer, self.history = writer, History(network.folder)
        banks = ("central-bank", VIEWER, THIRD, FOURTH)
        self._signers = {bank: load_root_signer(network, bank) for bank in banks}
        self.history.accounts = {bank: writer.factory.root(bank) for bank in banks}
        self._end_ms = writer.factory.genesis.created_ms + 3_600_000

    def sign(self, name: str, kind, sender: str, *fields, **options) -> str:
        """Sign a transaction. A customer, such as "bank-a/customer", has its bank's key."""
        factory, account = self.writer.factory, self.history.accounts[sender]
        envelope = factory.chain, factory.lane, account, sha256(name.encode()).digest()
        transaction = kind(*envelope, self._end_ms, ZERO, *fields, **options)
        self.history.bodies[name] = factory.sign(
            transaction, self._signers[sender.split("/", maxsplit=1)[0]]
        )
        return name

    def pay(self, name: str, payer: str, payee: str, amount_minor: int, **options) -> str:
        accounts = self.history.accounts
        if not options:
            return self.sign(name, Transfer, payer, accounts[payee], "USD", amount_minor)
        legs = (Leg(accounts[payer], accounts[payee], "USD", amount_minor),)
        return self.sign(name, Instruction, payer, legs, self._end_ms, **options)

    def put_under_review(self, name: str, bank: str) -> str:
        holder = self.history.accounts[f"{bank}/customer"]
        return self.sign(
            name, Restrict, bank, holder, False, False, ZERO, int(RestrictionFlag.REVIEW), 0
        )

    def add_block(self, *names: str) -> None:
        self.writer.factory.now_ms += 1_000
        outcomes = self.writer.seal([self.history.bodies[name] for name in names])
        self.history.outcomes |= zip(names, outcomes, strict=False)
        self.history.height = self.writer.ledger.height

    def open_and_fund_accounts(self) -> None:
        accounts, outcomes = self.history.accounts, self.history.outcomes
        for level in range(2, NEWEST + 1):
            self.writer.upgrade_protocol(level)
        for bank in (VIEWER, THIRD):
            keys, seed = (self._signers[bank].key,), sha256(bank.encode()).digest()[:16]
            self.add_block(self.sign(f"{bank} opens", OpenAccount, bank, keys, 1, 3, seed))
            accounts[f"{bank}/customer"] = outcomes[f"{bank} opens"].opened
        self.add_block(
            *(
                self.sign(f"funds of {name}", Issue, "central-bank", account, "USD", 600_000_00)
                for name, account in accounts.items()
            )
        )

    def add_payments(self, is_troubled: bool) -> None:
        own, third = OWN_AMOUNTS, THIRD_AMOUNTS[is_troubled]
        own_customer, third_customer = f"{VIEWER}/customer", f"{THIRD}/customer"
        fourth = self.history.accounts[FOURTH]
        self.add_block(
            self.pay("third paid", THIRD, FOURTH, third[0]),
            self.pay("own paid", VIEWER, THIRD, own[0]),
            self.put_under_review("own review", VIEWER),
            self.put_under_review("third review", THIRD)
            if is_troubled
            else self.pay("third review", THIRD, FOURTH, 1),
        )
        self.add_block(
            self.pay("own held", own_customer, FOURTH, own[1], options=HOLD),
            self.pay("third queued", THIRD, FOURTH, third[1], options=QUEUE),
            self.pay("third held", third_customer, FOURTH, third[2], options=HOLD),
            self.pay("own queued", VIEWER, FOURTH, own[2], options=QUEUE),
        )
        authorization = {"capturer": fourth} if is_troubled else {"options": 0}
        self.add_block(
            self.pay("third authorized", THIRD, FOURTH, third[3], **authorization),
            self.pay("own authorized", VIEWER, FOURTH, own[3], capturer=fourth),
        )
        self.add_block(
            self.pay("third rejected", third_customer, VIEWER, 999_000_00 + third[4] % 1_000)
        )
        self.add_block(self.pay("own received", FOURTH, own_customer, own[4]))
        for number in range(3 if is_troubled else 0):
            name = self.pay(f"unordered {number}", THIRD, FOURTH, 5)
            self.history.unordered.append(self.history.bodies[name])
        self._check_statuses(is_troubled)

    def _check_statuses(self, is_troubled: bool) -> None:
        waiting = {"queued": Status.QUEUED, "held": Status.HELD, "authorized": Status.HELD}
        expected = {f"own {name}": status for name, status in waiting.items()}
        expected |= {f"third {name}": status for name, status in waiting.items() if is_troubled}
        unsettled = {
            name: outcome.status
            for name, outcome in self.history.outcomes.items()
            if outcome.status != Status.SETTLED
        }
        assert unsettled == expected | {"third rejected": Status.REJECTED}


@asynccontextmanager
async def serve_history(history: History) -> AsyncIterator[tuple[Composed, RunningBooks]]:
    """Start two validators and the viewer's books, and yield the first validator and the books."""
    now_ns, nodes = unix_ms() * 1_000_000, []
    async with AsyncExitStack() as stack:
        for path in sorted(history.folder.glob("nodes/*/node.toml"))[:2]:
            config = replace(load_config(path), verifiers="inline", requests_per_s=REQUESTS_PER_S)
            nodes.append(compose_node(config, WallClock(lambda: now_ns, lambda: 0)))
            for part in nodes[-1].components:
                await part.start()
                stack.push_async_callback(part.stop)
        if history.unordered:
            await nodes[0].driver.submit(history.unordered, Wait.RECEIVED, None, 5)
        assert nodes[0].driver.status().pool_size == len(history.unordered)
        settings = history.folder / BANK_BOOKS / VIEWER / "books.toml"
        books = await start_books(settings, GatewayMessages())
        stack.push_async_callback(books.stop)
        await books.wait_for_height(history.height)
        yield nodes[0], books
