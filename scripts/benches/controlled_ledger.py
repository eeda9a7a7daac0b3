"""One validator's real ledger and encrypted store, without consensus, for paired benchmarks.

The protocol level, the accounts and the limit rows are written directly into the genesis state.
The transactions carry their account's key but no valid signature, which execution never checks.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import cache
from hashlib import sha256
from itertools import cycle, islice, pairwise, permutations
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from benches.crafted_ledger import build_level_records, finalize_block
from tallystick.common.errors import require_present
from tallystick.contracts import Account, BlockResult
from tallystick.contracts.aml.control_state import (
    RECEIVED,
    SENT,
    ControlState,
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.network.proofs.control_records import (
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    controls_key,
    customer_key,
    policy_key,
)
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire.bounds import CUSTOMER_ACCOUNTS_MAX, LIMIT_ROWS_MAX, QUEUE_PAYMENTS_MAX
from tallystick.network.wire.ids import AccountId, NodeId
from tallystick.network.wire.transactions import Instruction, Leg, Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_id, encode
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.maintenance.store_factory import create_scratch_store
from tallystick.node.storage.leveldb import WRITE_BUFFER_BYTES
from vectors.examples import CREATED_MS, ExampleNetwork, sign_digest

HOUR_MS: Final = 3_600_000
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

_BANK, _FIRST_QUEUE_BANK = 2, 100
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


def build_transfer(
    payer: bytes, payee: bytes, amount_minor: int, id_: bytes, now_ms: int
) -> CheckedBody:
    fields = {"creditor": payee, "asset": "USD", "amount_minor": amount_minor}
    return build_checked_body(Transfer, payer, id_, now_ms, **fields)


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
        self.store = create_scratch_store(folder, WRITE_BUFFER_BYTES)
        self.ledger = Ledger(NETWORK.genesis, self.store)
        self.account_ids = account_ids(accounts)
        records = build_level_records(self.ledger, level)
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
        finalize_block(ledger, layer, ())
        self.store.write([ledger.rows.drain()])
        return time.thread_time() - start_s, layer.changes

    def authorize(self, count: int, now_ms: int, until_ms: int) -> None:
        """Open `count` authorizations, spread evenly over the accounts, until `until_ms`."""
        rng, pairs = Random(2), pairwise(cycle(self.account_ids))
        for start in range(0, count, 500):
            bodies = []
            for payer, payee in islice(pairs, min(500, count - start)):
                leg = Leg(AccountId(payer), AccountId(payee), "USD", rng.randint(1, 50_000))
                fields = {"legs": (leg,), "capturer": payee, "settle_by_ms": until_ms}
                bodies.append(
                    build_checked_body(Instruction, payer, rng.randbytes(32), now_ms, **fields)
                )
            self.append_block(bodies, now_ms)

    def add_banks(self, count: int) -> list[bytes]:
        """Add the root accounts of banks without funds, and return their ids."""
        template = replace(self._get_account(self.account_ids[0]), serial=0, balances=())
        banks = range(_FIRST_QUEUE_BANK, _FIRST_QUEUE_BANK + count)
        roots: dict[bytes, Account] = {
            NETWORK.account(bank): replace(template, participant=bank) for bank in banks
        }
        self.ledger.state.initialize(BlockResult(roots, {}, [], [], {}, [], {}))
        self.store.write([self.ledger.rows.drain()])
        return list(roots)

    def fill_queues(self, roots: list[bytes], draw_amount: Callable[[Random], int]) -> None:
        """Fill every bank's queue. Each bank pays only later ones, so nothing offsets."""
        rng, now_ms = Random(2), CREATED_MS + 500
        terms = {"options": InstructionOption.MAY_QUEUE.value, "settle_by_ms": now_ms + HOUR_MS}
        for index, root in [*enumerate(roots)] * 2:
            payees, bodies = [*roots[index + 1 :], self.account_ids[0]], []
            for _ in range(QUEUE_PAYMENTS_MAX // 2):
                legs = (
                    Leg(AccountId(root), AccountId(rng.choice(payees)), "USD", draw_amount(rng)),
                )
                id_ = rng.randbytes(32)
                bodies.append(
                    build_checked_body(Instruction, root, id_, now_ms, legs=legs, **terms)
                )
            outcomes = self.append_block(bodies, now_ms)[1].outcomes
            if any(OUTCOME.decode_trusted(outcome).status != Status.QUEUED for outcome in outcomes):
                raise SystemExit("a payment was not queued")

    def count_pending_payments(self) -> int:
        return sum(
            account.began - account.ended for account in map(self._get_account, self.account_ids)
        )

    def state_size_bytes(self, account_id: bytes) -> int:
        """Return the size of an account's record and controls record together."""
        account = self._get_account(account_id)
        controls = self.ledger.state.record(controls_key(account_id, account.seed))
        return len(account.encode()) + len(controls or b"")

    def _get_account(self, account_id: bytes) -> Account:
        return require_present(self.ledger.account(account_id), "no such account")


def measure_state_growth(days: Sequence[int] = (1, 32, 64)) -> dict[int, int]:
    """Return the bytes of state, after each of `days`, of an account that sends and receives a
    payment every hour under `SIX_ROWS`.
    """
    sizes = {}
    with TemporaryDirectory(prefix="tallystick-bench-") as folder:
        bench = BenchLedger(Path(folder, "ledger"), max(LEVELS), 2, SIX_ROWS)
        with closing(bench.store):
            for hour in range(1, 24 * max(days) + 1):
                id_, now_ms = hour.to_bytes(32, "big"), CREATED_MS + hour * HOUR_MS
                pairs = permutations(bench.account_ids, 2)
                bodies = [build_transfer(payer, payee, 100, id_, now_ms) for payer, payee in pairs]
                if any(bench.append_block(bodies, now_ms)[1].reasons):
                    raise SystemExit("a payment did not settle")
                if hour / 24 in days:
                    sizes[hour // 24] = bench.state_size_bytes(bench.account_ids[0])
    return sizes


def describe_growth(sizes: dict[int, int]) -> str:
    summary = ", ".join(f"{size} bytes after day {day}" for day, size in sizes.items())
    return f"State of an account that pays hourly under six windowed rows: {summary}"
