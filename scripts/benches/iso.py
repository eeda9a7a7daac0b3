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
import os
import re
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import permutations
from pathlib import Path
from typing import Any

from rich.table import Table

from benches.iso20022 import generate_orders_xml
from benches.measurement import run_network
from benches.runner import BenchParser, Result, build_run_table, log_progress, run_and_report
from localnet.errors import ScriptError
from localnet.gateway import LocalGateway, open_root_wallet
from localnet.network import LocalNetwork
from localnet.waiting import wait_until
from tallystick.common.errors import require_present

TIMEOUT_S = 900.0
ROWS = {
    "payments": "{payments:,}",
    "files": "{files:,} ({size_mb} MB)",
    "seconds": "{seconds}",
    "payments/s": "{per_s:,}",
    "seconds to last notification": "{seconds_until_told}",
    "gateway CPU, ms per payment": "{hub_ms_per_payment}",
    "total CPU, ms per payment": "{all_ms_per_payment}",
    "gateway memory, MB": "{memory_mb}",
    "rate ÷ one file": "{ratio}",
}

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


@contextmanager
def run_gateways(network: LocalNetwork, banks: Sequence[str]) -> Iterator[list[LocalGateway]]:
    """Run a new network, fund bank-a, and configure a gateway for each bank. If there are several,
    they exchange their messages. The caller starts them.
    """
    gateways = [LocalGateway(network, bank, passes=len(banks) > 1) for bank in banks]
    with run_network(network), ExitStack() as stack:
        with open_root_wallet(network, "central-bank") as mint:
            mint.issue(network.root_accounts["bank-a"], "900000000.00", "EUR")
        for gateway in gateways:
            gateway.create_config()
            stack.callback(gateway.stop)
        for gateway, peer in permutations(gateways, 2):
            gateway.trust_gateway(peer)
        yield gateways


def measure(folder: Path, options: argparse.Namespace) -> Result:
    banks, files = ("bank-a", "bank-b") if options.between_banks else ("bank-a",), []
    with run_gateways(LocalNetwork.init(folder / "network"), banks) as gateways:
        for gateway in gateways:
            gateway.start()
        for count in options.payments:
            log_progress(f"{count:,} payments as {options.kind}")
            if options.single:  # so that neither run is the first to see these people
                measure_file(gateways, options.kind, count)
            files.append(measure_file(gateways, options.kind, count))
            if options.single:
                single = measure_file(gateways, options.kind, count, is_single=True)
                files.append(single | {"ratio": round(single["per_s"] / files[-1]["per_s"], 2)})
    return {"files": files}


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
    processes = [require_present(other.process, "a gateway is not running") for other in gateways]
    for process in processes:
        Path(f"/proc/{process.pid}/clear_refs").write_text("5")  # resets the peak memory
    gateway_cpu_s, cpu_s, started_s = processes[0].cpu_s(), total_cpu_s(gateways), time.monotonic()
    for file in files:
        file.rename(gateway.place("in") / file.name)
    collect_files(gateway.place("out"), count, is_settled)
    seconds = time.monotonic() - started_s
    for payee in gateways[1:]:
        for folder in (gateway.place("booked"), payee.place("booked"), payee.place("received")):
            collect_files(folder, count, lambda content: b">1.25<" in content)  # not the funding
    return {
        "payments": count,
        "files": len(files),
        "size_mb": round(size / 1e6, 1),
        "seconds": round(seconds, 1),
        "seconds_until_told": round(time.monotonic() - started_s, 1),
        "per_s": round(count / seconds),
        "hub_ms_per_payment": round(1_000 * (processes[0].cpu_s() - gateway_cpu_s) / count, 2),
        "all_ms_per_payment": round(1_000 * (total_cpu_s(gateways) - cpu_s) / count, 2),
        "memory_mb": max(process.memory_mb("VmHWM") for process in processes),
    }


def collect_files(folder: Path, count: int, is_wanted: Callable[[bytes], bool]) -> None:
    """Take files from `folder` as a payment hub would, until `count` wanted ones have appeared."""
    results = list[bool]()

    def has_all() -> bool:
        results.extend(map(is_wanted, take_files(folder)))
        return sum(results) >= count

    wait_until(
        has_all, f"not all {count} payments were reported in {folder}", TIMEOUT_S, interval_s=0.05
    )


def take_files(folder: Path) -> Iterator[bytes]:
    for name in os.listdir(folder):  # noqa: PTH208  # `glob` costs several times as much
        if name.endswith(".xml"):
            file = folder / name
            yield file.read_bytes()
            file.unlink()


def is_settled(response: bytes) -> bool:
    """Return whether a status report is ACSC and not PDNG. Raise `ScriptError` for any other."""
    if not re.search(rb"<TxSts>(ACSC|PDNG)<", response):
        raise ScriptError(f"a clean payment did not settle: {response.decode()}")
    return b"<TxSts>ACSC<" in response


def total_cpu_s(gateways: Sequence[LocalGateway]) -> float:
    """Return the total CPU seconds of all gateways, books services and nodes."""
    services = [child for gateway in gateways for child in (gateway.process, gateway.following)]
    return sum(
        child.cpu_s() for child in (*services, *gateways[0].network.running.values()) if child
    )


def build_table(result: Result) -> Table:
    runs = {f"run {number}": {"ratio": ""} | run for number, run in enumerate(result["files"], 1)}
    return build_run_table("", runs, ROWS)


def main(words: list[str]) -> int:
    parser = BenchParser("iso", __doc__)
    parser.add_number("--payments", [1_000, 10_000], "payments of each run", 1)
    parser.add_argument("--kind", choices=("pain.001", "pacs.008"), default="pacs.008")
    parser.add_flag("--single", "also send one message per file")
    parser.add_flag("--between-banks", "deliver each message to a second bank's gateway")
    return run_and_report(measure, build_table, parser.parse_args(words))
