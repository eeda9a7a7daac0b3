"""Each case of the benchmark of interfaces gets the right result for its small input."""

from contextlib import ExitStack, nullcontext

import pytest

from benches.interfaces.main import INTERFACES
from benches.interfaces.site import Site

SLOW_TO_START = ("command", "npm", "relay")
pytestmark = [pytest.mark.allow_lag, pytest.mark.real_exec]


@pytest.fixture(scope="module")
def site(sandbox):
    with ExitStack() as resources:
        site = Site(sandbox, resources)
        site.stopwatch = nullcontext()
        yield site


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.long] if name in SLOW_TO_START else [])
        for name in INTERFACES
    ],
)
def test_every_case_gets_the_right_results(site, name):
    interface = INTERFACES[name]
    if reason := interface.find_missing():
        pytest.skip(reason)
    counts = {feature: measure(site, feature.small) for feature, measure in interface.cases.items()}
    assert counts == {feature: feature.small for feature in interface.cases}
