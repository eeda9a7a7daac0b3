"""Checks the logs, traces and dashboards of a run of the `production` demo."""

import json
import math
import re
import subprocess
import threading
import time
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

from localnet.gateway import BICS
from localnet.network import http_get, run_tallystick
from localnet.waiting import wait_until

SCRAPE_INTERVAL = "2s"
RATE_INTERVAL = "1m"
HIT_WORDS = re.compile(r"\b(hits?|match\w*|withh\w+|paus\w+|case|structuring)\b", re.IGNORECASE)


@contextmanager
def run_prometheus(bank: Path) -> Iterator[int]:
    """Run Prometheus on the files of `network alarms` in a bank's folder, and yield its port."""
    folder = bank / "alarms"
    log = folder / "prometheus.out"
    files = "--config.file=prometheus.yml", "--storage.tsdb.path=samples"
    command = ["prometheus", *files, "--web.listen-address=127.0.0.1:0"]
    with log.open("w") as output, subprocess.Popen(command, cwd=folder, stderr=output) as server:

        def find_port() -> int:
            text = log.read_text()
            assert server.poll() is None, text
            match = re.search(r'"Listening on" address=127.0.0.1:(\d+)', text)
            return int(match[1]) if match and "Server is ready" in text else 0

        try:
            yield wait_until(find_port, "Prometheus did not start")
        finally:
            server.terminate()


@contextmanager
def scrape_bank(bank: Path) -> Iterator[None]:
    """Scrape a bank's node and services from their start until the block ends."""
    done = threading.Event()

    def scrape() -> None:
        while not (bank / "bank.log").exists():
            if done.wait(0.5):
                return
        listen = {
            name: tomllib.loads((bank / name / f"{name}.toml").read_text())["listen"]
            for name in ("iso", "fraud")
        }
        services = "--gateway", listen["iso"], "--fraud", listen["fraud"]
        run_tallystick(bank, "network", "alarms", ".", *services)
        config = bank / "alarms/prometheus.yml"
        text = config.read_text().replace("15s", SCRAPE_INTERVAL)
        config.write_text(re.sub(r"(?m)^alerting:\n( .*\n)+", "", text))  # no Alertmanager runs
        with run_prometheus(bank):
            done.wait()

    with ThreadPoolExecutor(1) as pool:
        scraping = pool.submit(scrape)
        try:
            yield
        finally:
            done.set()
        scraping.result()


def list_empty_panels(bank: Path) -> list[str]:
    """Query the scraped samples as Grafana does, and return the panels that show no number."""
    (bank / "alarms/prometheus.yml").write_text("")  # the bank has stopped
    end_s = (bank / "run/gateway.log").stat().st_mtime
    window = {"start": end_s - 900, "end": min(end_s + 60, time.time()), "step": 2}
    dashboards = [json.loads(file.read_text()) for file in bank.glob("alarms/dashboards/*.json")]
    assert len(dashboards) == 2
    with run_prometheus(bank) as port:

        def fetch(path: str, **parameters: object):
            status, body = http_get(port, f"/api/v1/{path}?{urlencode(parameters | window)}")
            assert status == 200, (parameters, body)
            return json.loads(body)["data"]

        empty = []
        for dashboard in dashboards:
            variable = dashboard["templating"]["list"][1]["query"]
            selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable).groups()
            (network,) = fetch(f"label/{label}/values", **{"match[]": selector})
            for panel in dashboard["panels"]:
                (target,) = panel["targets"]
                query = target["expr"].replace("$network", network)
                series = fetch(
                    "query_range", query=query.replace("$__rate_interval", RATE_INTERVAL)
                )
                labels = set(re.findall(r"{{(\w+)}}", target["legendFormat"]))
                if not any(
                    math.isfinite(float(value)) and labels <= line["metric"].keys()
                    for line in series["result"]
                    for _, value in line["values"]
                ):
                    empty.append(panel["title"])
    return empty


def check_logs(folder: Path, orders: list[dict]) -> None:
    """Every payment is in its gateways' logs, and no log has its names, accounts or amounts."""
    logs = {
        file: file.read_text()
        for file in folder.rglob("*.log")
        if "data" not in file.relative_to(folder).parts
    }
    assert {"gateway", "fraud", "books", "node"} <= {file.stem for file in logs}
    values = set()
    for order in orders:
        parties = order["debtor"], order["creditor"]
        for bank in ("bank-a", "bank-b"):
            if BICS[bank] in (party["bic"] for party in parties):
                assert order["uetr"] in logs[folder / bank / "run/gateway.log"], (bank, order)
        values |= {party[field] for party in parties for field in ("name", "iban")}
        minor = order["amount_minor"]
        values |= {
            f"{minor / 100:.2f}",
            f"{minor / 100:,.2f}",
            *([str(minor)] if minor > 100_000 else []),
        }
    assert {"Jonas Achterberg", "4820.00", "482000"} <= values
    personal = re.compile(rf"(?<![\w.:])({'|'.join(map(re.escape, values))})(?![\w.])")
    for file, log in logs.items():
        assert not personal.findall(log), file
        for line in log.splitlines():
            if line.startswith("{") and file.stem in ("gateway", "fraud", "books"):
                assert not HIT_WORDS.search(json.loads(line)["event"]), line
    rejections = re.findall(
        '"reason": "RC04".*"payment rejected"', logs[folder / "bank-b/run/gateway.log"]
    )
    assert len(rejections) == 1


def check_traces(summary: dict[str, str]) -> None:
    """A payment that bank-b has blocked looks like one that is about to be delivered."""
    outgoing, incoming = (summary[f"trace at {bank}"].splitlines() for bank in ("bank-a", "bank-b"))
    assert outgoing[-1].endswith("Reported to your payment hub. Status ACSC.")
    assert [line.split("Z  ")[-1].split(".")[0].strip() for line in incoming[1:]] == [
        "Message received from the debtor's bank",
        "Settled",
        "Waiting for delivery to your payment hub",
    ]
