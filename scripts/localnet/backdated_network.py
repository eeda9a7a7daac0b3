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

from localnet.bulk_client import TransactionFactory, load_root_signer
from localnet.network import LocalNetwork, ScriptError, find_free_ports
from tallystick.cli.bootstrap.network_init import NetworkPlan, create_network
from tallystick.common.clock import unix_ms
from tallystick.common.time_units import DAY_MS, MINUTE_MS
from tallystick.consensus.accountability.double_sign_guard import DoubleSignGuard
from tallystick.consensus.pbft.state import RECORD, EngineRecord
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.errors import invariant, require_present
from tallystick.network.wire.genesis import RuleEntry
from tallystick.network.wire.ids import AccountId, Height, Link, PaymentId, View
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.config import load_config
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.node_keys import FIRST_STORAGE_KEY, KeyFiles
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import NodeStore, open_store
from tallystick.services.fraud.synthetic.population import (
    FIRM_LIMIT_MINOR,
    PERSON_LIMIT_MINOR,
    PaymentAttempt,
    Population,
)
from tallystick.wallet.keys.signers import LocalSigner

ASSET: Final = "USD"
PERSON_TIER, FIRM_TIER = 1, 3
"""The tiers of individuals and of businesses."""
FUNDS_MINOR: Final = 10_000_000_00
BLOCK_MS: Final = 15 * MINUTE_MS
_BATCH_SIZE: Final = 200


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
        RuleEntry(rule, 1, ASSET, tier, multiplier * cap_minor)
        for tier, cap_minor in ((PERSON_TIER, PERSON_LIMIT_MINOR), (FIRM_TIER, FIRM_LIMIT_MINOR))
        for rule, multiplier in ((1, 1), (4, 20))
    )
    plan = NetworkPlan(folder, 4, 4, find_free_ports(12), "tallystick", rules=rules)
    create_network(plan, unix_ms() - days * DAY_MS)


