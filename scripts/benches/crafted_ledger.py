"""An in-memory ledger whose accounts are as expensive to use as a given shape allows.

The accounts, limit rows and counters are written directly into the genesis state. Pending payments
are created by real transactions. All customers' accounts have the same key.
"""

import gc
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import count, cycle, islice
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from tallystick.common.errors import require_present
from tallystick.contracts.aml.control_state import (
    HELD,
    RECEIVED,
    SENT,
    ControlState,
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS
from tallystick.contracts.aml.rolling_window import Window, hours_since_epoch
from tallystick.contracts.execution_cost import work_of
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP, Account, BlockResult
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.proofs.control_records import (
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    controls_key,
    limit_set_digest,
    policy_key,
)
from tallystick.network.proofs.incoming_findings import (
    INCOMING_HEAD,
    INCOMING_HEAD_KEY,
    IncomingHead,
)
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import AssetEntry, Genesis, Parameters, RuleEntry
from tallystick.network.wire.ids import AccountId, Epoch, Height, NodeId, ParticipantId, View
from tallystick.network.wire.transactions import Transaction
from tallystick.network.wire.transactions.codec import body_ids, encode
from tallystick.network.wire.transactions.controls import LimitRow
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.ledger.speculative_state import Layer
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.storage.memory_store import MemoryStore
from vectors.examples import CREATED_MS, ExampleNetwork, example_genesis, make_spend_key

HOUR_MS: Final = 3_600_000
MEASURED_MS: Final = CREATED_MS + 2 * HOUR_MS
"""The time of the measured block. The blocks that prepare it are two hours older."""
BANK: Final = 3
"""The bank of all accounts. It also governs the network and issues every asset."""
ROOT_SECRET: Final = 3
CUSTOMER_SECRET: Final = 40

_UNSIGNED_VOTES: Final = (CertVote(NodeId(0), bytes(64)),)
_AMOUNT_MINOR: Final = 2**40
"""The size of balances and totals, chosen so that each takes nine bytes."""


@dataclass(frozen=True, slots=True)
class AccountProfile:
    """What each account holds, and which rules apply to it."""

    accounts: int
    assets: int = 1
    rows: tuple[LimitRow, ...] = ()
    """The rows that the network, the bank and the account each set in every asset."""
    history_hours: int = 0
    """How many past hours have a payment in the 24-hour totals."""
    counter_days: int | None = None
    """How many past days have payments in the counters, or None for no counters."""


class BlockCost(NamedTuple):
    """What a validator spends on one block."""

    seconds: float
    transactions: int
    rejected: int
    work: int
    size_bytes: int


class CraftedLedger:
    """Signs transactions and appends blocks, to prepare a block for measurement."""

    def __init__(self, level: int, shape: AccountProfile, parameters: Parameters) -> None:
        self.assets = [f"ASSET{number:07d}" for number in range(shape.assets)]
        bank = ParticipantId(BANK)
        genesis = replace(
            example_genesis(),
            parameters=parameters,
            governor=bank,
            assets=tuple(AssetEntry(code, 2, bank, 2**63 - 1) for code in self.assets),
            rules=tuple(
                RuleEntry(rule, 1, code, tier, 2**62)
                for rule in (1, 4)
                for code in self.assets
                for tier in (0, 3)
            ),
        )
        self.network = ExampleNetwork(genesis)
        self.checker = BodyChecker(genesis)
        self.root = self.network.account(BANK)
        self.accounts = [self.network.account(BANK, 10**6 + n) for n in range(shape.accounts)]
        self._ids = count()
        self._store = MemoryStore()
        self.ledger = Ledger(genesis, self._store)
        self._prefill(level, shape)
        self.append_blocks([])

    def _prefill(self, level: int, shape: AccountProfile) -> None:
        records = build_level_records(self.ledger, level)
        limit_set = StoredLimitSet(shape.rows, 0, CREATED_MS, b"", b"")
        self.limit_set_digest = limit_set_digest(limit_set if shape.rows else None)
        controls = ControlState()
        if shape.rows:
            records[INCOMING_HEAD_KEY] = INCOMING_HEAD.encode(IncomingHead(1, 0, ZERO, ZERO))
            policy = POLICY_RECORD.encode(PolicyRecord(1, (limit_set, None, None, None)))
            records |= {
                policy_key(bank, code): policy for bank in (None, BANK) for code in self.assets
            }
            controls.limits = tuple((code, limit_set) for code in self.assets)
        if shape.counter_days is not None:
            flows = _fill_counters(shape.counter_days).get_flow_counters("")
            controls.counters = tuple((code, flows) for code in self.assets)
        window = Window(hours_since_epoch(CREATED_MS) - shape.history_hours, _AMOUNT_MINOR, 0)
        for _ in range(shape.history_hours):
            window = window.with_payment(window.hour + 1, _AMOUNT_MINOR)
        balances = tuple((code, _AMOUNT_MINOR) for code in self.assets)
        sent = tuple((code, window) for code in self.assets if shape.history_hours)
        keys = (make_spend_key(CUSTOMER_SECRET).public_key.format(),)
        stored_controls = controls.encode_or_none()
        accounts: dict[bytes, Account] = {}
        for serial, account_id in enumerate(self.accounts, start=10**6):
            seed = sha256(account_id).digest()[:16]
            accounts[account_id] = Account(BANK, serial, 0, 1, keys, balances, sent, seed=seed)
            if stored_controls is not None:
                records[controls_key(account_id, seed)] = stored_controls
        accounts[self.root] = require_present(
            self.ledger.account(self.root), "no root account"
        ).copy()
        accounts[self.root].balances = balances
        self.ledger.state.initialize(BlockResult(accounts, records, [], [], {}, [], {}))

    def next_id(self) -> bytes:
        """Return 32 bytes that differ from all earlier ones."""
        return sha256(b"%d" % next(self._ids)).digest()

    def sign(self, kind: type[Transaction], sender: bytes, **fields: Any) -> CheckedBody:
        """Return a signed transaction that is valid in every block of the benchmark."""
        envelope: dict[str, Any] = {
            "chain": self.network.chain,
            "lane": 0,
            "account": sender,
            "id": self.next_id(),
        }
        envelope |= {"valid_until_ms": MEASURED_MS + HOUR_MS, "payload_root": ZERO}
        secrets = fields.pop("secrets", (ROOT_SECRET if sender == self.root else CUSTOMER_SECRET,))
        body = self.checker.check(encode(self.network.sign(kind(**envelope | fields), *secrets)))
        if not isinstance(body, CheckedBody):
            raise SystemExit(f"the benchmark built an invalid {kind.__name__}: {body}")
        return body

    def iter_account_groups(self, size: int) -> Iterable[tuple[AccountId, ...]]:
        """Yield sorted groups of accounts without end, using each account in turn."""
        accounts = cycle(self.accounts)
        while True:
            yield tuple(sorted(islice(accounts, size)))

    def fill_block(self, bodies: Iterable[CheckedBody]) -> list[CheckedBody]:
        """Return as many of the first transactions as their declared cost admits to one block."""
        parameters, work = self.network.genesis.parameters, 0
        block: list[CheckedBody] = []
        for body in islice(bodies, parameters.block_transactions_max):
            work += work_of(body.transaction)
            if block and work > parameters.block_work_max:
                break
            block.append(body)
        return block

    def append_blocks(self, bodies: Sequence[CheckedBody]) -> None:
        """Order the transactions in as many blocks as they need."""
        ledger = self.ledger
        while True:
            layer = ledger.execute(ledger.link, CREATED_MS + 1, NodeId(0), self.fill_block(bodies))
            finalize_block(ledger, layer)
            self._store.write([ledger.rows.drain()])
            if not (bodies := bodies[len(layer.bodies) :]):
                return

    def snapshot(self) -> dict[bytes, bytes]:
        return self._store.snapshot()

    def restore(self, rows: dict[bytes, bytes]) -> None:
        """Continue from a snapshot, with empty caches."""
        self._store = MemoryStore(rows)
        self.ledger = Ledger(self.network.genesis, self._store)

    def build_longest_block(self, bodies: Iterable[CheckedBody]) -> "CraftedBlock":
        """Return the longest valid block of the first transactions, at `MEASURED_MS`."""
        block = self.fill_block(bodies)
        layer = self.ledger.execute(self.ledger.link, MEASURED_MS, NodeId(0), block)
        return CraftedBlock(self.network.genesis, self.snapshot(), layer.bodies)


@dataclass(frozen=True, slots=True)
class CraftedBlock:
    """A valid block, with the database rows of the ledger that it extends."""

    genesis: Genesis
    rows: dict[bytes, bytes]
    bodies: Sequence[CheckedBody]

    def measure(self) -> BlockCost:
        """Admit, validate, execute and finalize the block on a ledger with empty caches."""
        ledger = Ledger(self.genesis, MemoryStore(self.rows))
        checker = BodyChecker(self.genesis)
        bodies = self.bodies
        raw_bodies = [body.raw for body in self.bodies]
        gc.collect()
        gc.disable()
        start_s = time.thread_time()
        checker.check_all(raw_bodies, body_ids(raw_bodies))
        block_error = ledger.block_fault(ledger.link, MEASURED_MS, bodies)
        layer = ledger.execute(ledger.link, MEASURED_MS, NodeId(0), bodies)
        finalize_block(ledger, layer)
        seconds = time.thread_time() - start_s
        gc.enable()
        if block_error is not None or len(layer.bodies) < len(bodies):
            raise SystemExit("the benchmark built an invalid block")
        changes = layer.changes
        parts = (*raw_bodies, *changes.outcomes, *changes.findings, changes.incoming)
        size_bytes = sum(map(len, parts)) + sum(
            len(payment.raw) for payment in changes.resolved_payments
        )
        outcomes = map(OUTCOME.decode_trusted, changes.outcomes[: len(bodies)])
        rejected = sum(outcome.status == Status.REJECTED for outcome in outcomes)
        return BlockCost(seconds, len(bodies), rejected, changes.work, size_bytes)


def build_level_records(ledger: Ledger, level: int) -> dict[bytes, bytes | None]:
    """Return the records that put a new ledger at protocol level `level`."""
    members = require_present(ledger.state.record(MEMBERS_KEY), "the validator set is missing")
    return {**build_upgrade_records(LEVELS[level], MEMBERSHIP.decode(members))}


def finalize_block(
    ledger: Ledger, layer: Layer, votes: tuple[CertVote, ...] = _UNSIGNED_VOTES
) -> None:
    """Make an executed block final, with a quorum certificate that is not checked."""
    position = Epoch(0), View(0), Height(layer.header.height), layer.link, ledger.link
    ledger.apply(layer.link, Certificate(int(Phase.COMMIT), *position, votes))


def _fill_counters(days: int) -> ControlState:
    """Return controls whose counters, under the empty asset code, have `days` of history."""
    controls = ControlState()
    hours = range(CREATED_MS - days * 24 * HOUR_MS, CREATED_MS - HOUR_MS, HOUR_MS)
    slots = range(CREATED_MS - HOUR_MS, CREATED_MS, SLOT_MS) if days else ()
    for time_ms in *hours, *slots, CREATED_MS:
        for flow in SENT, RECEIVED, HELD:
            tally = ensure_counter_rings(controls.get_flow_counters(""), flow, 0b111, time_ms)
            tally.amount_minor, tally.payments = 1, 1
    return controls
