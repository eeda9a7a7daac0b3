"""Measure the ISO 20022 gateway's throughput and memory, from an input file to its last response,
with four nodes.

The gateway validates, signs, submits and reports on each payment of a pain.001 file, or of as many
pacs.008 messages. Each response is a separate file. All processes share this machine's CPUs.

With --single, each run is repeated with one message per file, and the table shows the ratio of the
two rates. The files are written beforehand, and moved into the folder while the clock runs.

With --between-banks, the payee's bank also runs a gateway and receives each message first. Both
banks then run a books service and write a camt.054 for each entry. These notifications, and the
messages for the payee's bank, may appear after the last response; CPU time is counted until they
have.

Memory is a gateway's peak during one file. Its caches fill during roughly the first 20,000
payments. To see whether memory grows with file size, send a large file after several that fill the
caches: --kind pain.001 --payments 10000 10000 10000 50000
"""

import argparse
import re
import time
import uuid
from collections.abc import Iterator, Sequence
from itertools import permutations
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from benches.iso20022 import generate_orders_xml
from benches.measurement import describe_machine
from benches.runner import run_and_report
from localnet.gateway import LocalGateway, get_root_account, open_root_wallet
from localnet.network import ChildProcess, LocalNetwork, ScriptError

TIMEOUT_S = 900.0

_AGENTS_XML = "".join(
    f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"
    for tag, bic in (("InstgAgt", "BANKDEFF"), ("InstdAgt", "BANKFRPP"))
)
_PARTIES_XML = (
    "<Dbtr><Nm>Company</Nm><PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr></Dbtr><DbtrAcct><Id><IBAN>DE89370400440532013000</IBAN></Id></DbtrAcct>"
    "<DbtrAgt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></DbtrAgt><CdtrAgt><FinInstnId><BICFI>BANKFRPP</BICFI></FinInstnId></CdtrAgt>"
)


def build_transfer_xml(number: int, creditor: str = "") -> str:
    """Return a pacs.008 with a new UETR, from bank-a to bank-b."""
    return (
        '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr>'
        f"<MsgId>M-{number}</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf>"
        f"</GrpHdr><CdtTrfTxInf><PmtId><EndToEndId>E-{number}</EndToEndId><UETR>{uuid.uuid4()}</UETR></PmtId>"
        '<IntrBkSttlmAmt Ccy="EUR">1.25</IntrBkSttlmAmt><IntrBkSttlmDt>2020-12-24</IntrBkSttlmDt><ChrgBr>SHAR</ChrgBr>'
        f"{_AGENTS_XML}{_PARTIES_XML}<Cdtr><Nm>{creditor or f'Creditor {number}'}</Nm><PstlAdr><TwnNm>Paris</TwnNm><Ctry>FR</Ctry></PstlAdr></Cdtr>"
        f"<CdtrAcct><Id><Othr><Id>{number}</Id></Othr></Id></CdtrAcct></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>\n"
    )


def generate_transfers_xml(count: int, first: int = 0) -> Iterator[str]:
    """Yield the XML for `count` pacs.008 messages in one envelope."""
    yield "<Envelope>"
    yield from map(build_transfer_xml, range(first, first + count))
    yield "</Envelope>"


def build_input_file(kind: str, count: int, first: int = 0) -> bytes:
    if kind == "pacs.008":
        return "".join(generate_transfers_xml(count, first)).encode()
    text = re.sub(
        r"[0-9.]+</InstdAmt>", "1.25</InstdAmt>", "".join(generate_orders_xml(count))
    )  # within AML limits
    address = "<PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr>"  # required by the travel rule
    text = text.replace("</Nm></Dbtr>", f"</Nm>{address}</Dbtr>")
    creditor_agent_xml = "<FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></CdtrAgt>"
    text = text.replace(creditor_agent_xml, creditor_agent_xml.replace("BANKDEFF", "BANKFRPP"))
    return text.replace("<MsgId>M-1<", f"<MsgId>{uuid.uuid4().hex[:30]}<").encode()


