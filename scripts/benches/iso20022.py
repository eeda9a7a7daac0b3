"""Measure the time and memory needed to validate a pain.001 file, by number of orders, compared
with parsing it with lxml.

Each file is read in a new process to isolate its memory use. The two readers alternate.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any

from rich.table import Table

from benches.measurement import machine
from benches.runner import show

READERS = {
    "check": "from tallystick.network.iso20022.messages import read\n"
    "def run(file):\n"
    "    [message] = read(iter(lambda: file.read(1 << 20), b''))\n"
    "    assert not message.faults, message.faults\n",
    "lxml, parsing alone": "from lxml import etree\nrun = etree.parse\n",
}

MEASURE = """
import json, sys, time
def memory():  # the most that this process has had
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) / 1024
before, began = memory(), time.process_time()
with open(sys.argv[1], "rb") as file:
    kept = run(file)
print(json.dumps({"cpu_s": time.process_time() - began, "memory_mb": memory() - before}))
"""


def orders(count: int) -> Iterator[str]:
    """Yield the XML for a pain.001 message with `count` orders."""
    bank = "<FinInstnId><BICFI>BANKDEFF</BICFI></FinInstnId>"
    account = "<Id><IBAN>DE89370400440532013000</IBAN></Id>"
    yield (
        '<Document xmlns="urn:iso:std:iso:20022:tech:xsd:pain.001.001.09"><CstmrCdtTrfInitn><GrpHdr><MsgId>M-1</MsgId>'
        f"<CreDtTm>2026-12-24T09:00:00Z</CreDtTm><NbOfTxs>{count}</NbOfTxs><InitgPty><Nm>Company</Nm></InitgPty></GrpHdr><PmtInf>"
        "<PmtInfId>B-1</PmtInfId><PmtMtd>TRF</PmtMtd><ReqdExctnDt><Dt>2020-12-24</Dt></ReqdExctnDt><Dbtr><Nm>Company</Nm></Dbtr>"
        f"<DbtrAcct>{account}</DbtrAcct><DbtrAgt>{bank}</DbtrAgt>"
    )
    for number in range(count):
        yield (
            f"<CdtTrfTxInf><PmtId><InstrId>I-{number}</InstrId><EndToEndId>E-{number}</EndToEndId></PmtId>"
            f'<Amt><InstdAmt Ccy="EUR">{number + 1}.25</InstdAmt></Amt><CdtrAgt>{bank}</CdtrAgt><Cdtr><Nm>Creditor {number}</Nm>'
            f"<PstlAdr><StrtNm>Street</StrtNm><TwnNm>Bonn</TwnNm><Ctry>DE</Ctry></PstlAdr></Cdtr><CdtrAcct>{account}</CdtrAcct>"
            f"<RmtInf><Ustrd>Invoice {number}</Ustrd></RmtInf></CdtTrfTxInf>\n"
        )
    yield "</PmtInf></CstmrCdtTrfInitn></Document>"


def measure(folder: Path, options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "files": []}
    for count in options.orders:
        file = folder / f"{count}.xml"
        file.write_text("".join(orders(count)), "utf-8")
        taken: dict[str, list[dict[str, float]]] = {name: [] for name in READERS}
        for _ in range(options.rounds):
            for name, program in READERS.items():
                done = subprocess.run(
                    [sys.executable, "-c", program + MEASURE, str(file)],
                    check=True,
                    capture_output=True,
                )
                taken[name].append(json.loads(done.stdout))
        readers = {
            name: {key: round(median(each[key] for each in times), 2) for key in times[0]}
            for name, times in taken.items()
        }
        size = round(file.stat().st_size / 1e6, 1)
        found["files"].append({"orders": count, "size_mb": size, "readers": readers})
    return found


def table(result: dict[str, Any]) -> Table:
    shown = Table("orders", "file, MB", "reader", "CPU, s", "memory, MB")
    for file in result["files"]:
        for name, cost in file["readers"].items():
            figures = (str(cost["cpu_s"]), str(cost["memory_mb"]))
            shown.add_row(f"{file['orders']:,}", str(file["size_mb"]), name, *figures)
    return shown


def main(words: list[str]) -> int:
    parser = argparse.ArgumentParser("bench iso20022", description=__doc__)
    parser.add_argument("--orders", type=int, nargs="+", default=[1_000, 10_000, 40_000])
    parser.add_argument(
        "--rounds", type=int, default=3, help="number of times that each file is read"
    )
    parser.add_argument("--json", type=Path, help="write the results to this file as JSON")
    return show(measure, table, parser.parse_args(words))
