"""Measure the ISO 20022 gateway's throughput and memory, from an input file to its last response,
with four nodes.

The gateway validates, signs, submits and reports on each payment of a pain.001 file, or of as many
pacs.008 messages. Each response is a separate file. All processes share this machine's CPUs.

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

from benches.iso20022 import orders
from benches.measurement import machine
from benches.runner import show
from localnet.gateway import LocalHub, own_account, wallet_of
from localnet.network import ChildProcess, LocalNetwork, ScriptError

TIMEOUT_S = 900.0

_BETWEEN = "".join(
    f"<{tag}><FinInstnId><BICFI>{bic}</BICFI></FinInstnId></{tag}>"
    for tag, bic in (("InstgAgt", "BANKDEFF"), ("InstdAgt", "BANKFRPP"))
)
_PEOPLE = (
    "<Dbtr><Nm>Company</Nm><PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr></Dbtr><DbtrAcct><Id><IBAN>DE89370400440532013000</IBAN></Id></DbtrAcct>"
    "<DbtrAgt><FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></DbtrAgt><CdtrAgt><FinInstnId><BICFI>BANKFRPP</BICFI></FinInstnId></CdtrAgt>"
)


def transfers(count: int) -> Iterator[str]:
    """Yield the XML for `count` pacs.008 messages in one envelope."""
    yield "<Envelope>"
    for number in range(count):
        yield (
            '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pacs.008.001.08"><FIToFICstmrCdtTrf><GrpHdr>'
            f"<MsgId>M-{number}</MsgId><CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>1</NbOfTxs><SttlmInf><SttlmMtd>CLRG</SttlmMtd></SttlmInf>"
            f"</GrpHdr><CdtTrfTxInf><PmtId><EndToEndId>E-{number}</EndToEndId><UETR>{uuid.uuid4()}</UETR></PmtId>"
            '<IntrBkSttlmAmt Ccy="EUR">1.25</IntrBkSttlmAmt><IntrBkSttlmDt>2020-12-24</IntrBkSttlmDt><ChrgBr>SHAR</ChrgBr>'
            f"{_BETWEEN}{_PEOPLE}<Cdtr><Nm>Creditor {number}</Nm><PstlAdr><TwnNm>Paris</TwnNm><Ctry>FR</Ctry></PstlAdr></Cdtr>"
            f"<CdtrAcct><Id><Othr><Id>{number}</Id></Othr></Id></CdtrAcct></CdtTrfTxInf></FIToFICstmrCdtTrf></Document>\n"
        )
    yield "</Envelope>"


def content(kind: str, count: int) -> bytes:
    if kind == "pacs.008":
        return "".join(transfers(count)).encode()
    text = re.sub(
        r"[0-9.]+</InstdAmt>", "1.25</InstdAmt>", "".join(orders(count))
    )  # within AML limits
    address = "<PstlAdr><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr>"  # required by the travel rule
    text = text.replace("</Nm></Dbtr>", f"</Nm>{address}</Dbtr>")
    own = "<FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId></CdtrAgt>"
    text = text.replace(own, own.replace("BANKDEFF", "BANKFRPP"))
    return text.replace("<MsgId>M-1<", f"<MsgId>{uuid.uuid4().hex[:30]}<").encode()


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "files": []}
    network = LocalNetwork.init(folder / "network")
    banks = ("bank-a", "bank-b") if options.between_banks else ("bank-a",)
    hubs = [LocalHub(network, bank, passes=options.between_banks) for bank in banks]
    try:
        network.start_all(observer=False)
        with wallet_of(network, "central-bank") as mint:
            mint.issue(own_account(network, "bank-a"), "900000000.00", "EUR")
        for hub in hubs:
            hub.make()
        for hub, other in permutations(hubs, 2):
            hub.know(other)
        for hub in hubs:
            hub.start()
        for count in options.payments:
            Console(stderr=True).print(f"[dim]{count:,} payments as {options.kind}[/]")
            found["files"].append(one_file(hubs, options.kind, count))
    finally:
        for hub in hubs:
            hub.stop()
        network.stop()
    return found


def one_file(hubs: Sequence[LocalHub], kind: str, count: int) -> dict[str, Any]:
    """Submit one file to the first gateway and return the measurements. Raise `ScriptError` unless
    every payment settles.
    """
    hub, file = hubs[0], content(kind, count)
    for each in hubs:
        forget_peak(each)
    own_s, all_s = cpu_s(hub.process), all_cpu_s(hubs)
    began = time.monotonic()
    hub.hand_in(f"{count}.xml", file)
    collect_responses(hub, count)
    seconds = time.monotonic() - began
    if len(hubs) > 1:
        for folder in (hub.place("booked"), hubs[1].place("booked"), hubs[1].place("received")):
            collect_notifications(folder, count)
    return {
        "payments": count,
        "size_mb": round(len(file) / 1e6, 1),
        "seconds": round(seconds, 1),
        "seconds_until_told": round(time.monotonic() - began, 1),
        "per_s": round(count / seconds),
        "hub_ms_per_payment": round(1_000 * (cpu_s(hub.process) - own_s) / count, 2),
        "all_ms_per_payment": round(1_000 * (all_cpu_s(hubs) - all_s) / count, 2),
        "memory_mb": max(map(memory_mb, hubs)),
    }


def collect_responses(hub: LocalHub, count: int) -> None:
    """Collect responses as a payment hub would, until `count` payments have settled. Raise
    `ScriptError` on a rejection or after `TIMEOUT_S`.
    """
    until, settled = time.monotonic() + TIMEOUT_S, 0
    while settled < count:
        if time.monotonic() > until:
            raise ScriptError(
                f"only {settled} of {count} payments settled within {TIMEOUT_S:.0f} s"
            )
        time.sleep(0.05)
        for file in hub.answers():
            answer = file.read_bytes()
            file.unlink()
            if b"<TxSts>ACSC</TxSts>" in answer:
                settled += 1
            elif b"<TxSts>PDNG</TxSts>" not in answer:
                raise ScriptError(f"unexpected response from the gateway: {answer.decode()}")


def collect_notifications(folder: Path, count: int) -> None:
    """Collect files from `folder` until `count` payments have been reported. Raise `ScriptError`
    after `TIMEOUT_S`.
    """
    until, told = time.monotonic() + TIMEOUT_S, 0
    while told < count:
        if time.monotonic() > until:
            raise ScriptError(
                f"only {told} of {count} payments were reported in {folder} within "
                f"{TIMEOUT_S:.0f} s"
            )
        time.sleep(0.05)
        for file in folder.glob("*.xml"):
            told += b">1.25<" in file.read_bytes()  # ignore the entry for the bank's funding
            file.unlink()


def cpu_s(process: ChildProcess | None) -> float:
    """Return the CPU seconds that a process has used so far."""
    return 0.0 if process is None else process.cpu_s()


def all_cpu_s(hubs: Sequence[LocalHub]) -> float:
    """Return the total CPU seconds of all gateways, books services and nodes."""
    network = hubs[0].network
    own = sum(cpu_s(each.process) + cpu_s(each.following) for each in hubs)
    return own + sum(map(network.cpu_s, network.running))


def forget_peak(hub: LocalHub) -> None:
    """Reset the kernel's record of the gateway's peak memory."""
    Path(f"/proc/{hub.process and hub.process.pid}/clear_refs").write_text("5")


def memory_mb(hub: LocalHub) -> int:
    """Return the gateway's peak memory in MB since `forget_peak` was called."""
    status = Path(f"/proc/{hub.process and hub.process.pid}/status").read_text()
    line = next(line for line in status.splitlines() if line.startswith("VmHWM"))
    return int(line.split()[1]) // 1024


def table(result: dict[str, Any]) -> Table:
    shown = Table(
        "payments in the file",
        "MB",
        "seconds",
        "payments/s",
        "seconds to last notification",
        "gateway CPU, ms per payment",
        "total CPU, ms per payment",
        "gateway memory, MB",
    )
    for file in result["files"]:
        figures = (file[name] for name in ("size_mb", "seconds", "per_s", "seconds_until_told", "hub_ms_per_payment", "all_ms_per_payment", "memory_mb"))  # fmt: skip
        shown.add_row(f"{file['payments']:,}", *map(str, figures))
    return shown


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(
        "bench iso", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--payments", type=int, nargs="+", default=[1_000, 10_000])
    parser.add_argument("--kind", choices=("pain.001", "pacs.008"), default="pacs.008")
    parser.add_argument("--between-banks", action="store_true")
    parser.add_argument("--json", type=Path, metavar="FILE")
    return show(measure, table, parser.parse_args(arguments))
