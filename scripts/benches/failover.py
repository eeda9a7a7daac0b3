"""Measure the pause that payment hubs see when a bank loses one of its two instances of a service.

Both hubs send single payments over HTTPS, and turn to the other gateway after an error or two
seconds of silence. The gateway, fraud service or books service that holds its lease is killed or
frozen, and stays down. Each direction has four streams: statuses, deliveries, and the notifications
of debits and of credits. A pause is the time for which a stream is owed a message and gets none.
The slowest payment is the longest time from sending a payment to any of its four messages.

The run fails if a payment is lost, declined or paid twice.
"""

import argparse
import math
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final, NamedTuple

from rich.table import Table

from benches.runner import BenchParser, Result, log_progress, run_and_report
from chaos import format_problems
from localnet.errors import ScriptError
from localnet.https_hub import Event
from localnet.hub_messages import Order
from localnet.hub_traffic import run_hubs
from localnet.production import PRUNING_VALIDITY_S
from localnet.production_instances import LEASES, RedundantBank

SIGNALS: Final = {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP}
WARM_UP_S: Final = 15.0
RECOVERY_S: Final = 5.0
"""The time between two measurements, once every service is ready again."""


class Wait(NamedTuple):
    """When a payment was sent, and when one of its messages arrived."""

    sent_s: float
    arrived_s: float


def measure_pause(waits: Iterable[Wait]) -> float:
    """Return the longest time in which a message was owed and none arrived."""
    ordered = sorted(waits, key=lambda wait: wait.arrived_s, reverse=True)
    pause_s, owed_since_s = 0.0, math.inf
    for wait, previous in zip(ordered, [*ordered[1:], Wait(0.0, -math.inf)], strict=False):
        owed_since_s = min(owed_since_s, wait.sent_s)
        pause_s = max(pause_s, wait.arrived_s - max(previous.arrived_s, owed_since_s))
    return pause_s


def list_streams(sent_s: Mapping[Order, float], events: Mapping[Event, float]) -> list[list[Wait]]:
    """Group the messages from the outboxes by their hub, type and direction."""
    sent_by_uetr = {order.uetr: time_s for order, time_s in sent_s.items()}
    streams = defaultdict(list)
    for event, arrived_s in events.items():
        if event.id and event.uetr and not event.code.startswith("PDNG"):
            wait = Wait(sent_by_uetr[event.uetr], arrived_s)
            streams[event.bic, event.kind, event.amount_minor < 0].append(wait)
    return list(streams.values())


def summarize_period(streams: list[list[Wait]], start_s: float, end_s: float) -> Result:
    """Return the figures of the payments that were under way in a period."""
    streams = [
        [w for w in waits if w.arrived_s >= start_s and w.sent_s <= end_s] for waits in streams
    ]
    slowest_s = max(wait.arrived_s - wait.sent_s for waits in streams for wait in waits)
    return {"pause_s": round(max(map(measure_pause, streams)), 1), "slowest_s": round(slowest_s, 1)}


def list_scenarios(bank: RedundantBank, seconds: float) -> dict[str, Callable[[], object]]:
    def lose(number: signal.Signals, service: str) -> None:
        with bank.find_lease_holder(service).interrupt(number, service):
            time.sleep(seconds)

    def restart_in_turn() -> None:
        for instance in bank.instances:
            instance.restart()

    return {
        "undisturbed": partial(time.sleep, seconds),
        **{
            f"{action} {service}": partial(lose, SIGNALS[action], service)
            for service, action in product(LEASES, SIGNALS)
        },
        "rolling restart": restart_in_turn,
    }


def run_benchmark(folder: Path, options: argparse.Namespace) -> Result:
    periods = {}
    with run_hubs(folder, 1, options.confidential, PRUNING_VALIDITY_S) as traffic:
        bank = traffic.network.redundant_bank
        traffic.start(options.rate, ["payment"])
        time.sleep(WARM_UP_S)
        for name, scenario in list_scenarios(bank, options.seconds).items():
            bank.wait_until_ready()
            time.sleep(RECOVERY_S)
            log_progress(f"{time.strftime('%X')} {name}")
            started_s = time.monotonic()
            scenario()
            periods[name] = started_s, time.monotonic()
        if problems := traffic.finish():
            raise ScriptError(format_problems(problems))
    streams = list_streams(traffic.sent_s, traffic.records.events)
    failure_times_s = [time_s for hub in traffic.hubs.values() for time_s in hub.failure_times_s]
    return {
        "scenarios": {
            name: summarize_period(streams, start_s, end_s)
            | {"retries": sum(start_s <= time_s <= end_s for time_s in failure_times_s)}
            for name, (start_s, end_s) in periods.items()
        }
    }


def build_table(result: Result) -> Table:
    columns = "", "longest pause, s", "slowest payment, s", "retried requests"
    target = "Target: a pause under 5 s, and as undisturbed in a rolling restart"
    table = Table(*columns, title="Failover", caption=target)
    for name, figures in result["scenarios"].items():
        table.add_row(name, *map(str, figures.values()))
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("failover", __doc__)
    parser.add_number("--seconds", 12, "how long each service stays down", 6)
    parser.add_number("--rate", 2.0, "payments per second in each direction", 1)
    parser.add_flag("--confidential", "use operators and feed books")
    parser.add_flag("--keep", "keep the logs")
    return run_and_report(run_benchmark, build_table, parser.parse_args(words))
