"""One validator's real ledger and encrypted store, without consensus, for paired benchmarks.

The protocol level, the accounts and the limit rows are written directly into the genesis state.
The transactions carry their account's key but no valid signature, which execution never checks.
"""

import gc
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Any, Final, TypeAlias

from benches.payment_kinds import PAYMENTS, InMemoryState
from tallystick.contracts import Account, BlockResult
from tallystick.contracts.aml.control_state import (
    RECEIVED,
    SENT,
    ControlState,
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.proofs.control_records import (
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    controls_key,
    customer_key,
    policy_key,
)
from tallystick.network.proofs.quorum_certificates import Certificate
from tallystick.network.wire.bounds import CUSTOMER_ACCOUNTS_MAX, LIMIT_ROWS_MAX
from tallystick.network.wire.errors import require_present
from tallystick.network.wire.ids import AccountId, Epoch, Height, NodeId, View
from tallystick.network.wire.transactions import Instruction, Leg, Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_id, body_ids, encode
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.network.wire.vote_signing import Phase
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.node.maintenance.store_factory import create_scratch_store
from vectors.examples import CREATED_MS, ExampleNetwork, sign_digest

HOUR_MS: Final = 3_600_000
WARM_UP_ROUNDS: Final = 3
NETWORK: Final = ExampleNetwork()
SIX_ROWS: Final = tuple(
    LimitRow(measure, int(period), False, 10**12, 3)
    for measure, period in (
        (1, Period.HOUR),
        (1, Period.DAY),
        (1, Period.MONTH),
        (2, Period.DAY),
        (3, Period.DAY),
        (3, Period.MONTH),
    )
)
"""The amount sent per hour, day and month, the payments sent per day, and the amount received per
day and month. No payment exceeds them.
"""
BALANCE_CAPS: Final = tuple(
    LimitRow(5, int(Period.PAYMENT), True, 10**12 + at, 3) for at in range(2 * LIMIT_ROWS_MAX)
)
"""As many balance caps per customer as the network and a bank can set."""

Records: TypeAlias = dict[bytes, bytes | None]
Prefill: TypeAlias = Callable[[Mapping[bytes, Account]], Records]
"""Returns the controls records that a benchmark's accounts start with."""

_BANK: Final = 2
_WITNESS: Final = sign_digest(1, bytes(32))


@cache
def account_ids(count: int) -> Sequence[bytes]:
    return [NETWORK.account(_BANK, 1 + index) for index in range(count)]


def build_checked_body(
    kind: type[Transaction], payer: bytes, id_: bytes, now_ms: int, **fields: Any
) -> CheckedBody:
    """Return a transaction as admission would pass it to the ledger."""
    fields |= {"chain": NETWORK.chain, "lane": 0, "account": payer, "id": id_}
    fields |= {
        "valid_until_ms": now_ms + 30_000,
        "payload_root": bytes(32),
        "witnesses": (_WITNESS,),
    }
    transaction = kind(**fields)
    raw = encode(transaction)
    return CheckedBody(
        raw, transaction, body_id(raw), NETWORK.digester.digest(transaction), payer + id_
    )


def build_random_transfers(
    rng: Random, accounts: Sequence[bytes], count: int, now_ms: int
) -> list[CheckedBody]:
    """Return transfers between uniformly drawn accounts."""
    return [
        build_checked_body(
            Transfer,
            payer,
            rng.randbytes(32),
            now_ms,
            creditor=payee,
            asset="USD",
            amount_minor=rng.randint(1, 500),
        )
        for payer, payee in (rng.sample(accounts, 2) for _ in range(count))
    ]


def build_full_counters(accounts: Mapping[bytes, Account]) -> Records:
    """Return the controls of accounts that have used every bucket of `SIX_ROWS`."""
    state = ControlState()
    days = range(CREATED_MS - 32 * 24 * HOUR_MS, CREATED_MS - HOUR_MS, HOUR_MS)
    for time_ms in *days, *range(CREATED_MS - HOUR_MS, CREATED_MS + 1, SLOT_MS):
        for flow, ring_bits in (SENT, 0b111), (RECEIVED, 0b110):
            tally = ensure_counter_rings(state.get_flow_counters("USD"), flow, ring_bits, time_ms)
            tally.amount_minor, tally.payments = 2_500, 1
    return {
        controls_key(account_id, account.seed): state.encode_or_none()
        for account_id, account in accounts.items()
    }


def build_largest_customers(accounts: Mapping[bytes, Account]) -> Records:
    """Return the controls of accounts that are linked in groups of the maximum size."""
    records: Records = {}
    ids = tuple(accounts)
    for start in range(0, len(ids), CUSTOMER_ACCOUNTS_MAX):
        pseudonym = sha256(ids[start]).digest()
        customer = ControlState(members=ids[start : start + CUSTOMER_ACCOUNTS_MAX])
        for account_id in customer.members:
            customer.add_holdings("USD", accounts[account_id].balance("USD"))
            records[controls_key(account_id, accounts[account_id].seed)] = ControlState(
                pseudonym
            ).encode_or_none()
        records[customer_key(_BANK, pseudonym)] = customer.encode_or_none()
    return records


class BenchLedger:
    """A ledger with funded accounts, to which a benchmark appends final blocks."""

    def __init__(
        self,
        folder: Path,
        level: int,
        accounts: int,
        rows: tuple[LimitRow, ...] = (),
        prefill: Prefill | None = None,
    ) -> None:
        """Create the ledger. The rows that do not fit into the network's set become the bank's."""
        self.store = create_scratch_store(folder)
        self.ledger = Ledger(NETWORK.genesis, self.store)
        self.account_ids = account_ids(accounts)
        members = require_present(
            self.ledger.state.record(MEMBERS_KEY), "the validator set is missing"
        )
        records: Records = {**build_upgrade_records(LEVELS[level], MEMBERSHIP.decode(members))}
        for bank, policy_rows in (None, rows[:LIMIT_ROWS_MAX]), (_BANK, rows[LIMIT_ROWS_MAX:]):
            if policy_rows:
                policy = PolicyRecord(
                    1, (StoredLimitSet(policy_rows, 0, CREATED_MS, b"", b""),) * 4
                )
                records[policy_key(bank, "USD")] = POLICY_RECORD.encode(policy)
        funds, keys = (("USD", 10**9),), (_WITNESS.key,)
        accounts_by_id = {
            account_id: Account(
                _BANK, 1 + index, 0, 1, keys, funds, seed=sha256(account_id).digest()[:16]
            )
            for index, account_id in enumerate(self.account_ids)
        }
        records |= prefill(accounts_by_id) if prefill else {}
        self.ledger.state.initialize(BlockResult(accounts_by_id, records, [], [], {}, [], {}))
        self.store.write([self.ledger.rows.drain()])

    def append_block(self, bodies: Sequence[CheckedBody], now_ms: int) -> tuple[float, BlockResult]:
        """Validate, execute, finalize and store a block. Return the CPU seconds of this thread,
        and the block's result.
        """
        ledger = self.ledger
        start_s = time.thread_time()
        if (block_error := ledger.block_fault(ledger.link, now_ms, bodies)) is not None:
            raise SystemExit(f"the benchmark built an invalid block: {block_error.code}")
        layer = ledger.execute(ledger.link, now_ms, NodeId(0), bodies)
        if len(layer.bodies) < len(bodies):
            raise SystemExit("the benchmark built a block that exceeds its budget")
        position = Epoch(0), View(0), Height(layer.header.height), layer.link, ledger.link
        ledger.apply(layer.link, Certificate(int(Phase.COMMIT), *position, ()))
        self.store.write([ledger.rows.drain()])
        return time.thread_time() - start_s, layer.changes

    def authorize(self, count: int, now_ms: int, until_ms: int) -> None:
        """Open `count` authorizations, spread evenly over the accounts, until `until_ms`."""
        rng = Random(2)
        ids = self.account_ids
        for start in range(0, count, 500):
            bodies = []
            for index in range(start, min(count, start + 500)):
                payer = ids[index % len(ids)]
                payee = ids[(index + 1) % len(ids)]
                leg = Leg(AccountId(payer), AccountId(payee), "USD", rng.randint(1, 50_000))
                fields = {"legs": (leg,), "capturer": payee, "settle_by_ms": until_ms}
                bodies.append(
                    build_checked_body(Instruction, payer, rng.randbytes(32), now_ms, **fields)
                )
            self.append_block(bodies, now_ms)

    def count_pending_payments(self) -> int:
        """Return the number of pending payments."""
        accounts = (
            require_present(self.ledger.account(account_id), "no such account")
            for account_id in self.account_ids
        )
        return sum(account.began - account.ended for account in accounts)

    def state_size_bytes(self, account_id: bytes) -> int:
        """Return the size of an account's record and controls record together."""
        account = require_present(self.ledger.account(account_id), "no such account")
        controls = self.ledger.state.record(controls_key(account_id, account.seed))
        return len(account.encode()) + len(controls or b"")


def measure_rounds(
    benches: dict[str, BenchLedger],
    rounds: int,
    build_block: Callable[[Random, int], tuple[list[CheckedBody], int]],
) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment.

    `build_block` returns a round's `PAYMENTS` transactions and its block time. Every case gets that
    block, in a random order of cases.
    """
    rng = Random(1)
    checker = BodyChecker(NETWORK.genesis)
    signed_payments = InMemoryState(3).payments(Transfer)[:250]
    costs: dict[str, list[float]] = {name: [] for name in benches}
    admission_costs = []
    gc.collect()
    gc.freeze()
    gc.disable()
    for round_index in range(WARM_UP_ROUNDS + rounds):
        bodies, now_ms = build_block(rng, round_index)
        for name in rng.sample(list(benches), len(benches)):
            elapsed_s, result = benches[name].append_block(bodies, now_ms)
            if any(result.reasons):
                raise SystemExit(f"{name}: some payments did not settle")
            costs[name].append(elapsed_s * 1e6 / PAYMENTS)
        start_s = time.thread_time()
        checker.check_all(signed_payments, body_ids(signed_payments))
        admission_costs.append((time.thread_time() - start_s) * 1e6 / len(signed_payments))
        gc.collect()
    gc.enable()
    measured = {name: case_costs[WARM_UP_ROUNDS:] for name, case_costs in costs.items()}
    return measured, statistics.median(admission_costs)


def measure_state_growth(folder: Path, days: Sequence[int] = (1, 32, 64)) -> dict[int, int]:
    """Return the bytes of state, after each of `days`, of an account that sends and receives a
    payment every hour under `SIX_ROWS`.
    """
    bench = BenchLedger(folder, max(LEVELS), 2, SIX_ROWS)
    sizes = {}
    account_a, account_b = bench.account_ids
    try:
        for hour in range(1, 24 * max(days) + 1):
            now_ms = CREATED_MS + hour * HOUR_MS
            id_ = hour.to_bytes(32, "big")
            bodies = [
                build_checked_body(
                    Transfer, payer, id_, now_ms, creditor=payee, asset="USD", amount_minor=100
                )
                for payer, payee in ((account_a, account_b), (account_b, account_a))
            ]
            if any(bench.append_block(bodies, now_ms)[1].reasons):
                raise SystemExit("a payment did not settle")
            if hour / 24 in days:
                sizes[hour // 24] = bench.state_size_bytes(account_a)
    finally:
        bench.store.close()
    return sizes


def describe_growth(sizes: dict[int, int]) -> str:
    summary = ", ".join(f"{size} bytes after day {day}" for day, size in sizes.items())
    return f"State of an account that pays hourly under six windowed rows: {summary}"
