"""Creates a network with a month of backdated payments from a simulated town, without waiting a
month.

The ledger is real: each payment is signed, validated and executed, and each block is certified with
the validators' keys. Only the block times are simulated. The nodes start on it as they would after
a shutdown, and the books service indexes it from the first block.
"""

import shutil
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from pathlib import Path
from random import Random
from secrets import token_bytes
from typing import Final

from localnet.aged_ledger import add_block_hashes
from localnet.bulk_client import TransactionFactory, load_root_signer
from localnet.errors import ScriptError
from localnet.network import LocalNetwork, find_free_ports
from tallystick.common.clock import unix_ms
from tallystick.common.errors import invariant, require_present
from tallystick.common.time_units import DAY_MS, MINUTE_MS
from tallystick.consensus.accountability.double_sign_guard import DoubleSignGuard
from tallystick.consensus.pbft.state import RECORD, EngineRecord
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.deploy.local_network.network_init import NetworkPlan, create_network
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.blocks import Header
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import Genesis, RuleEntry
from tallystick.network.wire.ids import AccountId, Epoch, Height, Link, PaymentId, View
from tallystick.network.wire.transactions import RaiseLevel, Ready
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.config import load_config
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger import schema
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.core.ports import Pairs
from tallystick.node.node_keys import FIRST_STORAGE_KEY, KeyFiles
from tallystick.node.storage.guard_file import GuardFile
from tallystick.node.storage.key_sources import open_keys
from tallystick.node.storage.store_factory import NodeStore, open_store
from tallystick.services.fraud.synthetic.normal_activity import generate_legitimate_day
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
    at_first_bank: Container[bytes] = (),
) -> dict[bytes, Customer]:
    """Open and fund an account for each of `customer_ids`, and write `payments` to the ledger at
    their simulated times.

    Call this before any validator first starts. `after_block` runs after each block of payments,
    and may add more blocks. The customers are spread over the banks, apart from those in
    `at_first_bank`. Returns the customers by name.
    """
    with open_shared_ledger(network) as store:
        writer = BlockWriter(network, store)
        banks = network.members
        bank_by_customer = {
            name: banks[0 if name in at_first_bank else name[0] % len(banks)]
            for name in sorted(customer_ids)
        }
        customers = _open_customer_accounts(writer, town, bank_by_customer)
        for _, group in groupby(payments, key=lambda payment: payment.time_ms // BLOCK_MS):
            block_payments = list(group)
            writer.factory.now_ms = block_payments[-1].time_ms
            writer.seal(
                [sign_transfer(writer.factory, customers, payment) for payment in block_payments]
            )
            after_block(writer, customers)
        writer.finish()
    return customers


@contextmanager
def open_shared_ledger(network: LocalNetwork) -> Iterator[NodeStore]:
    """Yield the first validator's store, and copy its ledger to the others afterwards."""
    first, *others = map(network.node_folder, network.members)
    config = load_config(first / "node.toml")
    with closing(open_store(config.data, open_keys(config.storage.sources, first))) as store:
        yield store
    for folder in others:
        copy_ledger(first, folder)


def generate_payments(
    rng: Random, town: Population, days: int, start_ms: int
) -> list[PaymentAttempt]:
    """Return a town's legitimate payments in the `days` from `start_ms`, in time order."""
    payments = (
        payment
        for day in range(days)
        for payment in generate_legitimate_day(rng, town, day, start_ms + day * DAY_MS)
        if payment.time_ms < start_ms + days * DAY_MS and payment.payer != payment.payee
    )
    return sorted(payments, key=lambda payment: payment.time_ms)


def sign_transfer(
    factory: TransactionFactory,
    customers: dict[bytes, Customer],
    payment: PaymentAttempt,
    may_hold: bool = False,
) -> bytes:
    """Return a simulated payment as a signed transaction."""
    payer, payee = customers[payment.payer], customers[payment.payee].account
    return factory.transfer(
        payer.signer, payer.account, payee, ASSET, payment.amount_minor, token_bytes(32), may_hold
    )


def copy_ledger(source: Path, folder: Path) -> None:
    """Copy the ledger and its storage key from the validator in `source` to the one in `folder`."""
    shutil.copytree(source / "data", folder / "data", dirs_exist_ok=True)
    (storage_key,) = open_keys([FIRST_STORAGE_KEY], source / "keys")
    key_files = [folder / "keys" / name for name in ("vote.key", "checkpoint.key")]
    KeyFiles().rewrite(filter(Path.exists, key_files), storage_key)
    shutil.copy(source / "keys" / "storage.key", folder / "keys" / "storage.key")


class Validators:
    """Signs for all validators of a network that has not been started."""

    def __init__(self, network: LocalNetwork, genesis: Genesis) -> None:
        self._keys = {
            member.id: network.node_folder(member.name) / "keys" for member in genesis.members
        }
        self.signers = {
            id_: KeyFiles().open_vote_key(id_, keys / "vote.key")
            for id_, keys in self._keys.items()
        }

    def certify(self, header: Header, link: Link, vote_count: int | None = None) -> Certificate:
        """Return the quorum certificate that makes a block final, by default with all votes."""
        position, parent = (
            (Epoch(header.epoch), View(0), Height(header.height)),
            Link(header.parent_link),
        )
        message = vote_message(header.chain, header.lane, *position, Phase.COMMIT, link, parent)
        signers = list(self.signers.items())[:vote_count]
        votes = tuple(CertVote(id_, signer.sign(message)) for id_, signer in signers)
        return Certificate(Phase.COMMIT, *position, link, parent, votes)

    def record_last_vote(self, certificate: Certificate) -> Pairs:
        """Write every double-sign guard file with a vote for the certified block. Return the
        ledger's rows for the guard and the consensus engine, which are the same for all.
        """
        guard = DoubleSignGuard(0, None)
        is_allowed = guard.may_commit(View(0), certificate.height, certificate.link)
        invariant(is_allowed, "a new double-sign guard refused its first vote")
        record = guard.encode_next_record()
        for keys in self._keys.values():
            with closing(GuardFile(keys / "guard")) as file:
                invariant(file.read() is None, "the validator has already signed another ledger")
                file.write(record)
                file.sync()
        engine_record = RECORD.encode(EngineRecord(View(0), certificate, None))
        return {schema.GUARD: record, schema.ENGINE: engine_record}


class BlockWriter:
    """Builds and certifies blocks as the validators would have."""

    def __init__(self, network: LocalNetwork, store: NodeStore) -> None:
        self.factory = TransactionFactory.of(network)
        genesis = self.factory.genesis
        self.factory.now_ms = genesis.created_ms
        self.store = store
        self.ledger = Ledger(genesis, store)
        self.root_signers = {name: load_root_signer(network, name) for name in network.bank_ids}
        self._checker = BodyChecker(genesis)
        self._validators = Validators(network, genesis)
        self._last_certificate: Certificate | None = None

    def seal(self, raw_bodies: Sequence[bytes], vote_count: int | None = None) -> list[Outcome]:
        """Execute transactions in one block dated `factory.now_ms`, and return their outcomes."""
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
        self._last_certificate = self._validators.certify(layer.header, layer.link, vote_count)
        ledger.apply(layer.link, self._last_certificate)
        if ledger.height % _BATCH_SIZE == 0:
            self.store.write([ledger.rows.drain()])
        record = require_present(layer.record, "the executed block has no record")
        return list(map(OUTCOME.decode, record.outcomes))

    def add_empty_blocks(self, count: int, step_ms: int = 1_000) -> None:
        """Add blocks as an idle network does, each with the votes of a bare quorum."""
        for _ in range(count):
            self.factory.now_ms = self.ledger.time_ms + step_ms
            self.seal([], self.ledger.members.quorum)

    def add_block_hashes(self, count: int) -> None:
        """Add the hashes of `count` blocks after an empty one. Only `finish` may follow."""
        certify = self._validators.certify
        self._last_certificate = add_block_hashes(self.ledger, self.store, count, certify)

    def upgrade_protocol(self, level: int) -> None:
        """Add a block that upgrades the network to the next protocol level, `level`."""
        factory = self.factory
        digest = level_digest(LEVELS[level])
        until_ms = max(self.ledger.time_ms, factory.now_ms or 0) + MINUTE_MS
        message = ready_message(factory.chain, factory.lane, level, digest, until_ms)
        statements = tuple(
            Ready(id_, until_ms, signer.sign(message))
            for id_, signer in self._validators.signers.items()
        )
        sender = factory.chain, factory.lane, factory.root("central-bank")
        id_ = PaymentId(token_bytes(32))
        upgrade = RaiseLevel(*sender, id_, until_ms, ZERO, level, digest, statements)
        self.seal([factory.sign(upgrade, self.root_signers["central-bank"])])

    def upgrade_to_latest(self) -> None:
        """Upgrade a network at level 1 to the latest protocol level."""
        for level in range(2, max(LEVELS) + 1):
            self.upgrade_protocol(level)

    def finish(self) -> None:
        """Write the remaining blocks, and the state of the double-sign guards and consensus engines
        after the last block.
        """
        certificate = require_present(self._last_certificate, "the history has no block")
        self.store.write([self.ledger.rows.drain(), self._validators.record_last_vote(certificate)])


def _open_customer_accounts(
    writer: BlockWriter, town: Population, bank_by_customer: dict[bytes, str]
) -> dict[bytes, Customer]:
    factory, names = writer.factory, list(bank_by_customer)
    issue = partial(factory.issue, "central-bank", writer.root_signers["central-bank"])
    customers = {}
    for start in range(0, len(names), _BATCH_SIZE):
        signers = {name: LocalSigner.generate() for name in names[start : start + _BATCH_SIZE]}
        openings = []
        for name, signer in signers.items():
            bank, tier = bank_by_customer[name], FIRM_TIER if name in town.limits else PERSON_TIER
            root = writer.root_signers[bank]
            openings.append(factory.open_account(bank, root, signer.key, tier, token_bytes(32)))
        accounts = [AccountId(outcome.opened) for outcome in writer.seal(openings)]
        writer.seal([issue(account, ASSET, FUNDS_MINOR, token_bytes(32)) for account in accounts])
        for (name, signer), account in zip(signers.items(), accounts, strict=True):
            customers[name] = Customer(bank_by_customer[name], account, signer)
    return customers
