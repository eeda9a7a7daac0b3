"""The conformance test for the histories of controls, instructions and queues."""

from collections.abc import Iterator

import pytest

from tests.lifecycle import conformance
from tests.lifecycle.harness import LifecycleHarness
from tests.lifecycle.histories import SLOW_HISTORIES
from tests.selection import get_parameters

CI_NAMES = (
    "frozen payer",
    "seized",
    "split held and released",
    "deal settled",
    "redeemed",
    "netted",
)
"""CI plays further histories on the production network."""


@pytest.fixture(scope="module")
def harness(request, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LifecycleHarness]:
    items = (item for item in request.session.items if item.module is request.module)
    names = {get_parameters(item)["history"] for item in items}
    histories = [history for history in SLOW_HISTORIES if history.name in names]
    with conformance.run_histories(
        tmp_path_factory.mktemp("lifecycle") / "net", histories
    ) as running:
        yield running


@pytest.mark.parametrize(
    ("interface", "history"),
    conformance.mark_long_histories(conformance.sender_cases(SLOW_HISTORIES), CI_NAMES),
)
def test_sender_reports_outcomes_and_pays_once(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_sender(harness, interface, history)


@pytest.mark.parametrize(
    ("interface", "history"),
    conformance.mark_long_histories(conformance.reader_cases(SLOW_HISTORIES), CI_NAMES),
)
def test_reader_reports_status_amounts_and_balances(
    harness: LifecycleHarness, interface: str, history: str
) -> None:
    conformance.check_reader(harness, interface, history)
