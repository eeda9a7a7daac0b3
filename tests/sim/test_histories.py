"""Tests for the history checker, using published histories with known results, short examples, and
simulated client histories with and without an altered response.
"""

import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.ids import BodyId
from tests.sim.checkers import Violation
from tests.sim.histories import (
    REFUSED,
    UNKNOWN,
    Operation,
    bank_model,
    is_strictly_serialisable,
    key_value_model,
    register_model,
)
from tests.sim.plan import Engine, build_plan
from tests.sim.run import Simulation

# -- the published histories -----------------------------------------------------------------------

_JEPSEN = re.compile(r"^INFO\s+jepsen\.util - (\d+)\s+:(\w+)\s+:(\w+)\s+(.*)$")
_KV = re.compile(
    r':process (\d+), :type :(\w+), :f :(\w+), :key "([^"]*)", :value (?:"([^"]*)"|nil)'
)


def parse_jepsen_log(lines: list[str]) -> list[Operation]:
    """Parse a Jepsen log of an etcd register. A failed comparison is a response, and a write that
    timed out may take effect at any later time.
    """
    pending: dict[str, tuple[int, tuple[Any, ...]]] = {}
    operations: list[Operation] = []
    for line_number, line in enumerate(lines):
        match = _JEPSEN.match(line.strip())
        if match is None:
            continue
        process, kind, operation_name, value = match.groups()
        if kind == "invoke":
            numbers = [
                None if token == "nil" else int(token) for token in re.findall(r"nil|\d+", value)
            ]
            pending[process] = (
                line_number,
                (operation_name, *numbers) if operation_name != "read" else ("read",),
            )
            continue
        invoked, call = pending.pop(process)
        if kind == "ok":
            response: Any = UNKNOWN
            if operation_name == "read":
                response = (None if value == "nil" else int(value),)
            elif operation_name == "cas":
                response = "swapped"
            operations.append(Operation(invoked, line_number, call, response))
        elif kind == "fail" and operation_name == "cas" and "timed-out" not in value:
            operations.append(Operation(invoked, line_number, call, REFUSED))
        elif kind == "info" and operation_name != "read":
            operations.append(Operation(invoked, None, call))
    operations.extend(
        Operation(invoked, None, call) for invoked, call in pending.values() if call != ("read",)
    )
    return operations


def parse_kv_log(lines: list[str]) -> list[list[Operation]]:
    """Parse a key-value store's log into one history per key."""
    pending: dict[str, tuple[int, str, tuple[Any, ...]]] = {}
    histories: dict[str, list[Operation]] = {}
    for line_number, line in enumerate(lines):
        match = _KV.search(line)
        if match is None:
            continue
        process, kind, operation_name, key, value = match.groups()
        if kind == "invoke":
            pending[process] = (
                line_number,
                key,
                ("get",) if operation_name == "get" else (operation_name, value),
            )
        else:
            invoked, key, call = pending.pop(process)
            response = value if operation_name == "get" else UNKNOWN
            histories.setdefault(key, []).append(Operation(invoked, line_number, call, response))
    for invoked, key, call in pending.values():
        if call != ("get",):
            histories.setdefault(key, []).append(Operation(invoked, None, call))
    return [histories[key] for key in sorted(histories)]


def test_checker_agrees_with_published_verdicts(shared_vectors: Path) -> None:
    folder = shared_vectors / "histories"
    verdicts = json.loads((folder / "verdicts.json").read_text())
    assert len(verdicts) > 60
    for name, expected in verdicts.items():
        lines = (folder / name).read_text().splitlines()
        if expected["model"] == "register":
            operations = parse_jepsen_log(lines)
            is_serialisable = is_strictly_serialisable(operations, (None,), register_model)
        else:
            histories = parse_kv_log(lines)
            operations = [operation for history in histories for operation in history]
            is_serialisable = all(
                is_strictly_serialisable(history, "", key_value_model) for history in histories
            )
        if expected["linearizable"] is None:
            assert operations == []
        else:
            assert is_serialisable == expected["linearizable"], name


# -- short examples --------------------------------------------------------------------------------


