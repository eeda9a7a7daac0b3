"""Every interface reports the same status, amounts and balances for every payment history."""

from collections.abc import Iterator

import pytest

from tests.lifecycle import conformance
from tests.lifecycle.histories import HISTORIES
from tests.lifecycle.scene import Scene


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    with conformance.played(tmp_path_factory.mktemp("lifecycle") / "net", HISTORIES) as played:
        yield played


@pytest.mark.parametrize(("interface", "history"), conformance.sender_cases(HISTORIES))
def test_a_sender_reports_the_response_and_the_outcome_and_pays_once(
    scene: Scene, interface: str, history: str
) -> None:
    conformance.check_sender(scene, interface, history)


@pytest.mark.parametrize(("interface", "history"), conformance.reader_cases(HISTORIES))
def test_a_reader_reports_status_amounts_and_balances(
    scene: Scene, interface: str, history: str
) -> None:
    conformance.check_reader(scene, interface, history)