def run_benchmark(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    results: dict[str, Any] = {"machine": describe_machine(), "files": []}
    network = LocalNetwork.init(folder / "network")
    banks = ("bank-a", "bank-b") if options.between_banks else ("bank-a",)
    gateways = [LocalGateway(network, bank, passes=options.between_banks) for bank in banks]
    try:
        network.start_all(observer=False)
        with open_root_wallet(network, "central-bank") as mint:
            mint.issue(get_root_account(network, "bank-a"), "900000000.00", "EUR")
        for gateway in gateways:
            gateway.create_config()
        for gateway, peer in permutations(gateways, 2):
            gateway.trust_gateway(peer)
        for gateway in gateways:
            gateway.start()
        for count in options.payments:
            Console(stderr=True).print(f"[dim]{count:,} payments as {options.kind}[/]")
            if options.single:  # so that neither run is the first to see these people
                measure_file(gateways, options.kind, count)
            large = measure_file(gateways, options.kind, count)
            results["files"].append(large)
            if options.single:
                single = measure_file(gateways, options.kind, count, is_single=True)
                results["files"].append(
                    single | {"ratio": round(single["per_s"] / large["per_s"], 2)}
                )
    finally:
        for gateway in gateways:
            gateway.stop()
        network.stop()
    return results


def measure_file(
    gateways: Sequence[LocalGateway], kind: str, count: int, is_single: bool = False
) -> dict[str, Any]:
    """Submit one file, or one for each payment, to the first gateway and return the measurements.
    Raise `ScriptError` unless every payment settles.
    """
    gateway = gateways[0]
    per_file = 1 if is_single else count
    files = [gateway.folder / f"{first}.xml" for first in range(0, count, per_file)]
    size = sum(file.write_bytes(build_input_file(kind, per_file, int(file.stem))) for file in files)
    for running_gateway in gateways:
        reset_peak_memory(running_gateway)
    gateway_cpu_before_s = process_cpu_s(gateway.process)
    total_cpu_before_s = total_cpu_s(gateways)
    started_s = time.monotonic()
    for file in files:
        file.rename(gateway.place("in") / file.name)
    collect_responses(gateway, count)
    seconds = time.monotonic() - started_s
    if len(gateways) > 1:
        for folder in (
            gateway.place("booked"),
            gateways[1].place("booked"),
            gateways[1].place("received"),
        ):
            collect_notifications(folder, count)
    return {
        "payments": count,
        "files": len(files),
        "size_mb": round(size / 1e6, 1),
        "seconds": round(seconds, 1),
        "seconds_until_told": round(time.monotonic() - started_s, 1),
        "per_s": round(count / seconds),
        "hub_ms_per_payment": round(
            1_000 * (process_cpu_s(gateway.process) - gateway_cpu_before_s) / count, 2
        ),
        "all_ms_per_payment": round(
            1_000 * (total_cpu_s(gateways) - total_cpu_before_s) / count, 2
        ),
        "memory_mb": max(map(read_peak_memory_mb, gateways)),
    }


def collect_responses(gateway: LocalGateway, count: int) -> None:
    """Collect responses as a payment hub would, until `count` payments have settled. Raise
    `ScriptError` on a rejection or after `TIMEOUT_S`.
    """
    deadline = time.monotonic() + TIMEOUT_S
    settled_count = 0
    while settled_count < count:
        if time.monotonic() > deadline:
            raise ScriptError(
                f"only {settled_count} of {count} payments settled within {TIMEOUT_S:.0f} s"
            )
        time.sleep(0.05)
        for file in gateway.answers():
            response = file.read_bytes()
            file.unlink()
            if b"<TxSts>ACSC</TxSts>" in response:
                settled_count += 1
            elif b"<TxSts>PDNG</TxSts>" not in response:
                raise ScriptError(f"unexpected response from the gateway: {response.decode()}")


def collect_notifications(folder: Path, count: int) -> None:
    """Collect files from `folder` until `count` payments have been reported. Raise `ScriptError`
    after `TIMEOUT_S`.
    """
    deadline = time.monotonic() + TIMEOUT_S
    reported_count = 0
    while reported_count < count:
        if time.monotonic() > deadline:
            raise ScriptError(
                f"only {reported_count} of {count} payments were reported in {folder} within "
                f"{TIMEOUT_S:.0f} s"
            )
        time.sleep(0.05)
        for file in folder.glob("*.xml"):
            reported_count += (
                b">1.25<" in file.read_bytes()
            )  # ignore the entry for the bank's funding
            file.unlink()


def process_cpu_s(process: ChildProcess | None) -> float:
    """Return the CPU seconds that a process has used so far."""
    return 0.0 if process is None else process.cpu_s()


def total_cpu_s(gateways: Sequence[LocalGateway]) -> float:
    """Return the total CPU seconds of all gateways, books services and nodes."""
    network = gateways[0].network
    gateway_cpu_s = sum(
        process_cpu_s(gateway.process) + process_cpu_s(gateway.following) for gateway in gateways
    )
    return gateway_cpu_s + sum(map(network.cpu_s, network.running))


def reset_peak_memory(gateway: LocalGateway) -> None:
    """Reset the kernel's record of the gateway's peak memory."""
    Path(f"/proc/{gateway.process and gateway.process.pid}/clear_refs").write_text("5")


def read_peak_memory_mb(gateway: LocalGateway) -> int:
    """Return the gateway's peak memory in MB since `reset_peak_memory` was called."""
    status = Path(f"/proc/{gateway.process and gateway.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmHWM"))
    return int(line.split()[1]) // 1024


def build_table(result: dict[str, Any]) -> Table:
    table = Table(
        "payments",
        "files",
        "MB",
        "seconds",
        "payments/s",
        "seconds to last notification",
        "gateway CPU, ms per payment",
        "total CPU, ms per payment",
        "gateway memory, MB",
        "rate ÷ one file",
    )
    for file in result["files"]:
        figures = (
            file[name]
            for name in (
                "files",
                "size_mb",
                "seconds",
                "per_s",
                "seconds_until_told",
                "hub_ms_per_payment",
                "all_ms_per_payment",
                "memory_mb",
            )
        )
        table.add_row(f"{file['payments']:,}", *map(str, figures), str(file.get("ratio", "")))
    return table


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench iso", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--payments", type=int, nargs="+", default=[1_000, 10_000])
    parser.add_argument("--kind", choices=("pain.001", "pacs.008"), default="pacs.008")
    parser.add_argument("--single", action="store_true", help="also send one message per file")
    parser.add_argument("--between-banks", action="store_true")
    parser.add_argument("--json", type=Path, metavar="FILE")
    return run_and_report(run_benchmark, build_table, parser.parse_args(arguments))
