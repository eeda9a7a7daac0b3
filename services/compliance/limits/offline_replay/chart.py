"""Draws a chart of how many past payments, over time, would have been refused or allowed under
proposed limits.
"""

from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tallystick.common.errors import OperationalError
from tallystick.common.install_hint import pip_install_command
from tallystick.contracts.aml.what_if import Verdict
from tallystick.services.compliance.limits.offline_replay.limit_simulation import LimitsReplayResult

if TYPE_CHECKING:
    from PIL.ImageDraw import ImageDraw

WIDTH, HEIGHT = 1_200, 520
LEFT = 90
RIGHT = 30
TOP = 90
BOTTOM = 60
BAR_COUNT: Final = 60
"""Maximum number of bars. Each covers the same length of time."""

TEXT_COLOUR, MUTED_COLOUR, GRID_COLOUR = "#1d2733", "#5b6673", "#d8dde3"
COLOURS: Final = {Verdict.REFUSED: "#b3261e", Verdict.PASSES: "#1b7f4b"}

PILLOW_REQUIRED_MESSAGE: Final = (
    f"--chart requires Pillow, which is not installed: {pip_install_command('charts')}"
)


def draw_chart(
    replay_result: LimitsReplayResult, file: Path, refused_label: str = "refused"
) -> None:
    """Write the chart as a PNG file. `refused_label` is the legend's word for the stopped payments.

    Raise `OperationalError` if Pillow is not installed.
    """
    try:
        from PIL import Image, ImageDraw, ImageFont
    except ModuleNotFoundError:
        raise OperationalError(PILLOW_REQUIRED_MESSAGE) from None

    image = Image.new("RGB", (WIDTH, HEIGHT), "white")
    canvas = ImageDraw.Draw(image)
    title_font = ImageFont.load_default(24)
    small_font = ImageFont.load_default(16)
    changed_count = sum(replay_result.count_payments(verdict) for verdict in COLOURS)
    canvas.text(
        (LEFT, 18),
        f"{changed_count:,} payments would have had a different outcome",
        TEXT_COLOUR,
        title_font,
    )
    legend_x = LEFT
    for verdict, colour in COLOURS.items():
        canvas.rectangle((legend_x, 58, legend_x + 14, 72), colour)
        outcome = refused_label if verdict is Verdict.REFUSED else "allowed"
        label = f"{replay_result.count_payments(verdict):,} would have been {outcome}"
        canvas.text((legend_x + 22, 55), label, TEXT_COLOUR, small_font)
        legend_x += 22 + int(canvas.textlength(label, small_font)) + 30
    _draw_bars(canvas, replay_result)
    axis_labels = (
        (replay_result.began_ms, "la", LEFT),
        (replay_result.ended_ms, "ra", WIDTH - RIGHT),
    )
    for time_ms, anchor, x in axis_labels:
        label = datetime.fromtimestamp(time_ms // 1_000, UTC).strftime("%Y-%m-%d %H:%M UTC")
        canvas.text((x, HEIGHT - BOTTOM + 14), label, MUTED_COLOUR, small_font, anchor=anchor)
    max_height = max(_compute_bar_heights(replay_result).values(), default=0)
    canvas.text((LEFT - 10, TOP), f"{max_height:,}", MUTED_COLOUR, small_font, anchor="rm")
    canvas.text((LEFT - 10, HEIGHT - BOTTOM), "0", MUTED_COLOUR, small_font, anchor="rm")
    image.save(file, "PNG")


def _draw_bars(canvas: "ImageDraw", replay_result: LimitsReplayResult) -> None:
    """Draw one stacked bar per time interval, with refused payments below allowed ones."""
    baseline = HEIGHT - BOTTOM
    max_height = max(_compute_bar_heights(replay_result).values(), default=1)
    canvas.line((LEFT, baseline, WIDTH - RIGHT, baseline), GRID_COLOUR, 2)
    canvas.line((LEFT, TOP, WIDTH - RIGHT, TOP), GRID_COLOUR, 1)
    bar_width = (WIDTH - LEFT - RIGHT) / BAR_COUNT
    stacked_counts: Counter[int] = Counter()
    for verdict, colour in COLOURS.items():
        for bar, count in _count_by_bar(replay_result, verdict).items():
            count_below = stacked_counts[bar]
            stacked_counts[bar] += count
            top = baseline - (baseline - TOP) * stacked_counts[bar] / max_height
            bottom = baseline - (baseline - TOP) * count_below / max_height
            top = min(top, bottom - 1)  # keep small counts visible
            left = LEFT + bar * bar_width
            canvas.rectangle((left + 2, top, left + bar_width - 2, bottom), colour)


def _compute_bar_heights(replay_result: LimitsReplayResult) -> Counter[int]:
    return _count_by_bar(replay_result, Verdict.REFUSED) + _count_by_bar(
        replay_result, Verdict.PASSES
    )


def _count_by_bar(replay_result: LimitsReplayResult, verdict: Verdict) -> Counter[int]:
    first_minute = replay_result.began_ms // 60_000
    minutes = replay_result.ended_ms // 60_000 - first_minute + 1
    bars: Counter[int] = Counter()
    for minute, count in replay_result.counts_per_minute[verdict].items():
        bars[(minute - first_minute) * BAR_COUNT // max(minutes, BAR_COUNT)] += count
    return bars
