"""Builds real ledgers in memory for tests of the books service.

Transactions are signed, executed by the core's ledger, and certified with the validators' keys.

    town = Town()
    alice, bob = town.open(ALDER), town.open(BIRCH)
    town.seal(town.issues(alice, 100_00))
    town.seal(town.pays(alice, bob, 25_00), town.pays(alice, bob, 900_00))  # second: rejected

Two ready-made networks exist: `everyday()`, in which each outcome that banks encounter occurs once,
and `random_town(seed, …)`. `filled_books(database, town)` loads a network into a database.
"""

from dataclasses import dataclass, field
from functools import cache
from hashlib import sha256
from random import Random
from typing import Any, Final

from tallystick.contracts import Account
from tallystick.contracts.protocol_levels import LEVELS, level_digest
from tallystick.network.proofs.governance_records import RULES_KEY, Limit, limits_in
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Outcome
from tallystick.network.wire.errors import present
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
from tallystick.services.books.block_store.block_ranges import store_ranges
from tallystick.services.books.certified_block import Block
from tallystick.services.books.database import Database
from tallystick.services.books.projection.block_writer import BlockWriter
from tallystick.services.books.projection.table_generations import initialize_books
from tallystick.services.books.read_snapshot import Books
from tallystick.services.books.shard import adopt_shard
from tallystick.services.books.store.migration_runner import migrate
from tallystick.services.books.sync.block_verifier import BlockRangeVerifier
from tallystick.services.personal_data.vault import Vault
from tests.deciding import money_of
from tests.sim.crypto import Purse, VoteKeys, spend_public

START_MS: Final = 1_767_600_000_000
"""Monday, 5 January 2026, 08:00 UTC."""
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
class Holder:
    """An account holder, with their account, bank and key."""

    account: AccountId
    bank: ParticipantId
    key: int


