"""The conformance test for the further histories of protocol levels 4 to 6."""

from collections.abc import Iterator

import pytest

from tests.lifecycle import conformance
from tests.lifecycle.harness import LifecycleHarness
from tests.lifecycle.histories import SLOW_HISTORIES


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LifecycleHarness]:
    with conformance.run_histories(
        tmp_path_factory.mktemp("lifecycle") / "net", SLOW_HISTORIES
    ) as running:
        yield running


@pytest.mark.parametrize(("interface", "history"), conformance.sender_cases(SLOW_HISTORIES))
def test_sender_reports_outcomes_and_pays_once(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_sender(harness, interface, history)


@pytest.mark.parametrize(("interface", "history"), conformance.reader_cases(SLOW_HISTORIES))
def test_reader_reports_status_amounts_and_balances(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_reader(harness, interface, history)
