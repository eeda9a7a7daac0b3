"""Tests the progress that long commands write to a log."""

from types import SimpleNamespace

import pytest

from tallystick.cli.ledger import progress_output


@pytest.mark.parametrize(("quiet", "counts"), [(False, [60, 120]), (True, [])])
def test_progress_without_terminal_is_one_line_a_minute(monkeypatch, capsys, quiet, counts):
    now_s = 0
    monkeypatch.setattr(progress_output, "time", SimpleNamespace(monotonic=lambda: now_s))
    with progress_output.ProgressDisplay(quiet) as display:
        for now_s in range(151):
            display("blocks", now_s, 150)
    assert capsys.readouterr().err == "".join(
        f"  blocks: {count} of 150, 1/s\n" for count in counts
    )