@cache
def town_genesis() -> Genesis:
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
            ParticipantEntry(bank, name, (spend_public(bank),), 1, bytes([bank % 251]) * 16)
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
class Town:
    """An in-memory network that finalises each block immediately."""

    genesis: Genesis = field(default_factory=town_genesis)
    now_ms: int = START_MS
    """The current time. Increase it to let time pass."""
    blocks: list[Block] = field(default_factory=list)
    """The blocks at heights 1 to n."""
    records: list[BlockRecord] = field(default_factory=list)
    """The blocks as nodes store them, with quorum certificates."""
    changed: list[dict[bytes, Account]] = field(default_factory=list)
    """The accounts that each block changed, in their state after that block."""
    asked: dict[bytes, Payment] = field(default_factory=dict)
    """The payments created by `may_wait`, by digest."""

    def __post_init__(self) -> None:
        self.ledger = Ledger(self.genesis, MemoryStore())
        self.purse = Purse(self.genesis)
        self._keys = VoteKeys(len(self.genesis.members), real=True)
        self._checker = BodyChecker(self.genesis)
        self._count = 0

    # -- blocks ------------------------------------------------------------------------------------

    def seal(self, *raws: bytes) -> list[Outcome]:
        """Order these transactions in one block, half a second after the previous one. Certify the
        block and return the outcomes.
        """
        self.now_ms += 500
        bodies = [self._checked(raw) for raw in raws]
        ledger = self.ledger
        parent, members = ledger.link, ledger.members
        fault = ledger.block_fault(parent, self.now_ms, bodies)
        if fault is not None:
            raise AssertionError(f"no member would vote for this block: {fault}")
        layer = ledger.execute(parent, self.now_ms, members.ids[0], bodies)
        assert len(layer.bodies) == len(bodies), "the block exceeds its metered budget"
        ledger.apply(layer.link, self._certificate(layer.link, parent, layer.header.height))
        ledger.store.write([ledger.rows.drain()])  # type: ignore[attr-defined]
        record = present(layer.record, "a final block without its record")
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

    def raise_level(self, level: int = 2) -> None:
        """Order a protocol upgrade for which all validators are ready. From the next block, level 2
        allows limit changes and level 3 allows held payments.
        """
        chain, meaning = self.ledger.chain, level_digest(LEVELS[level])
        until_ms = self.now_ms + 60_000
        said = ready_message(chain, 0, level, meaning, until_ms)
        ready = tuple(
            Ready(node, until_ms, self._keys.sign(node, said)) for node in self.ledger.members.ids
        )
        draft = RaiseLevel(
            **self._common(self.root(CENTRAL)), level=level, meaning=meaning, ready=ready
        )
        (outcome,) = self.seal(self.purse.sign(draft, CENTRAL))
        assert outcome.status == 1

    def changes(self, **lists: tuple[Any, ...]) -> bytes:
        """Return a `Change` transaction signed by the central bank, which is the governor."""
        empty: dict[str, tuple[Any, ...]] = {"limits": (), "tiers": (), "assets": (), "roles": ()}
        return self.purse.sign(
            Change(**self._common(self.root(CENTRAL)), **(empty | lists)), CENTRAL
        )

    def limits(self) -> tuple[Limit, ...]:
        """The AML limits in the ledger's state."""
        return limits_in(self.ledger.state.record(RULES_KEY))

    def _checked(self, raw: bytes) -> CheckedBody:
        verdict = self._checker.check(raw)
        if not isinstance(verdict, CheckedBody):
            raise AssertionError(f"no node would take this transaction: {verdict}")
        return verdict

    def _certificate(self, link: Link, parent: Link, height: int) -> Certificate:
        members, chain = self.ledger.members, self.ledger.chain
        position = members.epoch, View(0), height
        message = vote_message(chain, 0, *position, Phase.COMMIT, link, parent)
        votes = [
            CertVote(node, self._keys.sign(node, message)) for node in members.ids[: members.quorum]
        ]
        return Certificate(Phase.COMMIT, *position, link, parent, tuple(votes))

    # -- account holders ---------------------------------------------------------------------------

    def root(self, bank: ParticipantId) -> Holder:
        """Return a bank's root account."""
        return Holder(account_id(self.ledger.chain, bank, 0), bank, bank)

    def open(self, bank: ParticipantId, tier: int = 2) -> Holder:
        """Open a customer account in a new block, and return its holder."""
        key = 100 + self._count
        (outcome,) = self.seal(self.opens(bank, key, tier))
        return Holder(AccountId(outcome.opened), bank, key)

    def balance(self, holder: Holder, asset: str = "USD") -> int:
        """Return the holder's current balance on the ledger."""
        account = self.ledger.account(holder.account)
        return 0 if account is None else account.balance(asset)

    # -- transactions, signed and encoded ----------------------------------------------------------

    def opens(self, bank: ParticipantId, key: int, tier: int = 2) -> bytes:
        common = self._common(self.root(bank))
        seed = sha256(b"seed %d" % self._count).digest()[:16]
        draft = OpenAccount(**common, keys=(spend_public(key),), threshold=1, tier=tier, seed=seed)
        return self.purse.sign(draft, bank)

    def issues(
        self, creditor: Holder, amount_minor: int, asset: str = "USD", issuer: Holder | None = None
    ) -> bytes:
        issuer = issuer or self.root(CENTRAL)
        common = self._common(issuer)
        draft = Issue(**common, creditor=creditor.account, asset=asset, amount_minor=amount_minor)
        return self.purse.sign(draft, issuer.key)

    def pays(
        self,
        payer: Holder,
        payee: Holder | bytes,
        amount_minor: int,
        asset: str = "USD",
        payment_id: bytes | None = None,
        settle_by_ms: int = 0,
        payload_root: bytes = bytes(32),
    ) -> bytes:
        draft = Transfer(
            **(self._common(payer, payment_id) | {"payload_root": payload_root}),
            creditor=payee.account if isinstance(payee, Holder) else AccountId(payee),
            asset=asset,
            amount_minor=amount_minor,
            settle_by_ms=settle_by_ms,
        )
        return self.purse.sign(draft, payer.key)

    def may_wait(
        self, payer: Holder, payee: Holder, amount_minor: int, asset: str = "USD", for_ms: int = 0
    ) -> bytes:
        """Return a payment that is held for review if a rule requires it. It is valid for `for_ms`,
        or an hour by default.
        """
        common = self._common(payer)
        if for_ms:
            common["valid_until_ms"] = self.now_ms + for_ms
        draft = Payment(
            **common,
            creditor=payee.account,
            asset=asset,
            amount_minor=amount_minor,
            priority=0,
            request=bytes(32),
        )
        self.asked[self.purse.digest(draft)] = draft
        return self.purse.sign(draft, payer.key)

    def decides(self, officer: Holder, payment: bytes, ruling: Ruling) -> bytes:
        """Return a reviewer's decision on the held payment whose digest is `payment`."""
        draft = Decide(
            **self._common(officer),
            payment=payment,
            **money_of(self.asked[payment]),
            verdict=int(ruling),
        )
        return self.purse.sign(draft, officer.key)

    def replaces_keys(self, holder: Holder, key: int) -> bytes:
        draft = ReplaceKeys(
            **self._common(holder), holder=holder.account, keys=(spend_public(key),), threshold=1
        )
        return self.purse.sign(draft, holder.key)

    def _common(self, payer: Holder, payment_id: bytes | None = None) -> dict[str, object]:
        self._count += 1
        return {
            "chain": self.ledger.chain,
            "lane": 0,
            "account": payer.account,
            "id": PaymentId(payment_id or sha256(b"id %d" % self._count).digest()),
            "valid_until_ms": self.now_ms + 3_600_000,
            "payload_root": bytes(32),
        }