def test_stale_read_after_completed_write_is_detected() -> None:
    write = Operation(1, 2, ("write", 7))
    assert not is_strictly_serialisable(
        [write, Operation(3, 4, ("read",), (None,))], (None,), register_model
    )
    assert is_strictly_serialisable(
        [write, Operation(3, 4, ("read",), (7,))], (None,), register_model
    )
    overlapping = replace(write, returned=5)
    assert is_strictly_serialisable(
        [overlapping, Operation(3, 4, ("read",), (None,))], (None,), register_model
    )


def test_unacknowledged_write_may_apply_but_not_revert() -> None:
    pending_write = Operation(1, None, ("write", 7))
    old_read, new_read = Operation(3, 4, ("read",), (None,)), Operation(5, 6, ("read",), (7,))
    assert is_strictly_serialisable([pending_write, old_read, new_read], (None,), register_model)
    flipped = [pending_write, Operation(3, 4, ("read",), (7,)), Operation(5, 6, ("read",), (None,))]
    assert not is_strictly_serialisable(flipped, (None,), register_model)


def test_double_spend_is_not_serialisable() -> None:
    first = Operation(1, 10, ("transfer", "a", "b", "USD", 6), "settled")
    second = Operation(2, 9, ("transfer", "a", "c", "USD", 6), "settled")
    assert not is_strictly_serialisable([first, second], ((("a", "USD"), 10),), bank_model)
    refused = replace(second, answer=REFUSED)
    assert is_strictly_serialisable([first, refused], ((("a", "USD"), 10),), bank_model)
    assert not is_strictly_serialisable([first, refused], ((("a", "USD"), 12),), bank_model)


# -- a simulated network's clients -----------------------------------------------------------------


def run_short_simulation(seed: int, engine: Engine) -> Simulation:
    """Return a short run with few clients, so that the search over all orders finishes quickly."""
    plan = build_plan(seed, engine)
    simulation = Simulation(
        replace(plan, chaos_ms=3_000, submissions_every_ms=60, bodies_per_submission=1)
    )
    simulation.run_fault_phase()
    simulation.run_recovery_phase()
    simulation.run_final_checks()
    return simulation


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    ("engine", "seed"), [("pbft", 2), ("pbft", 10_004), ("raft", 4), ("raft", 6)]
)
def test_simulated_client_history_is_strictly_serialisable(engine: Engine, seed: int) -> None:
    history = run_short_simulation(seed, engine).world.history
    operations = history.list_operations("USD")
    end = 10**9
    balances = history.model.balances
    accounts = [account for account, asset in history.known_balances if asset == "USD"]
    for index, account in enumerate(accounts):
        amount = balances.get((account, "USD"), 0)
        timestamp = end + 2 * index
        operations.append(Operation(timestamp, timestamp + 1, ("read", account, "USD"), amount))
    assert len(operations) > 10
    assert {operation.answer for operation in operations} >= {"settled", REFUSED}
    assert history.reads > 10
    assert is_strictly_serialisable(operations, (), bank_model)
    last = operations[-1]
    tampered = [*operations[:-1], replace(last, answer=last.answer + 1)]
    assert not is_strictly_serialisable(tampered, (), bank_model)


def test_real_time_order_violation_is_detected() -> None:
    history = run_short_simulation(2, "pbft").world.history
    bodies = sorted(history.answered, key=lambda body: history.model.bodies.get(body, (0, 0)))
    earlier = next(body for body in bodies if body in history.model.bodies)
    later: BodyId = next(
        body
        for body in history.asked
        if history.asked[body] > history.answered[earlier] and body in history.model.bodies
    )
    positions = history.model.bodies
    positions[earlier], positions[later] = positions[later], positions[earlier]
    with pytest.raises(Violation, match="I9"):
        history.check()


def test_stale_or_wrong_balance_read_is_detected() -> None:
    simulation = run_short_simulation(2, "pbft")
    history, host = simulation.world.history, simulation.world.honest_hosts[0]
    assert host.core is not None
    account, asset = history.known_balances[0]
    history.read(host.name, host.core.ledger, account, asset)
    history.told[host.name] = host.core.ledger.height + 1
    with pytest.raises(Violation, match="I9"):
        history.read(host.name, host.core.ledger, account, asset)
    history.told.clear()
    history._balance_history[account, asset].append((host.core.ledger.height, -1))
    with pytest.raises(Violation, match="I9"):
        history.read(host.name, host.core.ledger, account, asset)
