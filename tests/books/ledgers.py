"""Builds real ledgers in memory for tests of the books service.

Transactions are signed, executed by the core's ledger, and certified with the validators' keys.

    ledger = FakeLedger()
    alice, bob = ledger.open(ALDER), ledger.open(BIRCH)
    ledger.seal(ledger.make_issue(alice, 100_00))
    ledger.seal(ledger.make_transfer(alice, bob, 25_00))

Two ready-made networks exist: `build_everyday_scenario()`, in which each outcome that banks
encounter occurs once, and `build_random_ledger(seed, …)`. `load_books(database, ledger)` loads a
network into a database.
"""

from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from random import Random
from typing import Any, Final

from tallystick.common.errors import require_present
from tallystick.contracts.protocol_levels import (
    LEVELS,
    NEWEST,
    level_digest,
)
from tallystick.contracts.state import Account
from tallystick.network.proofs.governance_records import RULES_KEY, Limit, decode_limits
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.genesis import (
    AssetEntry,
    Genesis,
    Parameters,
    ParticipantEntry,
    RuleEntry,
    account_id,
)
from tallystick.network.wire.ids import AccountId, Link, NodeId, ParticipantId, PaymentId, View
from tallystick.network.wire.membership import MemberEntry
from tallystick.network.wire.transactions import (
    Change,
    Decide,
    Issue,
    OpenAccount,
    Payment,
    RaiseLevel,
    Ready,
    ReplaceKeys,
    Ruling,
    Transfer,
)
from tallystick.network.wire.vote_signing import Phase, ready_message, vote_message
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.block_record import BlockRecord, BlockRecord2
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.services.books.index.projection.block_writer import BlockWriter
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.database.blocks.block_ranges import store_ranges
from tallystick.services.database.blocks.certified_block import Block
from tallystick.services.database.read_snapshot import Books
from tallystick.services.database.shard import record_or_check_shard
from tallystick.services.personal_data.vault import Vault
from tallystick.services.sql.connections import Database
from tests.books.migrated_schema import initialize_from_template
from tests.decision_fields import payment_fields
from tests.sim.crypto import TransactionSigner, VoteKeys, derive_spend_public_key

START_MS: Final = 1_767_600_000_000
"""Monday, 5 January 2026, 08:00 UTC."""
UPGRADE_BLOCKS: Final = NEWEST - 1
"""The height of a new `FakeLedger`. A test's own blocks follow."""
CENTRAL, ALDER, BIRCH, CEDAR = (ParticipantId(bank) for bank in (1, 2, 2**32 - 3, 4))
"""The banks. The central bank issues every asset, and each root account uses the key with its
bank's number. One bank number is near the maximum, which PostgreSQL's ordinary integers cannot
hold.
"""
CAP_MINOR, ROLLING_MINOR = 5_000_00, 20_000_00
"""The per-payment and 24-hour limits of tier 2 customers. Root accounts can send up to the whole
supply.
"""
SUPPLY_CAP_MINOR: Final = 10**15


@dataclass(frozen=True, slots=True)
class AccountHolder:
    """An account holder, with their account, bank and key."""

    account: AccountId
    bank: ParticipantId
    key: int


@cache
def make_test_genesis() -> Genesis:
    """Return a genesis document with four banks, one validator each, and four assets with two or no
    decimal places. One bank name needs HTML escaping.
    """
    keys = VoteKeys(4, real=True)
    names = ("Central Bank", "Alder Bank", "Birch & Sons <Bank>", "Cedar Bank")
    banks = tuple(zip((CENTRAL, ALDER, BIRCH, CEDAR), names, strict=True))
    return Genesis(
        version=1,
        name="a town for tests",
        lane=0,
        engine="pbft",
        created_ms=START_MS,
        parameters=Parameters(),
        members=tuple(
            MemberEntry(NodeId(node), f"node-{node}", bank, keys.public[node], bytes([node]) * 32)
            for node, (bank, _) in enumerate(banks)
        ),
        participants=tuple(
            ParticipantEntry(
                bank, name, (derive_spend_public_key(bank),), 1, bytes([bank % 251]) * 16
            )
            for bank, name in banks
        ),
        assets=tuple(
            AssetEntry(code, exponent, CENTRAL, SUPPLY_CAP_MINOR)
            for code, exponent in (("CHF", 2), ("EUR", 2), ("JPY", 0), ("USD", 2))
        ),
        rules=tuple(
            RuleEntry(rule, 1, code, tier, limit_minor if tier == 2 else SUPPLY_CAP_MINOR)
            for rule, limit_minor in ((1, CAP_MINOR), (4, ROLLING_MINOR))
            # CHF has no limits, so paying in it gives MISSING_RULE
            for code in ("EUR", "JPY", "USD")
            for tier in (2, 3)
        ),
    )


