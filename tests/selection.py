"""A pytest plugin that selects the cases of a run, and fails if CI would omit a test function.

`--select=quick` takes the essential tests and the cheapest others (`scripts/recorded_costs.py`).
`--select=ci` takes every case that is not marked `long`, and `--select=long` takes the rest.
Without the option, every case runs. See docs/internals/testing.md.
"""

import os
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import pytest

import recorded_costs
from recorded_costs import ROOT

ESSENTIAL_TESTS = (
    "tests/e2e/deployment/test_network_up.py::test_printed_command_pays_and_data_survives_a_restart",
    "tests/e2e/consensus/test_kill.py::test_network_settles_under_new_leader_after_kill",
    "tests/e2e/gateway/test_payment_hub.py::test_guide_commands_settle_payments_between_gateways",
    "tests/vectors/levels/test_golden_histories.py",
)
"""The files and functions that the quick run includes, whatever they cost."""
LONG_TESTS = {
    "tests/chaos/test_instant_results.py::test_two_instances_give_both_hubs_each_result": (
        "founds its own production network, because it stops services and closes a business day"
    ),
    "tests/e2e/deployment/test_fresh_system.py::test_readme_quickstart_settles_on_fresh_debian": (
        "installs two Debian systems, and the project in each"
    ),
    "tests/e2e/deployment/test_fresh_system.py::test_operator_guide_turns_bare_machine_into_validator": (
        "needs the same two systems, and installs the project a second time"
    ),
    "tests/e2e/deployment/test_fresh_system.py::test_storage_tests_pass_with_compiled_leveldb": (
        "needs the same two systems"
    ),
    "tests/kubernetes/test_pods.py::test_chart_settles_payments_through_a_redeployment_and_backs_up": (
        "runs two banks under a kubelet, and replaces every pod"
    ),
    "tests/operations/test_operations.py::"
    "test_payments_settle_once_through_routine_work_and_outages": (
        "founds a production network, and waits twice until it has pruned"
    ),
    "tests/operations/test_root_key_recovery.py::"
    "test_recovered_bank_freezes_and_rekeys_before_reinstatement": (
        "founds its own production network, because it shifts the clock"
    ),
    "tests/operations/test_upgrade.py::test_payments_settle_once_through_a_rolling_upgrade": (
        "founds a network with an earlier release, and restarts every process"
    ),
    "tests/operations/test_year.py::test_banks_run_for_a_year_on_the_manuals_routine": (
        "founds a production network, and runs every party's routine on eight dates"
    ),
    "tests/services/test_service_outages.py::test_payments_settle_during_each_service_outage": (
        "runs a demo that starts every third-party server twice"
    ),
}
"""The functions that CI omits, with the reason why each takes several minutes."""
LONG_TESTS_MAX = 10
NEVER_LONG = ("tests/vectors/", "tests/sim/test_seeds.py::test_regression_seed_passes")
"""Published vectors, golden histories and regression seeds."""


def mark_long_after(cases: Iterable[Any], ci_count: int) -> list[Any]:
    """Return parameters for `parametrize`, of which all but the first `ci_count` are long."""
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else (case,)),
            marks=[pytest.mark.long] if index >= ci_count else [],
        )
        for index, case in enumerate(cases)
    ]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("selection").addoption(
        "--select", choices=("quick", "ci", "long", "every"), default="every"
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
    ci_cases, errors = set(), []
    for cases in group_by_function(items).values():
        selected = select_for_ci(cases)
        ci_cases.update(selected)
        errors += find_errors(cases, selected)
    names_single_cases = any("[" in argument for argument in config.args)
    if errors and not names_single_cases:
        raise pytest.UsageError("\n".join(errors))
    if config.option.select == "quick":
        _keep(config, items, {item for item in ci_cases if is_quick(item, _find_over_budget())})
    elif config.option.select == "ci":
        _keep(config, items, ci_cases)
    elif config.option.select == "long":
        _keep(config, items, set(items) - ci_cases)
    yield


def group_by_function(items: Iterable[pytest.Item]) -> dict[Any, list[pytest.Item]]:
    """Return the cases of each function. A method's cases include those of its subclasses."""
    functions = defaultdict(list)
    for item in items:
        functions[item.path, item.cls and item.function.__qualname__, item.originalname].append(
            item
        )
    return functions


def select_for_ci(cases: Sequence[pytest.Item]) -> list[pytest.Item]:
    """Return the cases of one function that CI runs.

    `long(after=N)` on the function keeps its first N cases with each consensus engine.
    `long(except_in=PATHS)` on a fixture's parameter keeps its cases in those files or folders.
    """
    selected, counts = [], Counter()
    for case in cases:
        if _is_listed(case, LONG_TESTS) or case.get_closest_marker("skip"):
            continue
        engine = get_parameters(case).get("engine")
        if all(
            counts[engine] < mark.kwargs.get("after", 0)
            or case.nodeid.startswith(mark.kwargs.get("except_in", ()))
            for mark in case.iter_markers("long")
        ):
            counts[engine] += 1
            selected.append(case)
    return selected


def find_errors(cases: Sequence[pytest.Item], ci_cases: Sequence[pytest.Item]) -> list[str]:
    """Return the reasons why CI would not cover a function."""
    function, errors = get_function_name(cases[0]), []
    if not ci_cases and not all(_is_listed(case, LONG_TESTS) for case in cases):
        errors.append(
            f"{function} has no case in CI. Give it a case that is not marked `long` or `skip`, "
            "or add it to LONG_TESTS in tests/selection.py if it takes several minutes."
        )
    if function.startswith(NEVER_LONG) and any(case.get_closest_marker("long") for case in cases):
        errors.append(f"CI must run every case of {function}. Remove its `long` marker.")
    return errors


def is_quick(item: pytest.Item, over_budget: Collection[str]) -> bool:
    """Return whether the quick run takes one of CI's cases. An unrecorded test counts as cheap."""
    if item.get_closest_marker("long"):
        return False
    return _is_listed(item, ESSENTIAL_TESTS) or not _is_listed(item, over_budget)


def get_parameters(item: pytest.Item) -> dict[str, Any]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def get_function_name(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _is_listed(item: pytest.Item, names: Collection[str]) -> bool:
    function = get_function_name(item)
    return item.nodeid in names or function in names or function.partition("::")[0] in names


def _keep(config: pytest.Config, items: list[pytest.Item], kept: Collection[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


@cache
def _find_over_budget() -> set[str]:
    return recorded_costs.find_over_budget(recorded_costs.read_costs())
