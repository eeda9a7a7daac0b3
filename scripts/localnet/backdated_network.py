"""Creates a network with a month of backdated payments from a simulated town, without waiting a
month.

The ledger is real: each payment is signed, validated and executed, and each block is certified with
the validators' keys. Only the block times are simulated. The nodes start on it as they would after
a shutdown, and the books service indexes it from the first block.
"""

import shutil
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from secrets import token_bytes
from typing import Final

from localnet.bulk_client import TransactionFactory, keystore_signer
from localnet.network import LocalNetwork, ScriptError, free_ports
from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.common.clock import unix_ms
from tallystick.consensus.accountability.double_sign_guard import Guard
from tallystick.consensus.pbft.state import RECORD, EngineRecord
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import invariant, present
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.ids import AccountId, Height, Link, PaymentId, View
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.config import load_config
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.runtime.vote_signer import FileVoteSigner
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import NodeStore, open_store
from tallystick.services.fraud.synthetic.population import (
    DAY_MS,
    FIRM_LIMIT_MINOR,
    MINUTE_MS,
    PERSON_LIMIT_MINOR,
    PaymentAttempt,
    Town,
)
from tallystick.wallet.keys.signers import LocalSigner

ASSET: Final = "USD"
PERSON, FIRM = 1, 3
"""The tiers of individuals and of businesses."""
FUNDS_MINOR: Final = 10_000_000_00
BLOCK_MS: Final = 15 * MINUTE_MS
_TOGETHER: Final = 200


@dataclass(frozen=True, slots=True)
class Customer:
    """A simulated customer's bank, ledger account and signing key."""

    bank: str
    account: AccountId
    signer: LocalSigner


def create_backdated_network(folder: Path, days: int) -> None:
    """Create a network of four banks in `folder`, dated `days` days ago, with the AML limits that
    simulated towns assume.
    """
    rules = tuple(
        RuleEntry(rule, 1, ASSET, tier, times * cap_minor)
        for tier, cap_minor in ((PERSON, PERSON_LIMIT_MINOR), (FIRM, FIRM_LIMIT_MINOR))
        for rule, times in ((1, 1), (4, 20))
    )
    plan = NetworkPlan(folder, 4, 4, free_ports(12), "tallystick", rules=rules)
    found(plan, unix_ms() - days * DAY_MS)


