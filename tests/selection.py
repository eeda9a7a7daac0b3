"""A pytest plugin that selects the cases of a run, and fails if CI would omit a test function.

`--select=quick` takes the essential tests and the cheapest others (`scripts/recorded_costs.py`).
`--select=ci` takes every test function, and a share of the cases marked `rotating`. Without the
option, every case runs. See docs/internals/testing.md.
"""

import hashlib
import os
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import recorded_costs
from recorded_costs import ROOT

ESSENTIAL_TESTS = (
    "tests/e2e/test_readme.py",
    "tests/e2e/test_quickstart.py::test_quickstart_prints_documented_output_and_survives_a_restart",
    "tests/e2e/test_kill.py::test_network_settles_under_new_leader_after_kill",
    "tests/e2e/test_payment_hub.py::test_guide_commands_settle_payments_between_gateways",
    "tests/vectors/levels/test_golden_histories.py",
)
"""The files and functions that the quick run includes, whatever they cost."""
LONG_TESTS = {
    "tests/e2e/test_fresh_system.py::test_readme_quickstart_settles_on_fresh_debian": (
        "installs two Debian systems, and the project in each"
    ),
    "tests/e2e/test_fresh_system.py::test_operator_guide_turns_bare_machine_into_validator": (
        "needs the same two systems, and installs the project a second time"
    ),
    "tests/e2e/test_fresh_system.py::test_storage_tests_pass_with_compiled_leveldb": (
        "needs the same two systems"
    ),
    "tests/operations/test_operations.py::"
    "test_payments_settle_once_through_routine_work_and_outages": (
        "founds a production network, and waits twice until it has pruned"
    ),
}
"""The functions and cases that CI omits, with the reason why each needs more than five minutes."""
LONG_TESTS_MAX = 10
NEVER_ROTATED = ("tests/vectors/", "tests/e2e/test_released_data.py")
"""Published vectors, golden histories and released data."""
OPTIONAL = pytest.StashKey[bool]()
"""Set on a rotating case whose function also has another case in the run."""


class Rotation(NamedTuple):
    """The arguments of the marker `rotating`."""

    one_in: int = 4
    """A case runs on about one commit in this many."""
    group: str = ""
    """The cases of a file that name the same group run together, because they share a fixture."""


def rotate_after(cases: Iterable[Any], fixed_count: int, one_in: int = 4) -> list[Any]:
    """Return parameters for `parametrize`, of which all but the first `fixed_count` rotate."""
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else (case,)),
            marks=[pytest.mark.rotating(one_in=one_in)] if index >= fixed_count else [],
        )
        for index, case in enumerate(cases)
    ]


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("selection")
    group.addoption("--select", choices=("quick", "ci", "every"), default="every")
    group.addoption("--rotation", default="", help="the commit hash that picks the rotating cases")
    group.addoption(
        "--rotate-until",
        type=float,
        metavar="UNIX_TIME",
        help="skip the optional rotating cases that would start after this",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file of which the quick run would take no test."""
    if config.option.select == "quick":
        file = os.path.relpath(collection_path, ROOT)
        has_essential_test = any(name.partition("::")[0] == file for name in ESSENTIAL_TESTS)
        if file in _find_over_budget() and not has_essential_test:
            return True
    return None  # let `--ignore` decide


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Any:
    """Select before `-k` and `-m` do, so that they narrow a selection without changing it."""
    functions = group_by_function(items)
    ci_cases = {
        key: select_for_ci(cases, config.option.rotation) for key, cases in functions.items()
    }
    if errors := [
        error for key, cases in functions.items() for error in find_errors(cases, ci_cases[key])
    ]:
        raise pytest.UsageError("\n".join(errors))
    for key, cases in functions.items():
        fixed = [case for case in ci_cases[key] if get_rotation(case) is None]
        required = set(fixed or ci_cases[key][:1])
        for case in cases:
            case.stash[OPTIONAL] = case not in required
    if config.option.select == "quick":
        _keep(config, items, {item for item in items if is_quick(item, _find_over_budget())})
    elif config.option.select == "ci":
        _keep(config, items, {case for cases in ci_cases.values() for case in cases})
    yield


def pytest_runtest_setup(item: pytest.Item) -> None:
    deadline_s = item.config.option.rotate_until
    if deadline_s is not None and item.stash[OPTIONAL] and time.time() > deadline_s:
        pytest.skip("optional rotating case: the run is behind schedule; increase --minutes")


def group_by_function(items: Iterable[pytest.Item]) -> dict[Any, list[pytest.Item]]:
    """Return the cases of each function. A method's cases include those of its subclasses."""
    functions = defaultdict(list)
    for item in items:
        functions[item.path, item.cls and item.function.__qualname__, item.originalname].append(
            item
        )
    return functions


def select_for_ci(cases: Sequence[pytest.Item], commit: str) -> list[pytest.Item]:
    """Return the cases of one function that CI runs for a commit.

    These are the cases that do not rotate, and every n-th of the others, from an offset that
    depends on the commit. If that leaves none, one of the most frequent cases is taken.
    """
    tiers: dict[Rotation | None, list[pytest.Item]] = defaultdict(list)
    for case in cases:
        if not _is_listed(case, LONG_TESTS) and not case.get_closest_marker("skip"):
            tiers[get_rotation(case)].append(case)
    selected = tiers.pop(None, [])
    function = get_function_name(cases[0])
    for (one_in, group), tier in tiers.items():
        if not group:
            selected += tier[_draw(commit, function, one_in) % one_in :: one_in]
        elif _draw(commit, function.partition("::")[0], group) % one_in == 0:
            selected += tier
    if tiers and not selected:
        tier = tiers[min(tiers)]
        selected.append(tier[_draw(commit, function) % len(tier)])
    return selected


def find_errors(cases: Sequence[pytest.Item], ci_cases: Sequence[pytest.Item]) -> list[str]:
    """Return the reasons why CI would not cover a function."""
    function, errors = get_function_name(cases[0]), []
    if not ci_cases and not all(_is_listed(case, LONG_TESTS) for case in cases):
        errors.append(
            f"{function} has no case in CI. Give it a case that is not marked `skip`, or add it to "
            "LONG_TESTS in tests/selection.py if it needs more than five minutes."
        )
    if function.startswith(NEVER_ROTATED) and any(map(get_rotation, cases)):
        errors.append(
            f"{function} checks published or released data. Remove its `rotating` marker."
        )
    return errors


def is_quick(item: pytest.Item, over_budget: Collection[str]) -> bool:
    """Return whether the quick run takes a case. A test without a recorded cost counts as cheap."""
    if get_rotation(item) or _is_listed(item, LONG_TESTS):
        return False
    return _is_listed(item, ESSENTIAL_TESTS) or not _is_listed(item, over_budget)


def get_rotation(item: pytest.Item) -> Rotation | None:
    """Return how a case rotates, or None if it does not. Of several markers, the rarest applies."""
    markers = item.iter_markers("rotating")
    return max((Rotation(*marker.args, **marker.kwargs) for marker in markers), default=None)


def get_function_name(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _is_listed(item: pytest.Item, names: Collection[str]) -> bool:
    function = get_function_name(item)
    return item.nodeid in names or function in names or function.partition("::")[0] in names


def _draw(*inputs: object) -> int:
    """Return a number that is the same in every process, unlike `hash`."""
    return int.from_bytes(hashlib.sha256(repr(inputs).encode()).digest()[:8])


def _keep(config: pytest.Config, items: list[pytest.Item], kept: Collection[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


@cache
def _find_over_budget() -> set[str]:
    return recorded_costs.find_over_budget(recorded_costs.read_costs())
