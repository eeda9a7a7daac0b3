"""Tests that a full run has every test file once, and that the runner reports every failure."""

import subprocess
import sys

import pytest

import stage_plans
from recorded_costs import ROOT
from stage_progress import StageProgress
from stage_runner import Plan, Stage, format_durations, run_plan


def build_stage(name, code, is_pytest=False):
    return Stage(name, (sys.executable, "-S", "-c", code), is_pytest)


def test_full_run_has_every_test_file_exactly_once():
    plan = stage_plans.plan_full_run([], with_e2e=True, is_long=False)
    stages = [stage for stage in plan.stages if stage.is_pytest]
    assert all(stage_plans.assign_test_files().values())  # without files, pytest runs everything
    paths = [ROOT / word for stage in stages for word in stage.command if word.startswith("tests")]
    assert [path for path in paths if not path.exists()] == []
    planned = [file for path in paths for file in (path.rglob("*.py") if path.is_dir() else [path])]
    patterns = ("test_*.py", "*_test.py")
    assert sorted(file for file in planned if any(map(file.match, patterns))) == sorted(
        file for pattern in patterns for file in (ROOT / "tests").rglob(pattern)
    )


def test_ci_uses_both_forms_and_long_run_takes_all_other_cases():
    def list_selections(is_long):
        return {
            stage.name: word.removeprefix("--select=")
            for stage in stage_plans.plan_full_run([], True, is_long).stages
            for word in stage.command
            if word.startswith("--select=")
        }

    ci = list_selections(is_long=False)
    assert set(ci.values()) == {"ci"}
    assert {"production-confidential", "chaos-ordinary"} <= set(ci)
    other_forms = ("production-ordinary", "chaos-confidential", "operations-confidential")
    expected = dict.fromkeys(ci, "long") | dict.fromkeys(other_forms, "every")
    assert list_selections(is_long=True) == expected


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
    assert format_durations(results).count("example (FAILED)") == (2 if has_failed else 0)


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


@pytest.mark.parametrize(("load", "slot_count"), [(2.9, 3), (3.0, 2)])
def test_busy_machine_runs_one_queued_stage_per_core(monkeypatch, load, slot_count):
    monkeypatch.setattr("stage_runner.CORES", 2)
    monkeypatch.setattr("os.getloadavg", lambda: (load, 0, 0))
    code = "import os; print(os.environ['PYTEST_XDIST_WORKER'])"
    results = run_plan(Plan((build_stage("example", code, is_pytest=True),) * 3, slots=3))
    assert len({result.output for result in results}) == slot_count


def test_queue_starts_after_the_stages_before_it(tmp_path):
    marker = str(tmp_path / "ended")
    slow = build_stage("slow", f"import time; time.sleep(0.5); open({marker!r}, 'w').close()")
    queued = build_stage("queued", f"open({marker!r}).close()")
    results = run_plan(Plan((queued,), slots=3, before_queue=(build_stage("quick", ""), slow)))
    assert sorted(result.stage.name for result in results) == ["queued", "quick", "slow"]
    assert not any(result.has_failed for result in results)


def test_fillers_run_one_at_a_time_beside_the_first_stages(tmp_path):
    one, two = str(tmp_path / "one"), str(tmp_path / "two")
    first = build_stage(
        "first", f"import os, time\nwhile not os.path.exists({two!r}): time.sleep(0.01)"
    )
    fillers = (
        build_stage("one", f"import time; time.sleep(0.3); open({one!r}, 'w').close()"),
        build_stage("two", f"open({two!r}, 'w').close(); open({one!r}).close()"),
    )
    results = run_plan(Plan((), slots=4, before_queue=(first,), fillers=fillers))
    assert [result.has_failed for result in results] == [False] * 3


def test_resume_skips_only_stages_that_passed_on_the_same_files(tmp_path):
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    (checkout / "code.py").touch()
    script = "git init && git add . && git -c user.name=a -c user.email=a@example.org commit -m a"
    subprocess.run(["sh", "-c", script], cwd=checkout, capture_output=True, check=True)
    plan = Plan((build_stage("good", ""), build_stage("bad", "1 / 0"), build_stage("later", "")))

    def list_passed(scope):
        progress = StageProgress(checkout, tmp_path, [scope])
        return [stage.name for stage in plan.stages if progress.has_passed(stage.name)]

    for changed_file in ("code.py", "untracked.py"):
        progress = StageProgress(checkout, tmp_path, ["long"])
        run_plan(plan.keep_stages({"good", "bad"}), progress.record_result)
        assert (list_passed("long"), list_passed("all")) == (["good"], [])
        (checkout / changed_file).write_text("changed")
        assert list_passed("long") == []


def test_every_end_to_end_folder_has_an_end_to_end_stage():
    files = stage_plans.assign_test_files()
    unit_files = [file for name in stage_plans.UNIT_STAGES for file in files[name]]
    assert [file for file in unit_files if file.startswith("tests/e2e/")] == []
