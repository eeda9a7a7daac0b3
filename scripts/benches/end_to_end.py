"""Measure single pacs.008 messages from one bank's gateway to another's, with limits and screening.

Four validators and two banks run on this machine. Each bank has its own books service, gateway and
fraud service. A payment is complete when the payer has its ACSC and the payee's gateway has
delivered its message. The plain rate is that of signed payments, one per request, on a second
network of the same kind without the banks' services.
"""

import argparse
import asyncio
import re
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import cycle, permutations
from pathlib import Path
from typing import Any

import aiohttp
from rich.console import Console
from rich.table import Table

from benches import screened_network
from benches.iso import build_transfer_xml
from benches.load import percentile
from benches.measurement import LoadProcess, describe_machine
from benches.runner import run_and_report
from benches.screened_network import BANKS, BenchBank
from benches.settlement import SINGLE_CONNECTIONS, throughput
from localnet.gateway import LocalGateway, get_root_account, open_root_wallet
from localnet.network import BUSY_S, LocalNetwork, ScriptError
from tallystick.cli.controls.reports import STARTER_TEMPLATE
from tallystick.network.transport.https_client import pinned_tls_context

VALIDATORS = 4
CHANNELS = ("folder", "http")
POLL_S = 0.01
RETRY_S = 0.1
"""Pause before a request that was rate-limited or answered with PDNG is sent again."""
_UETR = re.compile(rb"UETR>([0-9a-f-]{36})<")


class PaymentHubs:
    """Plays both banks' payment hubs: sends messages, and consumes the gateways' folders."""

    def __init__(
        self,
        payer: LocalGateway,
        payee: LocalGateway,
        session: aiohttp.ClientSession,
        creditors: Sequence[str],
    ) -> None:
        self._payer, self._payee, self._session = payer, payee, session
        self._creditors = cycle(enumerate(creditors))
        self._awaited: dict[tuple[str, bytes], asyncio.Future[None]] = {}
        """By folder and UETR."""
        self._counts = Counter[str]()

    async def pay(self, channel: str) -> float:
        """Send one payment, and return the milliseconds until it is complete."""
        message = build_transfer_xml(*next(self._creditors)).encode()
        (uetr,) = _UETR.findall(message)
        folders = ("out", "received") if channel == "folder" else ("received",)
        futures = {(folder, uetr): asyncio.Future[None]() for folder in folders}
        self._awaited |= futures
        self._counts["sent"] += 1
        started_s = time.monotonic()
        if channel == "folder":
            self._payer.hand_in(f"{uetr.decode()}.xml", message)
        else:
            await self._post_until_settled(message)
        await asyncio.gather(*futures.values())
        return 1_000 * (time.monotonic() - started_s)

    async def consume_folders(self) -> None:
        """Read and delete the gateways' files until cancelled. A rejection raises `ScriptError`."""
        while True:
            for folder, gateway in (("out", self._payer), ("received", self._payee)):
                for content in _take_files(gateway.place(folder)):
                    is_final = folder == "received" or _is_settled(content)
                    key = folder, _UETR.findall(content)[0]
                    if is_final and (future := self._awaited.pop(key, None)):
                        future.set_result(None)
            for gateway in (self._payer, self._payee):
                entries = _take_files(gateway.place("booked"))
                self._counts["booked"] += sum(b">1.25<" in content for content in entries)
            await asyncio.sleep(POLL_S)

    async def wait_for_notifications(self) -> None:
        """Wait until both banks have a camt.054 for every payment."""
        while self._counts["booked"] < 2 * self._counts["sent"]:
            await asyncio.sleep(POLL_S)

    async def _post_until_settled(self, message: bytes) -> None:
        url = f"https://127.0.0.1:{self._payer.port}/v1/iso20022"
        while True:
            async with self._session.post(url, data=message) as response:
                content = await response.read()
            if response.status != 429 and _is_settled(content):
                return
            await asyncio.sleep(RETRY_S)


def _take_files(folder: Path) -> Iterator[bytes]:
    for file in folder.glob("*.xml"):
        yield file.read_bytes()
        file.unlink()


def _is_settled(response: bytes) -> bool:
    if not re.search(rb"<TxSts>(ACSC|PDNG)<", response):
        raise ScriptError(f"a clean payment did not settle: {response.decode()}")
    return b"<TxSts>ACSC<" in response


async def measure_rate(hubs: PaymentHubs, channel: str, count: int, in_flight: int) -> float:
    """Make `count` payments, `in_flight` at a time, and return the payments per second."""
    numbers = iter(range(count))

    async def pay_in_loop() -> None:
        for _ in numbers:
            await hubs.pay(channel)

    started_s = time.monotonic()
    await asyncio.gather(*(pay_in_loop() for _ in range(in_flight)))
    return count / (time.monotonic() - started_s)


async def measure_latencies(
    hubs: PaymentHubs, channel: str, per_s: float, seconds: float
) -> list[float]:
    """Send payments at a fixed rate, regardless of the responses, and return their latencies."""
    started_s, tasks = time.monotonic(), []
    for number in range(max(1, int(per_s * seconds))):
        await asyncio.sleep(max(0.0, started_s + number / per_s - time.monotonic()))
        tasks.append(asyncio.create_task(hubs.pay(channel)))
    return await asyncio.gather(*tasks)


