"""Measure a validator's CPU time per payment, by transaction kind and protocol level.

The cases are Transfers, and Payments that settle immediately, between the customers of two banks.
The same 2,000 payments are admitted and executed for each case in turn, in one process, so that
other activity on the machine affects all cases equally. Consensus, disks and clients are measured
by `benches.settlement`.
"""

import argparse
import gc
import statistics
import time
from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from random import Random
from typing import Any

from tallystick.contracts import Account, BlockInput, check_block, execute_block, first_state
from tallystick.contracts.protocol_levels import LEVELS
from tallystick.contracts.state import MEMBERS_KEY, MEMBERSHIP
from tallystick.contracts.upgrade import records_of
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import present
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId, PaymentId
from tallystick.network.wire.transactions import Payment, Transaction, Transfer
from tallystick.network.wire.transactions.codec import body_ids, encode
from tallystick.node.core.events import CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker
from vectors.examples import CREATED_MS, Network, spend_key, witness_of

PAYMENTS = 2_000
PAYERS = 200
CASES: dict[str, tuple[int, type[Transaction]]] = {
    "Transfer, level 2": (2, Transfer),
    "Transfer, level 3": (3, Transfer),
    "Payment, level 3": (3, Payment),
    "Transfer, level 6": (6, Transfer),
    "Transfer, level 7": (7, Transfer),
}
BASELINES = {"Transfer, level 7": "Transfer, level 6"}
"""The case that a case is compared with, if that is not the first."""


@dataclass
class InMemoryState:
    """An in-memory ledger state for the contracts, with funded customers of two banks."""

    level: int
    accounts: dict[bytes, Account] = field(default_factory=dict)
    records: dict[bytes, bytes | None] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.network = Network()
        first = first_state(self.network.genesis)
        members = MEMBERSHIP.decode(present(first.records[MEMBERS_KEY], "members"))
        self.records = {**first.records, **records_of(LEVELS[self.level], members)}
        banks, money = [ParticipantId(2 + at % 2) for at in range(PAYERS)], (("USD", 10**9),)
        self.names = [account_id(self.network.chain, banks[at], 1 + at) for at in range(PAYERS)]
        for at, name in enumerate(self.names):
            key = spend_key(1 + at).public_key.format()
            self.accounts[name] = Account(banks[at], 1 + at, 0, 1, (key,), money, seed=bytes(16))

    def account(self, account: bytes, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> bytes | None:
        return self.records.get(key)

    def taken(self, _keys: AbstractSet[bytes], _since_ms: int, /) -> dict[bytes, bytes]:
        return {}

    def rejected_without_id(self, _body_ids: AbstractSet[bytes], /) -> AbstractSet[bytes]:
        return frozenset()

    def consumed(self, _start_ms: int, _begin: int, _end: int, /) -> Sequence[bytes]:
        return ()

    def payments(self, kind: type[Transaction]) -> list[bytes]:
        """Return signed payments of the given kind. Payers, payees and amounts are the same for
        every kind.
        """
        draw, chain = Random(1), self.network.chain
        digest = Digester(Domain(chain, self.network.hash)).digest
        raws = []
        for number in range(PAYMENTS):
            payer, payee = draw.sample(range(PAYERS), 2)
            own: dict[str, Any] = (
                {"settle_by_ms": 0} if kind is Transfer else {"priority": 0, "request": bytes(32)}
            )
            draft: dict[str, Any] = {
                "chain": chain,
                "lane": 0,
                "account": AccountId(self.names[payer]),
                "id": PaymentId(number.to_bytes(32, "big")),
                "valid_until_ms": CREATED_MS + 30_000,
                "payload_root": bytes(32),
                "creditor": AccountId(self.names[payee]),
                "asset": "USD",
                "amount_minor": draw.randint(1, 500),
            }
            unsigned = kind(**draft, **own)
            signed = (witness_of(1 + payer, digest(unsigned)),)
            raws.append(encode(kind(**draft, **own, witnesses=signed)))
        return raws

    def block(self, bodies: Sequence[CheckedBody]) -> BlockInput:
        genesis = self.network.genesis
        place = self.network.chain, 0, 1, CREATED_MS + 1_000
        return BlockInput(*place, genesis.engine, genesis.parameters, bodies)


def measured(case: Callable[[], object]) -> float:
    """Run `case` and return its CPU time per payment in microseconds."""
    began = time.process_time()
    case()
    return (time.process_time() - began) * 1e6 / PAYMENTS


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench kinds", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=40, help="number of measurements per case")
    rounds = parser.parse_args(words).rounds
    towns = {name: InMemoryState(level) for name, (level, _) in CASES.items()}
    raws = {name: towns[name].payments(kind) for name, (_, kind) in CASES.items()}
    checker = BodyChecker(Network().genesis)
    blocks = {}
    for name, mine in raws.items():
        bodies = [each for each in checker.check_all(mine, body_ids(mine)) if isinstance(each, CheckedBody)]  # fmt: skip
        blocks[name] = towns[name].block(bodies)
    admitted: dict[str, list[float]] = {name: [] for name in CASES}
    executed: dict[str, list[float]] = {name: [] for name in CASES}

    def execute(name: str) -> None:
        fault = check_block(towns[name], blocks[name])
        result = execute_block(towns[name], blocks[name])
        if fault is not None or len(result.reasons) != PAYMENTS or any(result.reasons):
            raise SystemExit(f"{name}: some payments did not settle")

    gc.disable()
    for at in range(rounds):
        for name in list(CASES)[:: 1 if at % 2 else -1]:
            executed[name].append(measured(lambda name=name: execute(name)))  # type: ignore[misc]
            if at % 8 == 0:  # dominated by signature checks, which vary little
                mine = raws[name]
                ids = body_ids(mine)
                admitted[name].append(measured(lambda m=mine, i=ids: checker.check_all(m, i)))  # type: ignore[misc]
        gc.collect()
    first = next(iter(CASES))
    print(f"CPU time per payment in µs, over {PAYMENTS} payments (in brackets: paired ratio)")
    for name in CASES:
        baseline = BASELINES.get(name, first)
        cells = [_cell(times, name, baseline) for times in (admitted, executed)]
        print(f"{name:18} admitted {cells[0]}   executed {cells[1]}   baseline: {baseline}")
    return 0


def _cell(times: dict[str, list[float]], name: str, first: str) -> str:
    """Format a case's median time, and the median of its paired ratios to the case `first`."""
    ratio = statistics.median(
        mine / other for mine, other in zip(times[name], times[first], strict=True)
    )
    return f"{statistics.median(times[name]):6.2f} ({ratio:.3f})"
