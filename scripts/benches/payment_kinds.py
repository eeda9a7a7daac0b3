"""Measure a validator's CPU time per payment, by transaction kind and protocol level.

The cases are Transfers, and Payments that settle immediately, between the customers of two banks.
The same 2,000 payments are admitted and executed for each case in turn, in one process, so that
other activity on the machine affects all cases equally. Consensus, disks and clients are measured
by `benches.settlement`.
"""

import gc
import statistics
import time
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from benches.runner import BenchParser
from tallystick.common.errors import require_present
from tallystick.contracts import (
    Account,
    BlockInput,
    build_genesis_state,
    check_block,
    execute_block,
)
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import build_upgrade_records
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_ids, encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from vectors.examples import CREATED_MS, ExampleNetwork, make_spend_key

PAYMENTS = 2_000
PAYERS = 200
CASES: dict[str, tuple[int, type[Transaction]]] = {
    "Transfer, level 2": (2, Transfer),
    "Transfer, level 3": (3, Transfer),
    "Payment, level 3": (3, Payment),
    "Transfer, level 6": (6, Transfer),
    "Transfer, level 7": (7, Transfer),
    "Transfer, level 8": (8, Transfer),
    "Transfer, level 9": (9, Transfer),
}
BASELINES = {f"Transfer, level {level}": f"Transfer, level {level - 1}" for level in (7, 8, 9)}
"""The case that a case is compared with, if that is not the first."""


@dataclass
class InMemoryState:
    """An in-memory ledger state for the contracts, with funded customers of two banks."""

    level: int
    accounts: dict[bytes, Account] = field(default_factory=dict)
    records: dict[bytes, bytes | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.network = ExampleNetwork()
        genesis_state = build_genesis_state(self.network.genesis)
        members = MEMBERSHIP.decode(require_present(genesis_state.records[MEMBERS_KEY], "members"))
        self.records = {
            **genesis_state.records,
            **build_upgrade_records(LEVELS[self.level], members),
        }
        banks = [ParticipantId(2 + index % 2) for index in range(PAYERS)]
        balances = (("USD", 10**9),)
        self.account_ids = [
            account_id(self.network.chain, banks[index], 1 + index) for index in range(PAYERS)
        ]
        for index, account in enumerate(self.account_ids):
            key = make_spend_key(1 + index).public_key.format()
            self.accounts[account] = Account(
                banks[index], 1 + index, 0, 1, (key,), balances, seed=bytes(16)
            )

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def find_used_ids(self, _keys: AbstractSet[bytes], _since_ms: int, /) -> dict[bytes, bytes]:
        return {}

    def find_rejected_without_id(self, _body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return frozenset()

    def read_window_entries(self, _start_ms: int, _begin: int, _end: int, /) -> Sequence[bytes]:
        return ()

    def payments(self, kind: type[Transaction]) -> list[bytes]:
        """Return signed payments of the given kind. Payers, payees and amounts are the same for
        every kind.
        """
        rng, ids, bodies = Random(1), self.account_ids, []
        fields: dict[str, Any] = {} if kind is Transfer else {"priority": 0, "request": ZERO}
        fields |= {"chain": self.network.chain, "lane": 0, "asset": "USD", "payload_root": ZERO}
        for number in range(PAYMENTS):
            payer, payee = rng.sample(range(PAYERS), 2)
            fields |= {"account": ids[payer], "id": number.to_bytes(32, "big")}
            fields |= {"creditor": ids[payee], "amount_minor": rng.randint(1, 500)}
            unsigned = kind(valid_until_ms=CREATED_MS + 30_000, **fields)
            bodies.append(encode(self.network.sign(unsigned, 1 + payer)))
        return bodies

    def block(self, bodies: Sequence[CheckedBody]) -> BlockInput:
        genesis = self.network.genesis
        block_fields = self.network.chain, 0, 1, CREATED_MS + 1_000
        return BlockInput(*block_fields, genesis.engine, genesis.parameters, bodies)


def measure_cpu_us(run_case: Callable[[], object]) -> float:
    """Run `run_case` and return its CPU time per payment in microseconds."""
    started_s = time.process_time()
    run_case()
    return (time.process_time() - started_s) * 1e6 / PAYMENTS


def main(words: list[str]) -> int:
    parser = BenchParser("kinds", __doc__, has_json=False)
    parser.add_number("--rounds", 40, "number of measurements per case", 1)
    rounds = parser.parse_args(words).rounds
    checker = BodyChecker(ExampleNetwork().genesis)
    states = {name: InMemoryState(level) for name, (level, _) in CASES.items()}
    admissions, blocks = {}, {}
    for name, (_, kind) in CASES.items():
        payments = states[name].payments(kind)
        admit = admissions[name] = partial(checker.check_all, payments, body_ids(payments))
        blocks[name] = states[name].block(
            [body for body in admit() if isinstance(body, CheckedBody)]
        )
    admission_us: dict[str, list[float]] = {name: [] for name in CASES}
    execution_us: dict[str, list[float]] = {name: [] for name in CASES}

    def execute_case(name: str) -> None:
        error = check_block(states[name], blocks[name])
        result = execute_block(states[name], blocks[name])
        if error is not None or len(result.reasons) != PAYMENTS or any(result.reasons):
            raise SystemExit(f"{name}: some payments did not settle")

    gc.disable()
    for round_number in range(rounds):
        for name in list(CASES)[:: 1 if round_number % 2 else -1]:
            execution_us[name].append(measure_cpu_us(partial(execute_case, name)))
            if round_number % 8 == 0:  # dominated by signature checks, which vary little
                admission_us[name].append(measure_cpu_us(admissions[name]))
        gc.collect()
    first_case = next(iter(CASES))
    print(f"CPU time per payment in µs, over {PAYMENTS} payments (in brackets: paired ratio)")
    for name in CASES:
        baseline = BASELINES.get(name, first_case)
        cells = [_format_cell(times, name, baseline) for times in (admission_us, execution_us)]
        print(f"{name:18} admitted {cells[0]}   executed {cells[1]}   baseline: {baseline}")
    return 0


def _format_cell(times: dict[str, list[float]], name: str, baseline: str) -> str:
    """Format a case's median time, and the median of its paired ratios to the case `baseline`."""
    ratio = statistics.median(
        case_us / baseline_us
        for case_us, baseline_us in zip(times[name], times[baseline], strict=True)
    )
    return f"{statistics.median(times[name]):6.2f} ({ratio:.3f})"