def write_history(
    network: LocalNetwork,
    town: Population,
    customer_ids: Iterable[bytes],
    payments: Sequence[PaymentAttempt],
    after_block: Callable[["BlockWriter", dict[bytes, Customer]], None] = lambda *_: None,
) -> dict[bytes, Customer]:
    """Open and fund an account for each of `customer_ids`, and write `payments` to the ledger at
    their simulated times.

    Call this before any validator first starts. `after_block` runs after each block of payments,
    and may add more blocks. Returns the customers by name.
    """
    first_folder, *other_folders = (network.node_folder(member) for member in network.members)
    config = load_config(first_folder / "node.toml")
    store = open_store(config.data, open_keys(config.storage.sources, config.source.parent))
    try:
        writer = BlockWriter(network, store)
        customers = _open_customer_accounts(network, writer, town, sorted(customer_ids))
        for _, group in groupby(payments, key=lambda payment: payment.time_ms // BLOCK_MS):
            block_payments = list(group)
            writer.factory.now_ms = block_payments[-1].time_ms
            writer.seal(
                [sign_transfer(writer.factory, customers, payment) for payment in block_payments]
            )
            after_block(writer, customers)
        writer.finish()
    finally:
        store.close()
    for folder in other_folders:
        copy_ledger(first_folder, folder)
    return customers


def sign_transfer(
    factory: TransactionFactory, customers: dict[bytes, Customer], payment: PaymentAttempt
) -> bytes:
    """Return a simulated payment as a signed `Transfer`."""
    payer, payee = customers[payment.payer], customers[payment.payee].account
    return factory.transfer(
        payer.signer, payer.account, payee, ASSET, payment.amount_minor, token_bytes(32)
    )


def copy_ledger(source: Path, folder: Path) -> None:
    """Copy the ledger and its storage key from the validator in `source` to the one in `folder`."""
    shutil.copytree(source / "data", folder / "data", dirs_exist_ok=True)
    (storage_key,) = open_keys([FIRST_STORAGE_KEY], source / "keys")
    key_files = [folder / "keys" / name for name in ("vote.key", "checkpoint.key")]
    KeyFiles().rewrite(filter(Path.exists, key_files), storage_key)
    shutil.copy(source / "keys" / "storage.key", folder / "keys" / "storage.key")


def write_guard_file(path: Path, height: Height, link: Link) -> bytes:
    """Write a new double-sign guard file that records a vote for this block, and return the record.
    It is the same for every validator.
    """
    guard = DoubleSignGuard(0, None)
    invariant(
        guard.may_commit(View(0), height, link), "a new double-sign guard refused its first vote"
    )
    record = guard.encode_next_record()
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
        self.factory = TransactionFactory.of(network)
        genesis = self.factory.genesis
        self.factory.now_ms = genesis.created_ms
        self.store = store
        self.ledger = Ledger(genesis, store)
        self._checker = BodyChecker(genesis)
        self._keys = {
            member.id: network.node_folder(member.name) / "keys" for member in genesis.members
        }
        self._vote_signers = {
            id_: KeyFiles().open_vote_key(id_, key_folder / "vote.key")
            for id_, key_folder in self._keys.items()
        }
        self._last_certificate: Certificate | None = None

    def seal(self, raw_bodies: Sequence[bytes]) -> list[Outcome]:
        """Execute transactions in one block dated `press.now_ms`, and return their outcomes."""
        ledger = self.ledger
        bodies = [
            body for body in map(self._checker.check, raw_bodies) if isinstance(body, CheckedBody)
        ]
        parent = ledger.link
        time_ms = max(ledger.time_ms, self.factory.now_ms or 0)
        if len(bodies) < len(raw_bodies) or ledger.block_fault(parent, time_ms, bodies) is not None:
            raise ScriptError(f"backdated block {ledger.height + 1} is invalid")
        layer = ledger.execute(parent, time_ms, ledger.members.ids[0], bodies)
        if len(layer.bodies) < len(bodies):
            raise ScriptError(f"backdated block {ledger.height + 1} exceeds its budget")
        position = ledger.members.epoch, View(0), Height(layer.header.height)
        message = vote_message(
            ledger.chain, ledger.genesis.lane, *position, Phase.COMMIT, layer.link, parent
        )
        votes = tuple(
            CertVote(id_, voter.sign(message)) for id_, voter in self._vote_signers.items()
        )
        self._last_certificate = Certificate(Phase.COMMIT, *position, layer.link, parent, votes)
        ledger.apply(layer.link, self._last_certificate)
        if ledger.height % _BATCH_SIZE == 0:
            self.store.write([ledger.rows.drain()])
        return [
            OUTCOME.decode(outcome)
            for outcome in require_present(
                layer.record, "the executed block has no record"
            ).outcomes
        ]

    def upgrade_protocol(self, level: int, governor: LocalSigner) -> None:
        """Add a block that upgrades the network to the next protocol level, `level`."""
        factory = self.factory
        digest = level_digest(LEVELS[level])
        until_ms = max(self.ledger.time_ms, factory.now_ms or 0) + MINUTE_MS
        message = ready_message(factory.chain, factory.lane, level, digest, until_ms)
        statements = tuple(
            Ready(id_, until_ms, signer.sign(message)) for id_, signer in self._vote_signers.items()
        )
        envelope = (
            factory.chain,
            factory.lane,
            factory.root("central-bank"),
            PaymentId(token_bytes(32)),
        )
        upgrade = RaiseLevel(*envelope, until_ms, ZERO, level, digest, statements)
        self.seal([factory.sign(upgrade, governor)])

    def finish(self) -> None:
        """Write the remaining blocks, and the state of the double-sign guards and consensus engines
        after the last block.
        """
        ledger = self.ledger
        records = {
            write_guard_file(key_folder / "guard", ledger.height, ledger.link)
            for key_folder in self._keys.values()
        }
        engine_record = RECORD.encode(EngineRecord(View(0), self._last_certificate, None))
        self.store.write(
            [ledger.rows.drain(), {schema.GUARD: records.pop(), schema.ENGINE: engine_record}]
        )


def _open_customer_accounts(
    network: LocalNetwork, writer: BlockWriter, town: Population, customer_ids: Sequence[bytes]
) -> dict[bytes, Customer]:
    factory, banks = writer.factory, network.members
    root_signers = {
        participant: load_root_signer(network, participant)
        for participant in (*banks, "central-bank")
    }
    customers = {}
    for start in range(0, len(customer_ids), _BATCH_SIZE):
        batch = [
            (
                customer_id,
                banks[customer_id[0] % len(banks)],
                LocalSigner(sha256(customer_id + token_bytes(32)).digest()),
            )
            for customer_id in customer_ids[start : start + _BATCH_SIZE]
        ]
        outcomes = writer.seal(
            [
                factory.open_account(
                    bank,
                    root_signers[bank],
                    signer.key,
                    FIRM_TIER if customer_id in town.limits else PERSON_TIER,
                    token_bytes(32),
                )
                for customer_id, bank, signer in batch
            ]
        )
        accounts = [AccountId(outcome.opened) for outcome in outcomes]
        issuer = root_signers["central-bank"]
        writer.seal(
            [
                factory.issue(
                    "central-bank", issuer, account_id, ASSET, FUNDS_MINOR, token_bytes(32)
                )
                for account_id in accounts
            ]
        )
        for (customer_id, bank, signer), account in zip(batch, accounts, strict=True):
            customers[customer_id] = Customer(bank, account, signer)
    return customers
