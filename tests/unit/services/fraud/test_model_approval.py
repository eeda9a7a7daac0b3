"""Tests who may approve a model, and that tampering with the approval file is detected."""

import json
from pathlib import Path

import pytest

from tallystick.network.wire.errors import OperationalError
from tallystick.services.fraud.model_approval import (
    FILE,
    ApprovalState,
    decide,
    read_approval_state,
)
from tallystick.wallet.keys.signers import LocalSigner

ANNA, BEN, STRANGER = (LocalSigner(bytes([number]) * 32) for number in (1, 2, 3))
PEOPLE = {"anna": ANNA.key, "ben": BEN.key}
OLD, NEW = "aa" * 32, "bb" * 32


def said(models: Path, what: str, model: str, by: str) -> ApprovalState:
    return decide(models, PEOPLE, what, model, by, {"anna": ANNA, "ben": BEN}[by])


def lines(models: Path) -> list[str]:
    return (models / FILE).read_text().splitlines()


def test_a_new_model_runs_in_the_shadow_until_somebody_else_approves_it(tmp_path: Path) -> None:
    assert read_approval_state(tmp_path, PEOPLE).running is None
    said(tmp_path, "made", OLD, "anna")
    with pytest.raises(OperationalError, match="a different person must approve it"):
        said(tmp_path, "approved", OLD, "anna")
    now = said(tmp_path, "approved", OLD, "ben")
    assert (now.running, now.shadow) == (OLD, None)
    now = said(tmp_path, "made", NEW, "ben")
    assert (now.running, now.shadow) == (OLD, NEW)
    assert said(tmp_path, "approved", NEW, "anna").running == NEW
    assert said(tmp_path, "back", "", "ben").running == OLD
    assert said(tmp_path, "back", "", "ben").running is None
    with pytest.raises(OperationalError, match="nothing to roll back"):
        said(tmp_path, "back", "", "ben")
    assert read_approval_state(tmp_path, PEOPLE).running is None


def test_nobody_approves_what_nobody_has_made_or_with_another_ones_key(tmp_path: Path) -> None:
    with pytest.raises(OperationalError, match="no signed record of its author"):
        said(tmp_path, "approved", OLD, "ben")
    with pytest.raises(OperationalError, match=r"not the key of 'ben'.*anna, ben"):
        decide(tmp_path, PEOPLE, "made", OLD, "ben", STRANGER)
    assert not (tmp_path / FILE).exists()


def test_a_decision_cannot_be_changed_left_out_moved_or_used_twice(tmp_path: Path) -> None:
    for what, model, by in (("made", OLD, "anna"), ("approved", OLD, "ben"), ("made", NEW, "anna")):
        said(tmp_path, what, model, by)
    made, approved, other = lines(tmp_path)
    moved = json.dumps(json.loads(approved) | {"model": NEW})
    forged = (
        [made, other, moved],
        [made, approved, other, approved],
        [approved],
        [made, other],
        [made, json.dumps(json.loads(approved) | {"by": "anna"})],
        [made, json.dumps(json.loads(approved) | {"signature": "00" * 64})],
    )
    for each in forged:
        (tmp_path / FILE).write_text("\n".join(each) + "\n")
        with pytest.raises(OperationalError, match="no valid signature by"):
            read_approval_state(tmp_path, PEOPLE)


def test_whose_key_is_no_longer_known_decides_nothing(tmp_path: Path) -> None:
    said(tmp_path, "made", OLD, "anna")
    with pytest.raises(OperationalError, match=r"line 1.*does not list that name.*trusted_until"):
        read_approval_state(tmp_path, {"ben": BEN.key})


@pytest.mark.parametrize("line", ["", "{}", "[1]", '{"what": "made"}', "\x00"])
def test_a_line_that_is_no_decision_is_named(tmp_path: Path, line: str) -> None:
    (tmp_path / FILE).write_text(line + "\n")
    with pytest.raises(OperationalError, match="line 1"):
        read_approval_state(tmp_path, PEOPLE)


def test_what_was_decided_stays_valid_when_a_key_is_replaced_and_the_old_key_decides_no_more(
    tmp_path: Path,
) -> None:
    said(tmp_path, "made", OLD, "anna")
    last = said(tmp_path, "approved", OLD, "ben").last
    later = {"anna": ANNA.key, "ben": STRANGER.key}
    assert read_approval_state(tmp_path, later, trusted=last).running == OLD
    whole = (tmp_path / FILE).read_text()
    (tmp_path / FILE).write_text(whole.replace(OLD, NEW, 1))
    with pytest.raises(OperationalError, match="line 2"):
        read_approval_state(tmp_path, later, trusted=last)
    (tmp_path / FILE).write_text(whole.splitlines()[0])
    with pytest.raises(OperationalError, match="mistyped, or decisions were removed"):
        read_approval_state(tmp_path, later, trusted=last)
    (tmp_path / FILE).write_text(whole)
    said(tmp_path, "back", "", "ben")
    with pytest.raises(OperationalError, match="line 3"):
        read_approval_state(tmp_path, later, trusted=last)
