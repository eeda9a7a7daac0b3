"""The conformance test on a consortium of separate institutions, for a bank admitted later.

The network is founded with the ceremony's commands. Each bank uses only its own folder, tokens,
node and books service. The readers are asked after every validator has pruned the payments' blocks.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from localnet.consortium import Consortium
from localnet.network import BUSY_S
from tallystick.cli.bootstrap.network_runner import NetworkRunner, limit_logging_to_errors
from tests.lifecycle import conformance
from tests.lifecycle.harness import (
    ISSUER,
    MARKER_ASSET,
    PAYEE_BANK,
    PAYER_BANK,
    LifecycleHarness,
    Site,
)
from tests.lifecycle.histories import ASSET, HISTORIES, SLOW_HISTORIES, History

pytestmark = pytest.mark.timeout(1_200)


@dataclass(frozen=True)
class Run:
    """One network and the histories that are played on it."""

    histories: tuple[History, ...]
    validity_s: int
    """The longest validity of a transaction. A block can be pruned after twice this time."""
    founders: tuple[str, ...] = (ISSUER, "bank-c", "bank-d")
    engine: str = "pbft"
    is_pruned: bool = True


ALL_HISTORIES = {history.name: history for history in (*HISTORIES, *SLOW_HISTORIES)}
STILL_HELD = ALL_HISTORIES.pop("still held")
"""Its block cannot be pruned while it is held."""
QUICK_NAMES = ("settled", "captured in part", "queued and settled")


class BooksRunner(NetworkRunner):
    """Runs one party's books service in this process. Its node is a separate process."""

    def start(self) -> None:
        self._thread.start()


@pytest.fixture(scope="class")
def harness(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LifecycleHarness]:
    run, consortium = request.cls.run, Consortium(tmp_path_factory.mktemp("consortium"))
    limit_logging_to_errors()
    with ExitStack() as stack:
        stack.callback(consortium.stop)
        conformance.extend_timeouts(stack)
        assets = f"--asset={ASSET}", f"--asset={MARKER_ASSET}"
        timing = "--window=1", f"--validity={run.validity_s}"
        consortium.found(
            run.founders,
            [ISSUER],
            1,
            ["--name=lifecycle", f"--engine={run.engine}", *assets, *timing],
        )
        sites = {}
        for bank in (ISSUER, PAYEE_BANK, PAYER_BANK):
            if bank not in run.founders:
                consortium.make_validator(consortium.admit(bank))
            runner = BooksRunner(consortium.parties[bank].folder)
            runner.start()
            stack.callback(runner.close)
            sites[bank] = Site(runner, consortium.parties[bank])
        harness = conformance.play_histories(stack, sites, run.histories, has_short_holds=True)
        if run.is_pruned:
            # Pruning starts only now, because each new books database must index from block 1.
            consortium.start_pruning()
            consortium.wait_until_pruned(harness.height, 2 * run.validity_s + BUSY_S)
            harness.is_pruned = True
        yield harness


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    is_sender_test = "sender" in metafunc.function.__name__
    list_cases = conformance.sender_cases if is_sender_test else conformance.reader_cases
    metafunc.parametrize(("interface", "history"), list_cases(metafunc.cls.run.histories))


class ConformanceChecks:
    """The checks. Each subclass runs them on a network of its own."""

    run: Run

    def test_sender_reports_outcomes_and_pays_once(
        self, harness: LifecycleHarness, interface: str, history: str
    ) -> None:
        conformance.check_sender(harness, interface, history)

    def test_reader_reports_status_amounts_and_balances(
        self, harness: LifecycleHarness, interface: str, history: str
    ) -> None:
        conformance.check_reader(harness, interface, history)


class TestAdmittedPayer(ConformanceChecks):
    run = Run(tuple(ALL_HISTORIES[name] for name in QUICK_NAMES), 20, (ISSUER, PAYEE_BANK), "raft")


@pytest.mark.rotating(one_in=24, group="all histories")
class TestAdmittedPayerAndPayee(ConformanceChecks):
    run = Run(tuple(ALL_HISTORIES.values()), 60)


@pytest.mark.rotating(one_in=12, group="still held")
class TestPaymentThatStaysHeld(ConformanceChecks):
    run = Run((STILL_HELD,), 86_400, (ISSUER, PAYEE_BANK), "raft", is_pruned=False)
