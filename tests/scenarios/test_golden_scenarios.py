"""Runs the golden scenarios. Each guards against one well-known bug and ends with its expectations,
and its transcript is compared byte for byte.

`pytest tests/scenarios --rewrite` regenerates the transcripts for review, and `--diagrams DIR`
draws each scenario.
"""

from pathlib import Path

import pytest

from tests.scenarios.diagrams import render_diagram
from tests.scenarios.interpreter import Scenario

FOLDER = Path(__file__).resolve().parent
SCENARIO_PATHS = sorted(FOLDER.glob("*/*.txt"))


@pytest.mark.parametrize("path", SCENARIO_PATHS, ids=lambda path: f"{path.parent.name}/{path.stem}")
def test_scenario_matches_golden_transcript(path: Path, request: pytest.FixtureRequest) -> None:
    scenario = Scenario.read(path)
    expect_lines = [
        line for commands, _ in scenario.scenes for line in commands if "expect" in line
    ]
    assert len(expect_lines) >= 2, "a play ends with what it expects"
    actual = scenario.run()
    if request.config.getoption("--rewrite", default=False):
        path.write_text(actual, "utf-8")
    folder = request.config.getoption("--diagrams", default=None)
    if folder is not None:
        target = Path(folder) / path.parent.name / f"{path.stem}.mmd"
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(render_diagram(scenario), "utf-8")
    assert path.read_text("utf-8") == actual, "run pytest with --rewrite and review what changed"


def test_every_scenario_documents_the_bug_it_covers() -> None:
    undocumented = [
        path.name for path in SCENARIO_PATHS if "Holds off:" not in path.read_text("utf-8")
    ]
    assert undocumented == []
    assert len(SCENARIO_PATHS) >= 20
