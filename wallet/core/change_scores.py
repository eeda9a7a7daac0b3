"""Parses the four fraud score fields of a change file into one limit for rule R28.

`ScoreRule` encodes the limit as a number, and `change_plan` handles the other limits.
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
    """Return the R28 limit that `entry` specifies. Omitted fields keep their values from
    `standing`, the most recently set limit.

    Raises `Refused` with the line number and cause if a field is invalid.
    """
    given = entry.values
    others = sorted(SCORE_FIELDS & given.keys() - {"fraud_score"})
    if given.get("fraud_score", "").lower() == "off":
        if others:
            entry.fault(others[0], f"{others[0]} cannot be set when fraud_score is off")
        return SCORES_OFF
    before = None if standing is None else ScoreRule.of(standing)
    if before is None and "fraud_score" not in given:
        entry.fault(
            others[0], f"fraud scoring is not enabled yet, so {others[0]} requires fraud_score"
        )
    before = before or ScoreRule(0)
    return ScoreRule(
        _points(entry) if "fraud_score" in given else before.high_points,
        _waits(entry, "high_score", "note") if "high_score" in given else before.high_waits,
        _waits(entry, "no_score", "pass") if "no_score" in given else before.none_waits,
        _within_ms(entry) if "score_within" in given else before.within_ms,
    ).limit


def _points(entry: Entry) -> int:
    """Parse `fraud_score`, a percentage such as `80 %`, into basis points."""
    text = entry.values["fraud_score"]
    try:
        points = parse_amount(text.removesuffix("%").strip().replace(",", "."), 2, 0)
    except Refused:
        points = SCORE_MAX + 1
    if points > SCORE_MAX:
        wanted = "a percentage from 0 to 100 %, such as 80 %, or off"
        entry.fault("fraud_score", f"fraud_score must be {wanted}, not {text!r}")
    if 0 < points <= 100 and not text.endswith("%"):
        entry.fault("fraud_score", f"{text} may mean {points} % or {text} %: write it with %")
    return points


def _waits(entry: Entry, name: str, otherwise: str) -> bool:
    """Return True if the field is `wait`, or False if it is `otherwise`. Raise `Refused` for any
    other value.
    """
    text = entry.values[name]
    if text.lower() not in ("wait", otherwise):
        entry.fault(name, f"{name} must be wait or {otherwise}, not {text!r}")
    return text.lower() == "wait"


def _within_ms(entry: Entry) -> int:
    text = entry.values["score_within"]
    number = text.lower().removesuffix("ms").strip()
    is_number = number.isascii() and number.isdecimal() and len(number) < 4
    if not is_number or int(number) > SCORE_WITHIN_MS_MAX:
        wanted = f"0 to {SCORE_WITHIN_MS_MAX} whole milliseconds, such as 20 ms"
        entry.fault("score_within", f"score_within must be {wanted}, not {text!r}")
    return int(number)
