"""Reads what a change file says about fraud scores: the four fields that make one limit of rule R28.

Not here: the limit's number (`network.proofs.governance_records.ScoreRule`), the other limits (`change_plan`).
"""

from typing import Final

from tallystick.network.proofs.governance_records import (
    SCORE_MAX,
    SCORE_WITHIN_MS_MAX,
    SCORES_OFF,
    ScoreRule,
)
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.money import parse_amount
from tallystick.wallet.core.change_file import Entry

SCORE_FIELDS: Final = frozenset({"fraud_score", "high_score", "no_score", "score_within"})


def score_limit(entry: Entry, standing: int | None) -> int:
    """Return the limit that the entry asks for. What it leaves out stays as in `standing`, the limit that was decided last.

    `Refused` with line and cause for what cannot be meant.
    """
    given = entry.values
    others = sorted(SCORE_FIELDS & given.keys() - {"fraud_score"})
    if given.get("fraud_score", "").lower() == "off":
        if others:
            entry.fault(others[0], f"{others[0]} means nothing while fraud_score is off")
        return SCORES_OFF
    before = None if standing is None else ScoreRule.of(standing)
    if before is None and "fraud_score" not in given:
        entry.fault(others[0], f"no scores are asked for so far: {others[0]} needs fraud_score")
    before = before or ScoreRule(0)
    return ScoreRule(
        _points(entry) if "fraud_score" in given else before.high_points,
        _waits(entry, "high_score", "note") if "high_score" in given else before.high_waits,
        _waits(entry, "no_score", "pass") if "no_score" in given else before.none_waits,
        _within_ms(entry) if "score_within" in given else before.within_ms,
    ).limit


def _points(entry: Entry) -> int:
    """Return a share such as `80 %` in basis points."""
    text = entry.values["fraud_score"]
    try:
        points = parse_amount(text.removesuffix("%").strip().replace(",", "."), 2, 0)
    except Refused:
        points = SCORE_MAX + 1
    if points > SCORE_MAX:
        wanted = "a share from 0 to 100 %, such as 80 %, or off"
        entry.fault("fraud_score", f"fraud_score is {wanted}, not {text!r}")
    if 0 < points <= 100 and not text.endswith("%"):
        entry.fault("fraud_score", f"{text} may mean {points} % or {text} %: write it with %")
    return points


def _waits(entry: Entry, name: str, otherwise: str) -> bool:
    """Return True for `wait`, False for the field's other word."""
    text = entry.values[name]
    if text.lower() not in ("wait", otherwise):
        entry.fault(name, f"{name} is wait or {otherwise}, not {text!r}")
    return text.lower() == "wait"


def _within_ms(entry: Entry) -> int:
    text = entry.values["score_within"]
    number = text.lower().removesuffix("ms").strip()
    is_number = number.isascii() and number.isdecimal() and len(number) < 4
    if not is_number or int(number) > SCORE_WITHIN_MS_MAX:
        wanted = f"0 to {SCORE_WITHIN_MS_MAX} whole milliseconds, such as 20 ms"
        entry.fault("score_within", f"score_within is {wanted}, not {text!r}")
    return int(number)