@dataclass
class FakeLedger:
    """An in-memory network that finalises each block immediately.

    Like a real network, it begins with one block for each protocol upgrade, from which the books
    service learns the level. They take the first milliseconds and leave `now_ms` as it is.
    """

    genesis: Genesis = field(default_factory=make_test_genesis)
    now_ms: int = START_MS
    """The current time. Increase it to let time pass."""
    level: int = NEWEST
    """The protocol level. Start at an older one only to test how history is read."""
    blocks: list[Block] = field(default_factory=list)
    """The blocks at heights 1 to n."""
    records: list[BlockRecord] = field(default_factory=list)
    """The blocks as nodes store them, with quorum certificates."""
    changed: list[dict[bytes, Account]] = field(default_factory=list)
    """The accounts that each block changed, in their state after that block."""
    asked: dict[bytes, Payment] = field(default_factory=dict)
    """The payments created by `make_holdable_payment`, by digest."""

    def __post_init__(self) -> None:
        self.ledger = Ledger(self.genesis, MemoryStore())
        self.purse = TransactionSigner(self.genesis)
        self._keys = VoteKeys(len(self.genesis.members), real=True)
        self._checker = BodyChecker(self.genesis)
        self._id_counter = 0
        for next_level in range(2, self.level + 1):
            self._order_upgrade(next_level, self.now_ms + next_level - 1)

    # -- blocks ------------------------------------------------------------------------------------

    def seal(self, *transactions: bytes) -> list[Outcome]:
        """Order these transactions in one block, half a second after the previous one. Certify the
        block and return the outcomes.
        """
        self.now_ms += 500
        return self._seal_at(self.now_ms, transactions)

    def _seal_at(self, time_ms: int, transactions: tuple[bytes, ...]) -> list[Outcome]:
        bodies = [self._check_transaction(raw) for raw in transactions]
        ledger = self.ledger
        parent, members = ledger.link, ledger.members
        error = ledger.block_fault(parent, time_ms, bodies)
        if error is not None:
            raise AssertionError(f"no member would vote for this block: {error}")
        layer = ledger.execute(parent, time_ms, members.ids[0], bodies)
        assert len(layer.bodies) == len(bodies), "the block exceeds its metered budget"
        ledger.apply(layer.link, self._make_certificate(layer.link, parent, layer.header.height))
        ledger.store.write([ledger.rows.drain()])  # type: ignore[attr-defined]
        record = require_present(layer.record, "a final block without its record")
        self.records.append(record)
        self.blocks.append(
            Block(
                layer.header,
                layer.result,
                layer.link,
                record.bodies,
                record.outcomes,
                record.findings if isinstance(record, BlockRecord2) else (),
            )
        )
        self.changed.append(dict(layer.changes.accounts))
        return [OUTCOME.decode(leaf) for leaf in record.outcomes]

    def upgrade_to(self, level: int = NEWEST) -> None:
        """Order each remaining protocol upgrade up to `level`, in one block each."""
        assert self.level <= level, f"start with FakeLedger(level={level}) or lower"
        for next_level in range(self.level + 1, level + 1):
            self.now_ms += 500
            self._order_upgrade(next_level, self.now_ms)
        self.level = level

    def _order_upgrade(self, level: int, time_ms: int) -> None:
        """Order a protocol upgrade for which all validators are ready."""
        chain, level_hash = self.ledger.chain, level_digest(LEVELS[level])
        until_ms = time_ms + 60_000
        message = ready_message(chain, 0, level, level_hash, until_ms)
        readiness = tuple(
            Ready(node, until_ms, self._keys.sign(node, message))
            for node in self.ledger.members.ids
        )
        payment_id = sha256(b"level %d" % level).digest()
        unsigned = RaiseLevel(
            **self._build_common_fields(self.get_root_holder(CENTRAL), payment_id),
            level=level,
            meaning=level_hash,
            ready=readiness,
        )
        (outcome,) = self._seal_at(time_ms, (self.purse.sign(unsigned, CENTRAL),))
        assert outcome.status == 1

    def changes(self, **fields: tuple[Any, ...]) -> bytes:
        """Return a `Change` transaction signed by the central bank, which is the governor."""
        defaults: dict[str, tuple[Any, ...]] = {
            "limits": (),
            "tiers": (),
            "assets": (),
            "roles": (),
        }
        return self.purse.sign(
            Change(
                **self._next_common_fields(self.get_root_holder(CENTRAL)), **(defaults | fields)
            ),
            CENTRAL,
        )

    def limits(self) -> tuple[Limit, ...]:
        """The AML limits in the ledger's state."""
        return decode_limits(self.ledger.state.record(RULES_KEY))

    def _check_transaction(self, raw: bytes) -> CheckedBody:
        result = self._checker.check(raw)
        if not isinstance(result, CheckedBody):
            raise AssertionError(f"no node would take this transaction: {result}")
        return result

    def _make_certificate(self, link: Link, parent: Link, height: int) -> Certificate:
        members, chain = self.ledger.members, self.ledger.chain
        position = members.epoch, View(0), height
        message = vote_message(chain, 0, *position, Phase.COMMIT, link, parent)
        votes = [
            CertVote(node, self._keys.sign(node, message)) for node in members.ids[: members.quorum]
        ]
        return Certificate(Phase.COMMIT, *position, link, parent, tuple(votes))

    # -- account holders ---------------------------------------------------------------------------

    def get_root_holder(self, bank: ParticipantId) -> AccountHolder:
        """Return a bank's root account."""
        return AccountHolder(account_id(self.ledger.chain, bank, 0), bank, bank)

    def open(self, bank: ParticipantId, tier: int = 2) -> AccountHolder:
        """Open a customer account in a new block, and return its holder."""
        key = 100 + self._id_counter
        (outcome,) = self.seal(self.make_open_account(bank, key, tier))
        return AccountHolder(AccountId(outcome.opened), bank, key)

    def balance(self, holder: AccountHolder, asset: str = "USD") -> int:
        """Return the holder's current balance on the ledger."""
        account = self.ledger.account(holder.account)
        return 0 if account is None else account.balance(asset)

    # -- transactions, signed and encoded ----------------------------------------------------------

    def make_open_account(self, bank: ParticipantId, key: int, tier: int = 2) -> bytes:
        common = self._next_common_fields(self.get_root_holder(bank))
        seed = sha256(b"seed %d" % self._id_counter).digest()[:16]
        unsigned = OpenAccount(
            **common, keys=(derive_spend_public_key(key),), threshold=1, tier=tier, seed=seed
        )
        return self.purse.sign(unsigned, bank)

    def make_issue(
        self,
        creditor: AccountHolder,
        amount_minor: int,
        asset: str = "USD",
        issuer: AccountHolder | None = None,
    ) -> bytes:
        issuer = issuer or self.get_root_holder(CENTRAL)
        common = self._next_common_fields(issuer)
        unsigned = Issue(
            **common, creditor=creditor.account, asset=asset, amount_minor=amount_minor
        )
        return self.purse.sign(unsigned, issuer.key)

    def make_transfer(
        self,
        payer: AccountHolder,
        payee: AccountHolder | bytes,
        amount_minor: int,
        asset: str = "USD",
        payment_id: bytes | None = None,
        settle_by_ms: int = 0,
        payload_root: bytes = bytes(32),
    ) -> bytes:
        unsigned = Transfer(
            **(self._next_common_fields(payer, payment_id) | {"payload_root": payload_root}),
            creditor=payee.account if isinstance(payee, AccountHolder) else AccountId(payee),
            asset=asset,
            amount_minor=amount_minor,
            settle_by_ms=settle_by_ms,
        )
        return self.purse.sign(unsigned, payer.key)

    def make_holdable_payment(
        self,
        payer: AccountHolder,
        payee: AccountHolder,
        amount_minor: int,
        asset: str = "USD",
        valid_for_ms: int = 0,
    ) -> bytes:
        """Return a payment that is held for review if a rule requires it. It is valid for
        `valid_for_ms`, or an hour by default.
        """
        common = self._next_common_fields(payer)
        if valid_for_ms:
            common["valid_until_ms"] = self.now_ms + valid_for_ms
        unsigned = Payment(
            **common,
            creditor=payee.account,
            asset=asset,
            amount_minor=amount_minor,
            priority=0,
            request=bytes(32),
        )
        self.asked[self.purse.digest(unsigned)] = unsigned
        return self.purse.sign(unsigned, payer.key)

    def make_decision(self, officer: AccountHolder, payment: bytes, ruling: Ruling) -> bytes:
        """Return a reviewer's decision on the held payment whose digest is `payment`."""
        unsigned = Decide(
            **self._next_common_fields(officer),
            payment=payment,
            **payment_fields(self.asked[payment]),
            verdict=int(ruling),
        )
        return self.purse.sign(unsigned, officer.key)

    def make_key_replacement(self, holder: AccountHolder, key: int) -> bytes:
        unsigned = ReplaceKeys(
            **self._next_common_fields(holder),
            holder=holder.account,
            keys=(derive_spend_public_key(key),),
            threshold=1,
        )
        return self.purse.sign(unsigned, holder.key)

    def _next_common_fields(
        self, payer: AccountHolder, payment_id: bytes | None = None
    ) -> dict[str, object]:
        self._id_counter += 1
        return self._build_common_fields(
            payer, payment_id or sha256(b"id %d" % self._id_counter).digest()
        )

    def _build_common_fields(self, payer: AccountHolder, payment_id: bytes) -> dict[str, object]:
        return {
            "chain": self.ledger.chain,
            "lane": 0,
            "account": payer.account,
            "id": PaymentId(payment_id),
            "valid_until_ms": self.now_ms + 3_600_000,
            "payload_root": bytes(32),
        }


