"""Text and JSON output for queue management, calendars and extensions."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, tzinfo
from typing import Any, Final

from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    ExtendDay,
    ManageQueue,
    Priority,
    SetCalendar,
)
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_from_number

_HEADINGS: Final = ("opens", "customer cut-off", "interbank cut-off", "closes")


def describe_queue_change(signed: ManageQueue | SetCalendar | ExtendDay) -> list[str]:
    """Describe what a transaction asks for. The sentences do not say whether it settled."""
    if isinstance(signed, ManageQueue):
        payment = f"queued payment {signed.payment_id.hex()}"
        if signed.action == QueueAction.SET_PRIORITY:
            return [f"Set the priority of {payment} to {Priority(signed.priority).name.lower()}."]
        end = "front" if signed.action == QueueAction.MOVE_TO_FRONT else "end"
        return [f"Move {payment} to the {end} of its priority."]
    if isinstance(signed, SetCalendar):
        if not signed.days:
            return [f"Settle {signed.asset} around the clock after the current business day."]
        first, last = (date_from_number(signed.days[index].date) for index in (0, -1))
        heading = f"Set {len(signed.days)} business days for {signed.asset}, {first} to {last}."
        return [heading, *format_day_table(signed.days, UTC)]
    instants = signed.customer_cutoff_ms, signed.interbank_cutoff_ms, signed.close_ms
    return [
        f"Extend business day {date_from_number(signed.date)} of {signed.asset}:",
        *(
            f"  {name:18}{local_time(instant_ms, UTC):%Y-%m-%d %H:%M:%S} UTC"
            for name, instant_ms in zip(_HEADINGS[1:], instants, strict=True)
        ),
        *[f"The cosigner is account {signed.cosigner.hex()}."] * (signed.cosigner != NO_ACCOUNT),
    ]


def format_day_table(days: Sequence[BusinessDay], zone: tzinfo | None) -> Iterator[str]:
    """Yield a table of business days. Consecutive days with the same hours share a row, so that
    holidays and clock changes stand out. A zone of None is this machine's.
    """
    runs: list[tuple[list[BusinessDay], tuple[str, ...]]] = []
    for day in days:
        hours = _format_hours(day, zone)
        is_consecutive = (
            runs and (date_from_number(day.date) - date_from_number(runs[-1][0][-1].date)).days == 1
        )
        if is_consecutive and runs[-1][1] == hours:
            runs[-1][0].append(day)
        else:
            runs.append(([day], hours))
    rows: list[tuple[str, ...]] = [("dates", *_HEADINGS, "offset")]
    for run, hours in runs:
        date_range = dict.fromkeys(
            f"{date_from_number(boundary.date):%a %Y-%m-%d}" for boundary in (run[0], run[-1])
        )
        rows.append((" to ".join(date_range), *hours))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.ljust, row, widths)).rstrip()


def build_day_document(day: BusinessDay) -> dict[str, Any]:
    """Convert a business day to a JSON object. Times are Unix milliseconds."""
    return {
        "date": date_from_number(day.date).isoformat(),
        "open_ms": day.open_ms,
        "customer_cutoff_ms": day.customer_cutoff_ms,
        "interbank_cutoff_ms": day.interbank_cutoff_ms,
        "close_ms": day.close_ms,
    }


def local_time(time_ms: int, zone: tzinfo | None) -> datetime:
    return datetime.fromtimestamp(time_ms // 1_000, UTC).astimezone(zone)


def _format_hours(day: BusinessDay, zone: tzinfo | None) -> tuple[str, ...]:
    """Return a day's four local times, and the UTC offset at its close."""
    instants = day.open_ms, day.customer_cutoff_ms, day.interbank_cutoff_ms, day.close_ms
    times = [local_time(instant_ms, zone) for instant_ms in instants]
    texts = []
    for local in times:
        day_offset = (local.date() - date_from_number(day.date)).days
        clock = f"{local:%H:%M:%S}" if local.second else f"{local:%H:%M}"
        texts.append(f"{clock} ({day_offset:+}d)" if day_offset else clock)
    return *texts, f"{times[-1]:%z}"