async def measure_channels(
    hubs: PaymentHubs, banks: Sequence[BenchBank], options: argparse.Namespace
) -> dict[str, Any]:
    network = banks[0].gateway.network

    async def wait_until_idle() -> None:
        await hubs.wait_for_notifications()
        for bank in banks:
            await asyncio.to_thread(bank.wait_for_fraud_service)

    results: dict[str, Any] = {}
    for channel in CHANNELS:
        Console(stderr=True).print(f"[dim]{options.payments:,} payments by {channel}[/]")
        warm_up = options.in_flight if results else max(options.in_flight, options.creditors)
        await measure_rate(hubs, channel, warm_up, options.in_flight)
        await wait_until_idle()
        cpu_before_s = screened_network.read_cpu_s(network)
        per_s = await measure_rate(hubs, channel, options.payments, options.in_flight)
        await wait_until_idle()
        cpu_ms = screened_network.compute_cpu_ms(network, cpu_before_s, options.payments)
        latencies_ms = await measure_latencies(hubs, channel, per_s / 2, options.seconds)
        results[channel] = {
            "per_s": round(per_s, 1),
            "p50_ms": round(percentile(latencies_ms, 50)),
            "p99_ms": round(percentile(latencies_ms, 99)),
            "cpu_ms": cpu_ms,
        }
    return results


async def drive_hubs(
    banks: Sequence[BenchBank], creditors: Sequence[str], options: argparse.Namespace
) -> dict[str, Any]:
    payer, payee = (bank.gateway for bank in banks)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(
            limit=0, ssl=pinned_tls_context(payer.certificate), keepalive_timeout=BUSY_S
        ),
        headers={"Authorization": f"Bearer {payer.network.token(payer.bank)}"},
    ) as session:
        hubs = PaymentHubs(payer, payee, session, creditors)
        tasks = (
            asyncio.create_task(hubs.consume_folders()),
            measurement := asyncio.create_task(measure_channels(hubs, banks, options)),
        )
        finished, unfinished = await asyncio.wait(
            tasks, timeout=options.timeout, return_when=asyncio.FIRST_COMPLETED
        )
        for task in unfinished:
            task.cancel()
        if not finished:
            raise ScriptError(f"the payments were not complete after {options.timeout} s")
        finished.pop().result()
        return measurement.result()


def start_banks(network: LocalNetwork) -> list[BenchBank]:
    """Apply the starter limits, fund the payer, and start both banks' services."""
    with open_root_wallet(network, "central-bank") as governor:
        funding = governor.issue(get_root_account(network, BANKS[0]), "1000000.00", "EUR")
        if not (funding and governor.apply_change(STARTER_TEMPLATE)):
            raise ScriptError("the ledger rejected the funding or the starter limits")
    banks = [BenchBank.create(network, name) for name in BANKS]
    with ThreadPoolExecutor() as pool:
        list(pool.map(BenchBank.start_screening, banks))
    for bank, peer in permutations(banks, 2):
        bank.gateway.trust_gateway(peer.gateway)
    for bank in banks:
        bank.launch("gateway", "iso", bank.gateway.config)
    for bank in banks:
        process = network.running[f"{bank.gateway.bank} gateway"]
        process.wait_ready(partial(bank.gateway.call, "GET", "/readyz"), BUSY_S)
        bank.wait_for_fraud_service()
    return banks


def measure_plain_rate(folder: Path, options: argparse.Namespace) -> float:
    Console(stderr=True).print("[dim]signed payments, one per request[/]")
    with (
        screened_network.run_validators(folder, VALIDATORS, options.confidential) as network,
        closing(LoadProcess(network)) as load,
    ):
        load.ask("open")
        result = throughput(network, load, options.seconds, 1, SINGLE_CONNECTIONS)
        return float(result["settled_per_s"])


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    machine = describe_machine()
    with screened_network.run_validators(
        folder / "banks", VALIDATORS, options.confidential
    ) as network:
        creditors = screened_network.write_sanctions_list(network, options.names, options.creditors)
        channels = asyncio.run(drive_hubs(start_banks(network), creditors, options))
    plain_per_s = measure_plain_rate(folder / "plain", options)
    for run in channels.values():
        run["ratio"] = round(run["per_s"] / plain_per_s, 3)
    return {
        "machine": machine,
        "confidential": options.confidential,
        "plain_per_s": plain_per_s,
        "channels": channels,
    }


def build_table(result: dict[str, Any]) -> Table:
    kind = "a confidential" if result["confidential"] else "an ordinary"
    table = Table("", "by folder", "over HTTP", title=f"Single pacs.008 on {kind} network")
    runs = [result["channels"][channel] for channel in CHANNELS]
    for label, field in (
        ("payments/s", "per_s"),
        (f"÷ plain rate of {result['plain_per_s']:,.0f}/s", "ratio"),
        ("p50 at half the rate, ms", "p50_ms"),
        ("p99 at half the rate, ms", "p99_ms"),
    ):
        table.add_row(label, *(str(run[field]) for run in runs))
    for row in screened_network.format_cpu_rows([run["cpu_ms"] for run in runs]):
        table.add_row(*row)
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser("bench end-to-end", description=__doc__)
    for name, default, description in (
        ("payments", 5_000, "payments for each channel's rate"),
        ("in-flight", 1_000, "payments that are incomplete at one time"),
        ("seconds", 15, "duration of each latency measurement, and of the plain rate's"),
        ("names", 40_000, "names on the sanctions list"),
        ("creditors", 1_000, "distinct creditors"),
        ("timeout", 900, "seconds after which the run fails"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=description)
    parser.add_argument("--confidential", action="store_true", help="use operators and feed books")
    parser.add_argument("--json", type=Path, metavar="FILE")
    return run_and_report(run_benchmark, build_table, parser.parse_args(arguments))