@dataclass(frozen=True, slots=True)
class EverydayScenario:
    """The result of `build_everyday_scenario()`: the network, its customers, and the position of
    each kind of outcome.
    """

    fake_ledger: FakeLedger
    alice: AccountHolder
    """A customer of Alder Bank who makes every kind of mistake."""
    bob: AccountHolder
    """A customer of Birch & Sons."""
    carol: AccountHolder
    """A customer of Cedar Bank who has no payments."""
    places: dict[str, tuple[int, int]]
    """Maps SETTLED or a reason code to the (height, index) of the last payment with that
    outcome.
    """


def build_everyday_scenario(level: int = NEWEST) -> EverydayScenario:
    """Return a network with settled payments, and one rejected payment for each reason that
    customers and banks encounter.
    """
    network = FakeLedger(level=level)
    alice, bob, carol = (network.open(bank) for bank in (ALDER, BIRCH, CEDAR))
    unknown_account, central = b"\x99" * 20, network.get_root_holder(CENTRAL)
    network.seal(
        *(network.make_issue(alice, 30_000_00, code) for code in ("CHF", "EUR", "USD")),
        network.make_issue(bob, 1_000_000, "JPY"),
    )
    network.seal(
        network.make_transfer(alice, bob, 25_00),
        network.make_transfer(bob, alice, 10_00),
        network.make_transfer(alice, bob, 1),
    )
    reused_id = sha256(b"an id that is used twice").digest()
    network.now_ms += 86_400_000
    network.seal(network.make_transfer(alice, bob, 5_00, "EUR", reused_id))
    thief = AccountHolder(alice.account, alice.bank, bob.key)
    rejected_payments = {
        "INSUFFICIENT_FUNDS": network.make_transfer(bob, alice, 4_000_00),
        "CAP_PER_PAYMENT": network.make_transfer(alice, bob, CAP_MINOR + 1),
        "UNKNOWN_CREDITOR": network.make_transfer(alice, unknown_account, 7_00),
        "UNKNOWN_ASSET": network.make_transfer(alice, bob, 7_00, "XYZ"),
        "SAME_ACCOUNT": network.make_transfer(alice, alice, 7_00),
        "MISSING_RULE": network.make_transfer(alice, bob, 7_00, "CHF"),
        "SETTLE_BY_PASSED": network.make_transfer(alice, bob, 7_00, settle_by_ms=START_MS),
        "WRONG_KEYS": network.make_transfer(thief, bob, 7_00),
        "ID_TAKEN": network.make_transfer(alice, bob, 9_00, "EUR", reused_id),
        "UNKNOWN_ACCOUNT": network.make_transfer(
            AccountHolder(AccountId(unknown_account), ALDER, alice.key), bob, 7_00
        ),
        "NOT_ISSUER": network.make_issue(alice, 7_00, issuer=alice),
        "SUPPLY_CAP": network.make_issue(alice, SUPPLY_CAP_MINOR, issuer=central),
    }
    outcomes = network.seal(*rejected_payments.values())
    positions = {
        code: (outcome.height, outcome.index)
        for code, outcome in zip(rejected_payments, outcomes, strict=True)
    }
    for _ in range(ROLLING_MINOR // CAP_MINOR + 1):
        positions["ROLLING_TOTAL"] = _get_last_position(
            network.seal(network.make_transfer(alice, bob, CAP_MINOR))
        )
    network.seal()
    positions["SETTLED"] = _get_last_position(
        network.seal(network.make_transfer(bob, alice, 100_00))
    )
    return EverydayScenario(network, alice, bob, carol, positions)


def _get_last_position(outcomes: list[Outcome]) -> tuple[int, int]:
    return outcomes[-1].height, outcomes[-1].index


def build_random_ledger(
    seed: int,
    blocks: int = 20,
    payments: int = 20,
    customer_count: int = 12,
    pause_ms: int = 0,
    level: int = NEWEST,
) -> FakeLedger:
    """Return a network with `blocks` blocks, each with up to `payments` random payments among
    `customer_count` customers.

    About one payment in ten is rejected, for various reasons. The first customer is a party to half
    of the payments. `pause_ms` is the average extra time between blocks, in addition to the usual
    half second.
    """
    rng, network = Random(seed), FakeLedger(level=level)
    holders = [network.open(rng.choice((ALDER, BIRCH, CEDAR))) for _ in range(customer_count)]
    codes = ("EUR", "JPY", "USD")
    network.seal(
        *(network.make_issue(holder, 50_000_00, code) for holder in holders for code in codes)
    )
    for _ in range(blocks):
        network.now_ms += rng.randint(0, 2 * pause_ms)
        network.seal(
            *(_make_random_payment(rng, network, holders) for _ in range(rng.randint(0, payments)))
        )
    return network


def _make_random_payment(rng: Random, network: FakeLedger, holders: list[AccountHolder]) -> bytes:
    """Return a random customer payment."""
    payer, payee = rng.sample(holders, 2)
    if rng.random() < 0.4:
        payer, payee = rng.sample((holders[0], payee if payee != holders[0] else payer), 2)
    asset = rng.choice(("EUR", "JPY", "USD", "USD"))
    match rng.randrange(60):
        case 0:
            return network.make_transfer(payer, rng.randbytes(20), 1_00, asset)
        case 1:
            return network.make_transfer(payer, payee, 1_00, rng.choice(("XYZ", "CHF")))
        case 2:
            return network.make_transfer(
                AccountHolder(payer.account, payer.bank, 7), payee, 1_00, asset
            )
        case 3:
            return network.make_transfer(payer, payer, 1_00, asset)
        case 4:
            return network.make_issue(payee, rng.randint(1, 1_000_00), asset)
        case 5:
            return network.make_transfer(payer, payee, 1_00, asset, settle_by_ms=START_MS)
        case 6 | 7:
            return network.make_transfer(payer, payee, CAP_MINOR + 1, asset)
        case _:
            return network.make_transfer(payer, payee, rng.randint(1, 300_00), asset)


async def load_books(
    database: Database, network: FakeLedger, vault: Vault | None = None, banks: tuple[int, ...] = ()
) -> Books:
    """Load a test network's ledger into an empty books database, with the records that receipts and
    rebuilds need. With `banks`, the database is a shard.
    """
    from tests.books.block_ranges import (
        iter_encoded_ranges,  # avoids a circular import of `FakeLedger`
    )

    await initialize_from_template(database, network.genesis)
    verifier = BlockRangeVerifier(network.genesis, 0, network.blocks[0].header.parent_link)
    await database.write(record_or_check_shard, network.genesis, [*map(str, banks)])
    indexed_blocks = await database.write(BlockWriter().write, network.blocks)
    await database.write(
        store_ranges,
        [verifier.verify_next_range(data) for data in iter_encoded_ranges(network)],
        indexed_blocks,
    )
    return Books(database, network.genesis, vault=vault)