@dataclass(frozen=True, slots=True)
class Everyday:
    """The result of `everyday()`: the network, its customers, and the position of each kind of
    outcome.
    """

    town: Town
    alice: Holder
    """A customer of Alder Bank who makes every kind of mistake."""
    bob: Holder
    """A customer of Birch & Sons."""
    carol: Holder
    """A customer of Cedar Bank who has no payments."""
    places: dict[str, tuple[int, int]]
    """Maps SETTLED or a reason code to the (height, index) of the last payment with that
    outcome.
    """


def everyday() -> Everyday:
    """Return a network with settled payments, and one rejected payment for each reason that
    customers and banks encounter.
    """
    town = Town()
    alice, bob, carol = (town.open(bank) for bank in (ALDER, BIRCH, CEDAR))
    nobody, central = b"\x99" * 20, town.root(CENTRAL)
    town.seal(
        *(town.issues(alice, 30_000_00, code) for code in ("CHF", "EUR", "USD")),
        town.issues(bob, 1_000_000, "JPY"),
    )
    town.seal(town.pays(alice, bob, 25_00), town.pays(bob, alice, 10_00), town.pays(alice, bob, 1))
    used = sha256(b"an id that is used twice").digest()
    town.now_ms += 86_400_000
    town.seal(town.pays(alice, bob, 5_00, "EUR", used))
    thief = Holder(alice.account, alice.bank, bob.key)
    wrong = {
        "INSUFFICIENT_FUNDS": town.pays(bob, alice, 4_000_00),
        "CAP_PER_PAYMENT": town.pays(alice, bob, CAP_MINOR + 1),
        "UNKNOWN_CREDITOR": town.pays(alice, nobody, 7_00),
        "UNKNOWN_ASSET": town.pays(alice, bob, 7_00, "XYZ"),
        "SAME_ACCOUNT": town.pays(alice, alice, 7_00),
        "MISSING_RULE": town.pays(alice, bob, 7_00, "CHF"),
        "SETTLE_BY_PASSED": town.pays(alice, bob, 7_00, settle_by_ms=START_MS),
        "WRONG_KEYS": town.pays(thief, bob, 7_00),
        "ID_TAKEN": town.pays(alice, bob, 9_00, "EUR", used),
        "UNKNOWN_ACCOUNT": town.pays(Holder(AccountId(nobody), ALDER, alice.key), bob, 7_00),
        "NOT_ISSUER": town.issues(alice, 7_00, issuer=alice),
        "SUPPLY_CAP": town.issues(alice, SUPPLY_CAP_MINOR, issuer=central),
    }
    outcomes = town.seal(*wrong.values())
    places = {
        code: (outcome.height, outcome.index) for code, outcome in zip(wrong, outcomes, strict=True)
    }
    for _ in range(ROLLING_MINOR // CAP_MINOR + 1):
        places["ROLLING_TOTAL"] = _place(town.seal(town.pays(alice, bob, CAP_MINOR)))
    town.seal()
    places["SETTLED"] = _place(town.seal(town.pays(bob, alice, 100_00)))
    return Everyday(town, alice, bob, carol, places)


def _place(outcomes: list[Outcome]) -> tuple[int, int]:
    return outcomes[-1].height, outcomes[-1].index


def random_town(
    seed: int, blocks: int = 20, payments: int = 20, customers: int = 12, pause_ms: int = 0
) -> Town:
    """Return a network with `blocks` blocks, each with up to `payments` random payments among
    `customers` customers.

    About one payment in ten is rejected, for various reasons. The first customer is a party to half
    of the payments. `pause_ms` is the average extra time between blocks, in addition to the usual
    half second.
    """
    draw, town = Random(seed), Town()
    people = [town.open(draw.choice((ALDER, BIRCH, CEDAR))) for _ in range(customers)]
    codes = ("EUR", "JPY", "USD")
    town.seal(*(town.issues(each, 50_000_00, code) for each in people for code in codes))
    for _ in range(blocks):
        town.now_ms += draw.randint(0, 2 * pause_ms)
        town.seal(*(_anything(draw, town, people) for _ in range(draw.randint(0, payments))))
    return town


def _anything(draw: Random, town: Town, people: list[Holder]) -> bytes:
    """Return a random customer payment."""
    payer, payee = draw.sample(people, 2)
    if draw.random() < 0.4:
        payer, payee = draw.sample((people[0], payee if payee != people[0] else payer), 2)
    asset = draw.choice(("EUR", "JPY", "USD", "USD"))
    match draw.randrange(60):
        case 0:
            return town.pays(payer, draw.randbytes(20), 1_00, asset)
        case 1:
            return town.pays(payer, payee, 1_00, draw.choice(("XYZ", "CHF")))
        case 2:
            return town.pays(Holder(payer.account, payer.bank, 7), payee, 1_00, asset)
        case 3:
            return town.pays(payer, payer, 1_00, asset)
        case 4:
            return town.issues(payee, draw.randint(1, 1_000_00), asset)
        case 5:
            return town.pays(payer, payee, 1_00, asset, settle_by_ms=START_MS)
        case 6 | 7:
            return town.pays(payer, payee, CAP_MINOR + 1, asset)
        case _:
            return town.pays(payer, payee, draw.randint(1, 300_00), asset)


async def filled_books(
    database: Database, town: Town, vault: Vault | None = None, banks: tuple[int, ...] = ()
) -> Books:
    """Load a test network's ledger into an empty books database, with the records that receipts and
    rebuilds need. With `banks`, the database is a shard.
    """
    from tests.books.runs import runs_of  # avoids a circular import of `Town`

    await database.write(migrate)
    await database.write(initialize_books, town.genesis)
    checker = BlockRangeVerifier(town.genesis, 0, town.blocks[0].header.parent_link)
    await database.write(adopt_shard, town.genesis, [*map(str, banks)])
    written = await database.write(BlockWriter().write, town.blocks)
    await database.write(store_ranges, [checker.take(data) for data in runs_of(town)], written)
    return Books(database, town.genesis, vault=vault)
