"""Draws a chart of how many past payments, over time, would have been refused or allowed under
proposed limits.
"""

from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tallystick.cli.rules.limit_simulation import LimitsReplayResult
from tallystick.common.install_hint import pip_install
from tallystick.contracts.aml.what_if import Verdict
from tallystick.network.wire.errors import OperationalError

if TYPE_CHECKING:
    from PIL.ImageDraw import ImageDraw

WIDTH, HEIGHT = 1_200, 520
LEFT, RIGHT, TOP, BOTTOM = 90, 30, 90, 60
BARS: Final = 60
"""Maximum number of bars. Each covers the same length of time."""

INK, SOFT, LINE = "#1d2733", "#5b6673", "#d8dde3"
COLOURS: Final = {Verdict.REFUSED: "#b3261e", Verdict.PASSES: "#1b7f4b"}

NEEDS: Final = f"--chart requires Pillow, which is not installed: {pip_install('charts')}"


def draw(trial: LimitsReplayResult, file: Path, refused: str = "refused") -> None:
    """Write the chart as a PNG file. `refused` is the legend's word for the stopped payments.

    Raise `OperationalError` if Pillow is not installed.
    """
    try:
        from PIL import Image, ImageDraw, ImageFont
    except ModuleNotFoundError:
        raise OperationalError(NEEDS) from None

    image = Image.new("RGB", (WIDTH, HEIGHT), "white")
    pen = ImageDraw.Draw(image)
    title, small = ImageFont.load_default(24), ImageFont.load_default(16)
    changed = sum(trial.number(verdict) for verdict in COLOURS)
    pen.text((LEFT, 18), f"{changed:,} payments would have had a different outcome", INK, title)
    at = LEFT
    for verdict, colour in COLOURS.items():
        pen.rectangle((at, 58, at + 14, 72), colour)
        result = refused if verdict is Verdict.REFUSED else "allowed"
        said = f"{trial.number(verdict):,} would have been {result}"
        pen.text((at + 22, 55), said, INK, small)
        at += 22 + int(pen.textlength(said, small)) + 30
    _bars(pen, trial)
    for end_ms, anchor, x in ((trial.began_ms, "la", LEFT), (trial.ended_ms, "ra", WIDTH - RIGHT)):
        said = datetime.fromtimestamp(end_ms // 1_000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        pen.text((x, HEIGHT - BOTTOM + 14), said, SOFT, small, anchor=anchor)
    most = max(_heights(trial).values(), default=0)
    pen.text((LEFT - 10, TOP), f"{most:,}", SOFT, small, anchor="rm")
    pen.text((LEFT - 10, HEIGHT - BOTTOM), "0", SOFT, small, anchor="rm")
    image.save(file, "PNG")


def _bars(pen: "ImageDraw", trial: LimitsReplayResult) -> None:
    """Draw one stacked bar per time interval, with refused payments below allowed ones."""
    floor, most = HEIGHT - BOTTOM, max(_heights(trial).values(), default=1)
    pen.line((LEFT, floor, WIDTH - RIGHT, floor), LINE, 2)
    pen.line((LEFT, TOP, WIDTH - RIGHT, TOP), LINE, 1)
    wide = (WIDTH - LEFT - RIGHT) / BARS
    tops: Counter[int] = Counter()
    for verdict, colour in COLOURS.items():
        for bar, count in _by_bar(trial, verdict).items():
            below, tops[bar] = tops[bar], tops[bar] + count
            ends = [floor - (floor - TOP) * each / most for each in (tops[bar], below)]
            left = LEFT + bar * wide
            pen.rectangle((left + 2, min(ends[0], ends[1] - 1), left + wide - 2, ends[1]), colour)


def _heights(trial: LimitsReplayResult) -> Counter[int]:
    return _by_bar(trial, Verdict.REFUSED) + _by_bar(trial, Verdict.PASSES)


def _by_bar(trial: LimitsReplayResult, verdict: Verdict) -> Counter[int]:
    first = trial.began_ms // 60_000
    minutes = trial.ended_ms // 60_000 - first + 1
    bars: Counter[int] = Counter()
    for minute, count in trial.minutes[verdict].items():
        bars[(minute - first) * BARS // max(minutes, BARS)] += count
    return bars
