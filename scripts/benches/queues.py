"""Measure what empty and full queues add to a validator's cost per plain payment.

Each case is a real ledger on an encrypted store, as in `benches.controls`, and all cases get the
same blocks in turn. In the cases with full queues, every bank also receives a cent in every block.
Passes run in some blocks only, so the ratios compare total CPU time and not medians.
"""

import argparse
import statistics
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Final

from msgspec.structs import replace

from benches.controlled_ledger import (
    HOUR_MS,
    NETWORK,
    BenchLedger,
    build_checked_body,
    build_random_transfers,
    measure_rounds,
)
from benches.payment_kinds import PAYMENTS
from tallystick.contracts import Account, BlockResult
from tallystick.network.proofs.receipts import OUTCOME, Status
from tallystick.network.wire import bounds
from tallystick.network.wire.errors import require_present
from tallystick.network.wire.transactions import Instruction, Leg, Transfer
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.core.events import CheckedBody
from vectors.examples import CREATED_MS

ACCOUNTS: Final = 200
FIRST_BANK: Final = 100
BASELINE: Final = "level 5"

CASES: Final[dict[str, tuple[int, Callable[[Random], int] | None]]] = {
    BASELINE: (5, None),
    "level 5 again": (5, None),
    "level 6, empty queues": (6, None),
    "full queues, no funds": (6, lambda draw: draw.randint(1_000, 9_000)),
    "full queues, a cent settles": (6, lambda _: 1),
}
"""Each case's protocol level, and how it draws the amount of a queued payment."""


def add_banks(bench: BenchLedger, count: int) -> list[bytes]:
    """Add the root accounts of banks without funds, and return their ids."""
    template_account = require_present(
        bench.ledger.account(bench.account_ids[0]), "the benchmark has no accounts"
    )
    roots: dict[bytes, Account] = {
        NETWORK.account(bank): replace(template_account, participant=bank, serial=0, balances=())
        for bank in range(FIRST_BANK, FIRST_BANK + count)
    }
    bench.ledger.state.initialize(BlockResult(roots, {}, [], [], {}, [], {}))
    bench.store.write([bench.ledger.rows.drain()])
    return list(roots)


def fill_queues(
    bench: BenchLedger, roots: list[bytes], draw_amount: Callable[[Random], int]
) -> None:
    """Fill every bank's queue. Each bank pays only later ones, so nothing offsets."""
    rng = Random(2)
    now_ms = CREATED_MS + 500
    batch_size = bounds.QUEUE_PAYMENTS_MAX // 2
    terms = {"options": InstructionOption.MAY_QUEUE.value, "settle_by_ms": now_ms + HOUR_MS}
    for index, root in [*enumerate(roots)] * 2:
        payees = [*roots[index + 1 :], bench.account_ids[0]]
        legs = [Leg(root, rng.choice(payees), "USD", draw_amount(rng)) for _ in range(batch_size)]  # type: ignore[arg-type]  # the ids are plain bytes
        bodies = [
            build_checked_body(Instruction, root, rng.randbytes(32), now_ms, legs=(leg,), **terms)
            for leg in legs
        ]
        outcomes = bench.append_block(bodies, now_ms)[1].outcomes
        if any(OUTCOME.decode_trusted(encoded).status != Status.QUEUED for encoded in outcomes):
            raise SystemExit("a payment was not queued")


def measure_cases(
    benches: dict[str, BenchLedger], roots: list[bytes], rounds: int, block_ms: int
) -> tuple[dict[str, list[float]], float]:
    """Return each case's ledger cost per round, and the cost of admission, in µs per payment."""
    account_ids = benches[BASELINE].account_ids

    def build_block(rng: Random, round_number: int) -> tuple[list[CheckedBody], int]:
        now_ms = CREATED_MS + 2_000 + block_ms * round_number
        cent = {"asset": "USD", "amount_minor": 1}
        bodies = build_random_transfers(rng, account_ids, PAYMENTS - len(roots), now_ms) + [
            build_checked_body(
                Transfer, account_ids[0], rng.randbytes(32), now_ms, creditor=root, **cent
            )
            for root in roots
        ]
        return bodies, now_ms

    return measure_rounds(benches, rounds, build_block)


def print_report(
    benches: dict[str, BenchLedger], costs: dict[str, list[float]], admission_us: float
) -> None:
    print(f"CPU time per Transfer in µs. Admission costs {admission_us:.1f} in every case.")
    print(
        f"{'case':30}{'ledger':>8}{'rate':>8}{'with admission':>16}{'passes':>8}{'slowest block':>15}"
    )
    base_us = statistics.fmean(costs[BASELINE])
    for name, round_costs in costs.items():
        case_us = statistics.fmean(round_costs)
        passes = benches[name].ledger.state.netting_totals
        ledger_ratio, total_ratio = (
            (base_us + fixed_us) / (case_us + fixed_us) for fixed_us in (0.0, admission_us)
        )
        print(
            f"{name:30}{case_us:8.1f}{ledger_ratio:8.3f}{total_ratio:16.3f}{passes['USD', 'passes']:8}"
            f"{max(round_costs) * PAYMENTS / 1_000:12.0f} ms"
        )


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench queues", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=60, help="number of blocks per case")
    parser.add_argument("--banks", type=int, default=20, help="number of banks with a full queue")
    parser.add_argument(
        "--block-ms", type=int, default=200, help="block time between two blocks of 2,000 payments"
    )
    options = parser.parse_args(words)
    if min(options.rounds, options.banks, options.block_ms) < 1 or options.banks > PAYMENTS // 2:
        parser.error("every option must be at least 1, and --banks at most 1,000")
    with tempfile.TemporaryDirectory(prefix="tallystick-queues-") as folder, ExitStack() as stack:
        benches, roots = {}, []
        for name, (level, draw_amount) in CASES.items():
            benches[name] = bench = BenchLedger(Path(folder, name), level, ACCOUNTS)
            stack.enter_context(closing(bench.store))
            roots = add_banks(bench, options.banks)
            if draw_amount is not None:
                fill_queues(bench, roots, draw_amount)
        print_report(benches, *measure_cases(benches, roots, options.rounds, options.block_ms))
    return 0