def write_history(
    network: LocalNetwork,
    town: Town,
    names: Iterable[bytes],
    moves: Sequence[PaymentAttempt],
    after_block: Callable[["BlockWriter", dict[bytes, Customer]], None] = lambda *_: None,
) -> dict[bytes, Customer]:
    """Open and fund an account for each of `names`, and write `moves` to the ledger at their
    simulated times.

    Call this before any validator first starts. `after_block` runs after each block of payments,
    and may add more blocks. Returns the customers by name.
    """
    first, *others = (network.folder_of(name) for name in network.members)
    config = load_config(first / "node.toml")
    store = open_store(config.data, open_keys(config.storage.sources, config.source.parent))
    try:
        blocks = BlockWriter(network, store)
        customers = _opened(network, blocks, town, sorted(names))
        for _, some in groupby(moves, key=lambda move: move.time_ms // BLOCK_MS):
            together = list(some)
            blocks.press.now_ms = together[-1].time_ms
            blocks.seal([transfer(blocks.press, customers, move) for move in together])
            after_block(blocks, customers)
        blocks.end()
    finally:
        store.close()
    for folder in others:
        copy_ledger(first, folder)
    return customers


def transfer(
    press: TransactionFactory, customers: dict[bytes, Customer], move: PaymentAttempt
) -> bytes:
    """Return a simulated payment as a signed `Transfer`."""
    payer, payee = customers[move.payer], customers[move.payee].account
    return press.transfer(payer.signer, payer.account, payee, ASSET, move.amount_minor, token_bytes(32))  # fmt: skip


def copy_ledger(source: Path, folder: Path) -> None:
    """Copy the ledger and its storage key from the validator in `source` to the one in `folder`."""
    shutil.copytree(source / "data", folder / "data", dirs_exist_ok=True)
    shutil.copy(source / "keys" / "storage.key", folder / "keys" / "storage.key")


def write_guard_file(path: Path, height: Height, link: Link) -> bytes:
    """Write a new double-sign guard file that records a vote for this block, and return the record.
    It is the same for every validator.
    """
    guard = Guard(0, None)
    invariant(
        guard.may_commit(View(0), height, link), "a new double-sign guard refused its first vote"
    )
    record = guard.record()
    file = GuardFile(path)
    try:
        invariant(
            file.read() is None, "cannot replace the ledger of a validator that has already signed"
        )
        file.write(record)
        file.sync()
    finally:
        file.close()
    return record


class BlockWriter:
    """Builds and certifies blocks as the validators would have."""

    def __init__(self, network: LocalNetwork, store: NodeStore) -> None:
        self.press = TransactionFactory.of(network)
        genesis = self.press.genesis
        self.press.now_ms = genesis.created_ms
        self.store = store
        self.ledger = Ledger(genesis, store)
        self._checker = BodyChecker(genesis)
        self._keys = {each.id: network.folder_of(each.name) / "keys" for each in genesis.members}
        self._voters = {id_: FileVoteSigner(id_, keys / "vote.key") for id_, keys in self._keys.items()}  # fmt: skip
        self._last: Certificate | None = None

    def seal(self, raws: Sequence[bytes]) -> list[Outcome]:
        """Execute transactions in one block dated `press.now_ms`, and return their outcomes."""
        ledger = self.ledger
        bodies = [each for each in map(self._checker.check, raws) if isinstance(each, CheckedBody)]
        parent, time_ms = ledger.link, max(ledger.time_ms, self.press.now_ms or 0)
        if len(bodies) < len(raws) or ledger.block_fault(parent, time_ms, bodies) is not None:
            raise ScriptError(f"backdated block {ledger.height + 1} is invalid")
        layer = ledger.execute(parent, time_ms, ledger.members.ids[0], bodies)
        if len(layer.bodies) < len(bodies):
            raise ScriptError(f"backdated block {ledger.height + 1} exceeds its budget")
        position = ledger.members.epoch, View(0), Height(layer.header.height)
        said = vote_message(ledger.chain, ledger.genesis.lane, *position, Phase.COMMIT, layer.link, parent)  # fmt: skip
        votes = tuple(CertVote(id_, voter.sign(said)) for id_, voter in self._voters.items())
        self._last = Certificate(Phase.COMMIT, *position, layer.link, parent, votes)
        ledger.apply(layer.link, self._last)
        if ledger.height % _TOGETHER == 0:
            self.store.write([ledger.rows.drain()])
        return [
            OUTCOME.decode(each)
            for each in present(layer.record, "the executed block has no record").outcomes
        ]

    def upgrade(self, level: int, governor: LocalSigner) -> None:
        """Add a block that upgrades the network to the next protocol level, `level`."""
        press, meaning = self.press, level_digest(LEVELS[level])
        until_ms = max(self.ledger.time_ms, press.now_ms or 0) + MINUTE_MS
        message = ready_message(press.chain, press.lane, level, meaning, until_ms)
        ready = tuple(
            Ready(id_, until_ms, each.sign(message)) for id_, each in self._voters.items()
        )
        envelope = press.chain, press.lane, press.root("central-bank"), PaymentId(token_bytes(32))
        upgrade = RaiseLevel(*envelope, until_ms, ZERO, level, meaning, ready)
        self.seal([press.sign(upgrade, governor)])

    def end(self) -> None:
        """Write the remaining blocks, and the state of the double-sign guards and consensus engines
        after the last block.
        """
        ledger = self.ledger
        records = {write_guard_file(keys / "guard", ledger.height, ledger.link) for keys in self._keys.values()}  # fmt: skip
        engine = RECORD.encode(EngineRecord(View(0), self._last, None))
        self.store.write([ledger.rows.drain(), {schema.GUARD: records.pop(), schema.ENGINE: engine}])  # fmt: skip


def _opened(
    network: LocalNetwork, blocks: BlockWriter, town: Town, names: Sequence[bytes]
) -> dict[bytes, Customer]:
    press, banks = blocks.press, network.members
    roots = {name: keystore_signer(network, name) for name in (*banks, "central-bank")}
    customers = {}
    for at in range(0, len(names), _TOGETHER):
        some = [
            (
                name,
                banks[name[0] % len(banks)],
                LocalSigner(sha256(name + token_bytes(32)).digest()),
            )
            for name in names[at : at + _TOGETHER]
        ]
        opened = blocks.seal(
            [
                press.open_account(bank, roots[bank], signer.key, FIRM if name in town.limits else PERSON, token_bytes(32))
                for name, bank, signer in some
            ]
        )  # fmt: skip
        accounts = [AccountId(each.opened) for each in opened]
        mint = roots["central-bank"]
        blocks.seal([press.issue("central-bank", mint, each, ASSET, FUNDS_MINOR, token_bytes(32)) for each in accounts])  # fmt: skip
        for (name, bank, signer), account in zip(some, accounts, strict=True):
            customers[name] = Customer(bank, account, signer)
    return customers
