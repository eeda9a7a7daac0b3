"""Measures what many blocked amounts and holds on a settlement account cost a validator.

The method is that of `ledger_cost`: real ledgers get the same blocks in turn, in one process.
"""

import gc
from collections import defaultdict
from collections.abc import Callable, Mapping
from itertools import product
from random import Random
from statistics import median
from typing import Any, Final

from benches.controlled_ledger import (
    HOUR_MS,
    BenchLedger,
    Records,
    account_ids,
    build_checked_body,
    build_transfer,
)
from benches.ledger_cost import Case, list_block_times, measure_rounds, open_ledgers
from benches.runner import BenchParser
from tallystick.contracts import Account
from tallystick.contracts.aml.measures.assessments import SCREENING
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.network.proofs.control_records import bank_role_key
from tallystick.network.proofs.governance_records import (
    ATTESTER,
    ROLE,
    SETTLEMENT_ACCOUNT,
    RoleRecord,
)
from tallystick.network.wire.bounds import POOLED_BLOCKS_MAX
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import Instruction, Leg, Restrict
from tallystick.network.wire.transactions.controls import LimitRow, RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.core.events import CheckedBody
from vectors.examples import CREATED_MS

BASELINES: Final = 10, 20
"""The counts to compare with. Only the second needs separate records."""
BLOCK_SIZE: Final = 5
"""Transactions per measured block. After ten, these blocks still fit into the controls record."""
_SETTLEMENT, _ATTESTER, _PAYEE = map(AccountId, account_ids(3))
_NOW_MS: Final = CREATED_MS + 500
_BLOCK: Final = int(RestrictionFlag.BLOCK_AMOUNT)
_ROWS: Final = LimitRow(SCREENING.number, 0, False, 0, REJECT), LimitRow(1, 0, False, 1, HOLD)
"""Screens every payment, and holds those above one cent."""


def build_roles(accounts: Mapping[bytes, Account]) -> Records:
    bank = accounts[_SETTLEMENT].participant
    return {
        bank_role_key(bank, role): ROLE.encode(RoleRecord(1, holder, 0, 0, b"", b""))
        for role, holder in ((SETTLEMENT_ACCOUNT, _SETTLEMENT), (ATTESTER, _ATTESTER))
    }


def _build_restriction(id_: bytes, **fields: Any) -> CheckedBody:
    fields |= {"holder": _SETTLEMENT, "whole_customer": False, "by_authority": False}
    return build_checked_body(Restrict, _ATTESTER, id_, _NOW_MS, **fields)


def build_block(name: bytes) -> CheckedBody:
    return _build_restriction(name, reference=name, add=_BLOCK, lift=0, asset="USD", amount_minor=1)


def build_lift(name: bytes) -> CheckedBody:
    return _build_restriction(name[::-1], reference=name, add=0, lift=_BLOCK)


def build_payment(name: bytes) -> CheckedBody:
    return build_transfer(_SETTLEMENT, _PAYEE, 1, name, _NOW_MS)


def build_hold(name: bytes) -> CheckedBody:
    terms = {"options": int(InstructionOption.MAY_HOLD), "settle_by_ms": _NOW_MS + HOUR_MS}
    legs = (Leg(_SETTLEMENT, _PAYEE, "USD", 2),)
    return build_checked_body(Instruction, _SETTLEMENT, name, _NOW_MS, legs=legs, **terms)


ACTIONS: Final[dict[str, Callable[[bytes], CheckedBody]]] = {
    "block": build_block,
    "lift": build_lift,
    "pay": build_payment,
}


def fill_account(ledger: BenchLedger, count: int, rng: Random) -> None:
    """Give the settlement account this many blocked amounts, and as many holds."""
    for start in range(0, count, 250):
        names = [rng.randbytes(32) for _ in range(min(250, count - start))]
        ledger.append_block(list(map(build_hold, names)), _NOW_MS)
        _, result = ledger.append_block(list(map(build_block, names)), _NOW_MS)
        if any(result.reasons) or ledger.count_pending_payments() != start + len(names):
            raise SystemExit("an amount was not blocked, or a payment was not held")


def measure_actions(count: int, rounds: int) -> dict[tuple[str, str], list[float]]:
    """Return the ledger's cost in µs per transaction and round, by action and count."""
    case, rng = Case(10, rows=_ROWS, prefill=build_roles), Random(1)
    costs = defaultdict[tuple[str, str], list[float]](list)
    with open_ledgers({str(size): case for size in (*BASELINES, count)}, 3) as ledgers:
        for size, ledger in ledgers.items():
            fill_account(ledger, int(size), rng)
        gc.freeze()
        for _ in range(rounds):
            names = [rng.randbytes(32) for _ in range(BLOCK_SIZE)]
            for action, build in ACTIONS.items():
                bodies = list(map(build, names))
                for size in rng.sample(list(ledgers), len(ledgers)):
                    elapsed_s, result = ledgers[size].append_block(bodies, _NOW_MS)
                    if any(result.reasons):
                        raise SystemExit(f"{action}: a transaction did not settle")
                    costs[action, size].append(elapsed_s * 1e6 / BLOCK_SIZE)
    return costs


def main(words: list[str]) -> int:
    """Compare a settlement account that has many blocked amounts and holds with one that has few,
    and a plain payment at level 10 with one at level 9.
    """
    parser = BenchParser("pooled", main.__doc__, has_json=False)
    parser.add_number("--count", 20_000, "blocked amounts, and holds", 1, POOLED_BLOCKS_MAX)
    parser.add_number("--rounds", 15, "number of large blocks, and tens of small ones, per case", 1)
    options = parser.parse_args(words)
    with open_ledgers({"9": Case(9), "10": Case(10)}, 200) as ledgers:
        plain, admission_us = measure_rounds(ledgers, list_block_times(_NOW_MS, options.rounds, 10))
    comparisons = {"plain, level 10 ÷ 9": (plain["10"], plain["9"])}
    costs = measure_actions(options.count, 10 * options.rounds)
    for action, size in product(ACTIONS, BASELINES):
        name = f"{action}, {options.count:,} ÷ {size}"
        comparisons[name] = costs[action, str(options.count)], costs[action, str(size)]
    print(f"{'case':30}{'ledger':>8}{'ratio':>8}{'with admission':>16}")
    for name, (measured, baseline) in comparisons.items():
        pairs = list(zip(measured, baseline, strict=True))
        ratio = median(cost / base for cost, base in pairs)
        total = median((cost + admission_us) / (base + admission_us) for cost, base in pairs)
        print(f"{name:30}{median(measured):8.1f}{ratio:8.3f}{total:16.3f}")
    return 0
