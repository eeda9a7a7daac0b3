"""Measure the time and memory needed to validate a pain.001 file, by number of orders, compared
with parsing it with lxml.

Each file is read in a new process to isolate its memory use. The two readers alternate.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any

from rich.table import Table

from benches.runner import BenchParser, Result, run_and_report

READERS = {
    "check": "from tallystick.network.iso20022.messages import read\n"
    "def run(file):\n"
    "    [message] = read(iter(lambda: file.read(1 << 20), b''))\n"
    "    assert not message.faults, message.faults\n",
    "lxml, parsing alone": "from lxml import etree\nrun = etree.parse\n",
}

MEASURE_SCRIPT = """
import json, sys, time
def memory():  # the most that this process has had
    with open("/proc/self/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmHWM")) / 1024
before, began = memory(), time.process_time()
with open(sys.argv[1], "rb") as file:
    kept = run(file)
print(json.dumps({"cpu_s": time.process_time() - began, "memory_mb": memory() - before}))
"""


def generate_orders_xml(count: int) -> Iterator[str]:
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


def measure_file(file: Path, count: int, rounds: int) -> Result:
    file.write_text("".join(generate_orders_xml(count)), "utf-8")
    samples: dict[str, list[Result]] = {name: [] for name in READERS}
    for _, name in product(range(rounds), READERS):
        command = [sys.executable, "-c", READERS[name] + MEASURE_SCRIPT, str(file)]
        samples[name].append(json.loads(subprocess.check_output(command)))
    readers = {
        name: {key: round(median(run[key] for run in runs), 2) for key in runs[0]}
        for name, runs in samples.items()
    }
    return {"orders": count, "size_mb": round(file.stat().st_size / 1e6, 1), "readers": readers}


def measure(folder: Path, options: argparse.Namespace) -> Result:
    file = folder / "orders.xml"
    return {"files": [measure_file(file, count, options.rounds) for count in options.orders]}


def build_table(result: dict[str, Any]) -> Table:
    table = Table("orders", "file, MB", "reader", "CPU, s", "memory, MB")
    for file in result["files"]:
        for name, cost in file["readers"].items():
            figures = (str(cost["cpu_s"]), str(cost["memory_mb"]))
            table.add_row(f"{file['orders']:,}", str(file["size_mb"]), name, *figures)
    return table


def main(words: list[str]) -> int:
    parser = BenchParser("iso20022", __doc__)
    parser.add_number("--orders", [1_000, 10_000, 40_000], "orders in each file", 1)
    parser.add_number("--rounds", 3, "number of times that each file is read", 1)
    return run_and_report(measure, build_table, parser.parse_args(words))
