"""One validator's real ledger and encrypted store, without consensus, for paired benchmarks.

The newest protocol level, the accounts and the limit rows are written directly into the genesis
state. The transactions carry their account's key but no valid signature, which execution never
checks.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final, TypeAlias

from benches.crafted_ledger import build_level_records, finalize_block
from tallystick.contracts.aml.control_state import (
    RECEIVED,
    SENT,
    ControlState,
    ensure_counter_rings,
)
from tallystick.contracts.aml.counters import SLOT_MS
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import Account, BlockResult
from tallystick.network.proofs.control_records import (
    POLICY_RECORD,
    PolicyRecord,
    StoredLimitSet,
    controls_key,
    customer_key,
    policy_key,
)
from tallystick.network.wire.bounds import CUSTOMER_ACCOUNTS_MAX, LIMIT_ROWS_MAX
from tallystick.network.wire.ids import AccountId, NodeId, PaymentId
from tallystick.network.wire.transactions import Transfer
from tallystick.network.wire.transactions.codec import body_id, encode
from tallystick.network.wire.transactions.controls import LimitRow, Period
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

_BANK = 2
_WITNESS: Final = sign_digest(1, bytes(32))


@cache
def account_ids(count: int) -> Sequence[bytes]:
    return [NETWORK.account(_BANK, 1 + index) for index in range(count)]


def build_transfer(
    payer: bytes, payee: bytes, amount_minor: int, id_: bytes, now_ms: int
) -> Transfer:
    """Return a transfer with the accounts' key, but without a valid signature."""
    return Transfer(
        chain=NETWORK.chain,
        lane=0,
        account=AccountId(payer),
        id=PaymentId(id_),
        valid_until_ms=now_ms + 30_000,
        payload_root=bytes(32),
        creditor=AccountId(payee),
        asset="USD",
        amount_minor=amount_minor,
        witnesses=(_WITNESS,),
    )


def build_checked_body(transfer: Transfer) -> CheckedBody:
    """Return a transfer as admission would pass it to the ledger."""
    raw, digest = encode(transfer), NETWORK.digester.digest(transfer)
    return CheckedBody(raw, transfer, body_id(raw), digest, transfer.account + transfer.id)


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
        accounts: int,
        rows: tuple[LimitRow, ...] = (),
        prefill: Prefill | None = None,
    ) -> None:
        """Create the ledger. The rows that do not fit into the network's set become the bank's."""
        self.store = create_scratch_store(folder, WRITE_BUFFER_BYTES)
        self.ledger = Ledger(NETWORK.genesis, self.store)
        self.account_ids = account_ids(accounts)
        records = build_level_records(self.ledger, NEWEST)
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
