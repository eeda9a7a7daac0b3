"""Founds the production network once in each form, for all tests of this folder.

The lifecycle histories are played first, and are read last, when their blocks have been pruned. The
other tests run in between. With TALLYSTICK_TEST_PRUNING=no, nothing waits for pruning.
TALLYSTICK_TEST_FORM selects one form, so that two processes can share the work.
"""

import os
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path
from typing import NamedTuple

import pytest

from localnet.waiting import DEFAULT_TIMEOUT_S, TIMEOUT_S

pytest.register_assert_rewrite(
    *(f"tests.lifecycle.{name}" for name in ("actions", "conformance", "readers", "senders")),
    *(f"tests.production.{name}" for name in ("hub_sender", "instant_checks", "lifecycle_run")),
)

from localnet.consortium import Consortium  # noqa: E402
from localnet.production import PRUNING_VALIDITY_S, ProductionNetwork  # noqa: E402
from stage_plans import PRODUCTION_FORMS  # noqa: E402
from tests.lifecycle.harness import LifecycleHarness  # noqa: E402
from tests.production.lifecycle_run import play_histories, start_webhook_receiver  # noqa: E402
from tests.production.rejected_file import RejectedFile, pay_unfunded_file  # noqa: E402
from tests.selection import get_parameters, group_by_function, select_for_ci  # noqa: E402

FORMS = PRODUCTION_FORMS
ONLY_FORM = os.environ.get("TALLYSTICK_TEST_FORM")
WAITS_FOR_PRUNING = os.environ.get("TALLYSTICK_TEST_PRUNING") != "no"
VALIDITY_S = round(PRUNING_VALIDITY_S * TIMEOUT_S / DEFAULT_TIMEOUT_S)
"""The tests' staff must decide a hold before it expires, so a slower machine gets longer holds."""
TEST_TIMEOUT_S = 20 * TIMEOUT_S
"""The first test of each form also founds the network, and waits until it has pruned."""


class Deployment(NamedTuple):
    network: ProductionNetwork
    harness: LifecycleHarness | None
    rejected_files: list[RejectedFile]


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None]:
    """Run the tests form by form, whatever order other plugins have chosen."""
    if ONLY_FORM and config.option.select == "ci":
        check_both_forms([item for item in items if item.path.parent == Path(__file__).parent])
    yield
    positions = [
        index for index, item in enumerate(items) if item.path.parent == Path(__file__).parent
    ]
    own_items = sorted(
        (items[index] for index in positions),
        key=lambda item: (
            FORMS.index(get_form(item)),
            item.path.name == "test_new_bank.py",
            item.path.name == "test_volume.py",
            "harness" in item.fixturenames,
        ),
    )
    for index, item in zip(positions, own_items, strict=True):
        item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_S))
        items[index] = item
    if ONLY_FORM:
        omitted = {item for item in own_items if get_form(item) != ONLY_FORM}
        items[:] = [item for item in items if item not in omitted]


def check_both_forms(items: list[pytest.Item]) -> None:
    """CI runs only one form, so each function needs a fixed case in both."""
    for cases in group_by_function(items).values():
        if {get_form(case) for case in select_for_ci(cases)} != set(FORMS):
            raise pytest.UsageError(f"{cases[0].nodeid} needs a fixed case in each form.")


def get_form(item: pytest.Item) -> str:
    return get_parameters(item).get("deployment", FORMS[0])


@pytest.fixture(scope="session", params=FORMS)
def deployment(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Deployment]:
    """Start the network, and play the histories that the selected tests ask about."""
    network = ProductionNetwork(
        Consortium(tmp_path_factory.mktemp(request.param)),
        is_confidential=request.param == "confidential",
        validity_s=VALIDITY_S if WAITS_FOR_PRUNING else 86_400,
        may_install="TALLYSTICK_SERVICES" in os.environ,
    )
    lifecycle_items = [
        item
        for item in request.session.items
        if "harness" in item.fixturenames
        and get_parameters(item).get("deployment") == request.param
    ]
    with ExitStack() as stack:
        stack.callback(network.stop)
        network.found()
        receiver = start_webhook_receiver(stack, network)
        network.start_unfunded_banks(
            {"webhooks": [receiver.address], "fund_customer_returns": True}
        )
        rejected_files = []
        if any("rejected_files" in item.fixturenames for item in request.session.items):
            rejected_files = [pay_unfunded_file(*pair) for pair in permutations(network.banks)]
        network.fund_banks()
        names = {get_parameters(item).get("history", "settled") for item in lifecycle_items}
        harness = play_histories(stack, network, receiver, names) if names else None
        if WAITS_FOR_PRUNING:
            network.wait_until_pruned()
        yield Deployment(network, harness, rejected_files)


@pytest.fixture
def production(deployment: Deployment) -> ProductionNetwork:
    """The running network. Its validators have pruned their first blocks."""
    return deployment.network


@pytest.fixture
def rejected_files(deployment: Deployment) -> dict[str, RejectedFile]:
    """Each bank's rejected payment file, once the validators have pruned its block."""
    if WAITS_FOR_PRUNING:
        deployment.network.wait_until_pruned(deployment.rejected_files[-1].height)
    return {file.payer.name: file for file in deployment.rejected_files}


@pytest.fixture
def harness(deployment: Deployment) -> LifecycleHarness:
    """The lifecycle histories, once the validators have pruned their blocks."""
    if WAITS_FOR_PRUNING and not deployment.harness.is_pruned:
        deployment.network.wait_until_pruned(deployment.harness.height)
        deployment.harness.is_pruned = True
    return deployment.harness
