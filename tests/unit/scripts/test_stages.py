"""Tests that a full run has every test file once, and that the runner reports every failure."""

import sys

import pytest

import stage_plans
from recorded_costs import ROOT
from stage_runner import Plan, Stage, format_durations, run_plan


def build_stage(name, code, is_pytest=False):
    return Stage(name, (sys.executable, "-S", "-c", code), is_pytest)


def test_full_run_has_every_test_file_exactly_once():
    plan = stage_plans.plan_full_run([], with_e2e=True, rotation="0")
    stages = [
        stage for stage in (*plan.before_queue, *plan.queue, *plan.background) if stage.is_pytest
    ]
    paths = [ROOT / word for stage in stages for word in stage.command if word.startswith("tests")]
    assert [path for path in paths if not path.exists()] == []
    planned = [file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])]
    patterns = ("test_*.py", "*_test.py")
    assert sorted(file for file in planned if any(map(file.match, patterns))) == sorted(
        file for pattern in patterns for file in (ROOT / "tests").rglob(pattern)
    )


def test_commits_share_the_forms_of_the_production_network_and_long_run_has_all():
    def list_forms(rotation):
        plan = stage_plans.plan_full_run([], with_e2e=True, rotation=rotation)
        names = (stage.name for stage in (*plan.before_queue, *plan.queue))
        return frozenset(name for name in names if name.endswith(stage_plans.PRODUCTION_FORMS))

    first, second = {list_forms(str(commit)) for commit in range(10)}
    assert (len(first), len(second), first | second) == (3, 3, list_forms(None))


@pytest.mark.parametrize(
    ("code", "is_pytest", "has_failed"),
    [
        ("", True, False),
        ("raise SystemExit(1)", True, True),
        ("raise SystemExit(5)", True, False),
        ("raise SystemExit(5)", False, True),
        ("import os; os.kill(os.getpid(), 9)", True, True),
    ],
)
def test_stage_fails_unless_it_succeeds_or_selects_no_test(code, is_pytest, has_failed):
    stage = build_stage("example", code, is_pytest)
    results = run_plan(Plan(queue=(stage,), background=(stage,)))
    assert [result.has_failed for result in results] == [has_failed] * 2
    assert format_durations(results).count("example (FAILED)") == 2 * has_failed


def test_concurrent_stages_are_different_workers(tmp_path):
    """Each stage waits until three have started, so that they are known to overlap."""
    code = (
        "import os, time\n"
        "worker = os.environ['PYTEST_XDIST_WORKER']\n"
        f"open(os.path.join({str(tmp_path)!r}, worker), 'w').close()\n"
        f"while len(os.listdir({str(tmp_path)!r})) < 3: time.sleep(0.01)\n"
        "print(worker, os.environ['PYTEST_XDIST_WORKER_COUNT'])"
    )
    stage = build_stage("example", code, is_pytest=True)
    results = run_plan(Plan(queue=(stage,) * 4, background=(stage,), slots=2))
    assert len(results) == 5
    assert {result.output for result in results} == {"gw0 3\n", "gw1 3\n", "gw2 3\n"}


def test_queue_starts_after_the_stages_before_it(tmp_path):
    marker = str(tmp_path / "ended")
    slow = build_stage("slow", f"import time; time.sleep(0.5); open({marker!r}, 'w').close()")
    queued = build_stage("queued", f"open({marker!r}).close()")
    results = run_plan(Plan((queued,), slots=3, before_queue=(build_stage("quick", ""), slow)))
    assert sorted(result.stage.name for result in results) == ["queued", "quick", "slow"]
    assert not any(result.has_failed for result in results)


def test_deadlines_follow_the_queue_and_spare_other_checks():
    first, second, third, simulations = map(stage_plans.build_pytest_stage, "abcd")
    check = Stage("types", ("mypy",))
    plan = Plan((first, check, second, third), (simulations, check))
    plan = stage_plans.add_deadlines(plan, 1_000, 100)
    last_args = [stage.command[-1] for stage in (*plan.queue, *plan.background)]
    deadlines = [arg.removeprefix("--rotate-until=") for arg in last_args]
    assert deadlines == ["1030", "mypy", "1065", "1100", "1100", "mypy"]
