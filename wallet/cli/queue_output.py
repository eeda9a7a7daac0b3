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
from tallystick.network.wire.transactions.queues import BusinessDay, QueueAction, date_of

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
        first, last = (date_of(signed.days[at].date) for at in (0, -1))
        heading = f"Set {len(signed.days)} business days for {signed.asset}, {first} to {last}."
        return [heading, *day_lines(signed.days, UTC)]
    instants = signed.customer_cutoff_ms, signed.interbank_cutoff_ms, signed.close_ms
    return [
        f"Extend business day {date_of(signed.date)} of {signed.asset}:",
        *(
            f"  {name:18}{local_time(each, UTC):%Y-%m-%d %H:%M:%S} UTC"
            for name, each in zip(_HEADINGS[1:], instants, strict=True)
        ),
        *[f"The cosigner is account {signed.cosigner.hex()}."] * (signed.cosigner != NO_ACCOUNT),
    ]


def day_lines(days: Sequence[BusinessDay], zone: tzinfo | None) -> Iterator[str]:
    """Yield a table of business days. Consecutive days with the same hours share a row, so that
    holidays and clock changes stand out. A zone of None is this machine's.
    """
    runs: list[tuple[list[BusinessDay], tuple[str, ...]]] = []
    for day in days:
        hours = _hours(day, zone)
        follows = runs and (date_of(day.date) - date_of(runs[-1][0][-1].date)).days == 1
        if follows and runs[-1][1] == hours:
            runs[-1][0].append(day)
        else:
            runs.append(([day], hours))
    rows: list[tuple[str, ...]] = [("dates", *_HEADINGS, "offset")]
    for run, hours in runs:
        ends = dict.fromkeys(f"{date_of(each.date):%a %Y-%m-%d}" for each in (run[0], run[-1]))
        rows.append((" to ".join(ends), *hours))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        yield "  ".join(map(str.ljust, row, widths)).rstrip()


def day_document(day: BusinessDay) -> dict[str, Any]:
    """Convert a business day to a JSON object. Times are Unix milliseconds."""
    return {
        "date": date_of(day.date).isoformat(),
        "open_ms": day.open_ms,
        "customer_cutoff_ms": day.customer_cutoff_ms,
        "interbank_cutoff_ms": day.interbank_cutoff_ms,
        "close_ms": day.close_ms,
    }


def local_time(time_ms: int, zone: tzinfo | None) -> datetime:
    return datetime.fromtimestamp(time_ms // 1_000, UTC).astimezone(zone)


def _hours(day: BusinessDay, zone: tzinfo | None) -> tuple[str, ...]:
    """Return a day's four local times, and the UTC offset at its close."""
    instants = day.open_ms, day.customer_cutoff_ms, day.interbank_cutoff_ms, day.close_ms
    times, texts = [local_time(each, zone) for each in instants], []
    for each in times:
        shift = (each.date() - date_of(day.date)).days
        clock = f"{each:%H:%M:%S}" if each.second else f"{each:%H:%M}"
        texts.append(f"{clock} ({shift:+}d)" if shift else clock)
    return *texts, f"{times[-1]:%z}"
