"""The example hub passes certification, and each scenario fails a hub with the matching bug."""

import json
import shlex
import signal
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stdout, suppress
from decimal import Decimal
from io import StringIO
from pathlib import Path
from types import ModuleType

import pytest
from typer.testing import CliRunner

from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import WalletError
from tallystick.__main__ import app
from tallystick.deploy.sandbox.certify.proxy import FaultProxy
from tallystick.deploy.sandbox.certify.scenarios import SCENARIOS, Certification, HubMistake
from tallystick.hub import HubClient, build_payment
from tallystick.hub.samples import CREDITOR, DEBTOR
from tests.sandbox import java_builds

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/hub.py"
SOURCE = EXAMPLE.read_text()

SEND = "reports = client.send(message)"
SEND_ONCE = f"with suppress(hub.MessageRefused):\n            {SEND}"
ON_LOST_RESPONSE = f"try:\n            {SEND}\n        except hub.StatusUnknown:\n            "
BLOCK_AS_REJECTION = (
    "HubMessage(report.xml.replace('PDNG', 'RJCT')) if report.reason == 'BLOCKED' else report"
)
ASSUME_REJECTION = "reports = [hub.build_offer_response(message, 'MS03')]"
IF_FINAL = 'if report.type == "pacs.002" and report.is_final:'
BUGS = [
    ("payment", "book(db, iban, message, -1)", "pass", r"\+0.00 instead of -11.25"),
    ("rejection", "reference = ? AND status IS NULL", "reference = ?", r"\+12.25 instead of \+0"),
    ("pending", SEND, f"{SEND}; {ASSUME_REJECTION}", r"\+0.00 instead of -13.25"),
    ("lost-request", SEND_ONCE, ON_LOST_RESPONSE + "reports = []; give_up()", "did not resend"),
    (
        "lost-response",
        SEND_ONCE,
        ON_LOST_RESPONSE + "reports = client.send(xml.replace(message.uetr, str(uuid.uuid4())))",
        "several payments",
    ),
    ("return", 'case "received", "pacs.004"', 'case "out", "pacs.004"', r"-16.25 instead of \+0"),
    (
        "duplicates",
        "row = message.id,",
        "row = message.type + message.find('MsgId'),",
        r"\+17.25 instead of \+34.50",
    ),
    ("repeated-delivery", "return  # a repeated delivery", "pass", r"\+36.50 instead of \+18.25"),
    (
        "unknown-account",
        "hub.build_return(payment, reason))",
        "hub.build_return(payment, reason, amount='19.00'))",
        "returned 19.00 instead of 19.25",
    ),
    ("recall", '"FOCR"), iban)', '"FOCR"))', r"\+20.25 instead of \+0"),
    ("instant", 'case "received", "pacs.008"', 'case _, "pacs.008"', r"instead of \+21.25"),
    ("instant-refusal", "answer_offer(message, reason)", "answer_offer(message)", "it accepted"),
    (
        "blocked-funds",
        IF_FINAL,
        f"report = {BLOCK_AS_REJECTION}\n    {IF_FINAL}",
        r"after BLOCKED.* \+0.00 instead of -23.25",
    ),
    (
        "conflicting-duplicate",
        "reports = client.send(hub.build_status_request(message))",
        ASSUME_REJECTION,
        r"\+0.00 instead of -24.25",
    ),
    (
        "partial-return",
        "book(db, iban, message)",
        "book(db, iban, HubMessage(*db.execute('SELECT xml FROM outgoing').fetchone()))",
        r"\+0.00 instead of -5.05",
    ),
    (
        "ledger-credit",
        'case "received", "pacs.008"',
        'case "received" | "credited", "pacs.008"',
        "it returned a payment",
    ),
]
"""A scenario, the example's code, its faulty replacement, and the expected report."""
FURTHER_BUGS = [
    ("payment", SEND, "reports = client.send(xml.replace('SHAR', 'X'))", "refused.*ChrgBr"),
    (
        "lost-response",
        SEND_ONCE,
        ON_LOST_RESPONSE + "reports = client.send(xml.replace('SHAR', 'SLEV'))",
        "AM05",
    ),
    ("unknown-account", "enqueue(db, hub.build_return(payment, reason))", "give_up()", "did not"),
    ("instant", "client.answer_offer(message, reason)", "pass", "did not answer"),
    (
        "blocked-funds",
        "report.is_final",
        "(report.is_final or report.reason == 'BLOCKED')",
        r"-23.25 instead of \+0",
    ),
]


@pytest.fixture(autouse=True)
def hub_folder(sandbox, tmp_path, monkeypatch):
    (tmp_path / "sandbox").symlink_to(sandbox.folder)
    monkeypatch.chdir(tmp_path)
    client = sandbox.own.connect_hub()
    while messages := client.fetch():
        client.acknowledge(messages)


def change_example(old="", new=""):
    assert not old or SOURCE.count(old) == 1
    return SOURCE.replace(old, new)


def load_hub(source=SOURCE):
    module = ModuleType("example_hub")
    exec(source, vars(module))
    return module


def call_hub(hub, function, *arguments):
    with hub.transaction() as db:
        return getattr(hub, function)(db, DEBTOR.iban, *arguments)


@contextmanager
def start_hub(url, source=SOURCE, command=None):
    command = command or [sys.executable, "-c", source]
    with subprocess.Popen([*command, "run", url]) as process:
        try:
            yield process
        finally:
            process.kill()


def run_certify(sandbox, *options, answers=None, command=None):
    with start_hub(f"https://127.0.0.1:{sandbox.own.first_port + 9}", command=command):
        return CliRunner().invoke(app, ["sandbox", "certify", "--delay=0", *options], answers)


def play_scenario(sandbox, name, source):
    """Run the hub in one thread, so that it has always reacted before its balance is read."""
    hub, proxy, stop = load_hub(source), FaultProxy(sandbox.own), threading.Event()

    def call(*arguments):
        return pool.submit(call_hub, hub, *arguments).result()

    def step():
        with suppress(WalletError):
            hub.send_messages(client)
            hub.receive_messages(client, 0.2)
        if not stop.is_set():
            pool.submit(step)

    run = Certification(
        sandbox,
        proxy,
        lambda *order: call("pay", *order),
        lambda: call("read_balance"),
        TIMEOUT_S,
        0,
    )
    hub.uuid, hub.give_up = uuid, lambda: setattr(run, "timeout_s", 1)
    with proxy.serve(0) as url, ThreadPoolExecutor(1) as pool:
        client = HubClient(url, sandbox.own.hub_token_file, sandbox.own.certificate)
        pool.submit(step)
        try:
            run.play(name)
        finally:
            stop.set()


def test_example_hub_passes_certification(sandbox, monkeypatch):
    assert len(SOURCE.splitlines()) < 190
    assert [bug[0] for bug in BUGS] == list(SCENARIOS)

    def run_in_process(_control, *arguments):
        monkeypatch.setattr(sys, "argv", ["hub.py", *arguments])
        with redirect_stdout(StringIO()) as output:
            exec(SOURCE, {"__name__": "__main__"})
        return output.getvalue()

    # Starting Python for each command would double the test's duration.
    monkeypatch.setattr("tallystick.cli.sandbox.certify._HubControl._run", run_in_process)
    result = run_certify(sandbox, "--json", "--command=hub.py")
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout) == {"passed": True, "mistakes": dict.fromkeys(SCENARIOS)}


@pytest.mark.parametrize(
    ("name", "old", "new", "report"),
    [pytest.param(*bug, id=bug[0]) for bug in BUGS]
    + [pytest.param(*bug, id=f"further-{bug[0]}", marks=pytest.mark.long) for bug in FURTHER_BUGS],
)
def test_scenario_fails_hub_with_matching_bug(sandbox, name, old, new, report):
    with pytest.raises(HubMistake, match=report):
        play_scenario(sandbox, name, change_example(old, new))


def test_hub_may_decline_recall(sandbox):
    play_scenario(sandbox, "recall", change_example("is_returned or xml is None", "True"))


@pytest.mark.parametrize(
    ("build_hub", "names"),
    [
        pytest.param(lambda _: [sys.executable, str(EXAMPLE)], ["payment"], id="python"),
        pytest.param(java_builds.build_hub, SCENARIOS, id="java", marks=pytest.mark.long),
    ],
)
def test_command_operates_hub(sandbox, tmp_path, build_hub, names):
    command, options = build_hub(tmp_path), (f"--only={name}" for name in names)
    result = run_certify(sandbox, *options, "--command", shlex.join(command), command=command)
    summary = f"\nThe hub passed {len(names)} of {len(names)} scenarios.\n"
    assert (result.exit_code, result.stdout) == (0, summary), result.output


def test_typed_balance_is_judged(sandbox):
    result = run_certify(sandbox, "--only=repeated-delivery", answers="1.000,00\n1000\n1000 EUR\n")
    assert result.exit_code == 1
    assert "is not a number such as" in result.stderr
    assert "repeated-delivery: the balance changed by +0.00 instead of +18.25" in result.stdout


def test_example_hub_books_once_despite_crashes(sandbox):
    hub, url, client = load_hub(), sandbox.own.gateway_url, sandbox.own.connect_hub()
    opening = call_hub(hub, "read_balance")
    kill = "__import__('signal').raise_signal(9)"
    credit, acknowledge = "book(db, iban, payment)", "client.acknowledge(messages)"

    def crash(old, new):
        with start_hub(url, change_example(old, new)) as process:
            assert process.wait(TIMEOUT_S) == -signal.SIGKILL

    def is_finished():
        with hub.transaction() as db:
            statuses = db.execute("SELECT status FROM outgoing WHERE type = 'pacs.008'").fetchall()
        return statuses == [("ACSC",)] and not client.fetch()

    call_hub(hub, "pay", Decimal(7), CREDITOR)
    crash(SEND, f"{SEND}; {kill}")
    sandbox.other.connect_hub().wait_for_status(build_payment(CREDITOR, DEBTOR, "30.00"), TIMEOUT_S)
    crash(credit, f"{credit}; {kill}")
    assert call_hub(hub, "read_balance") == opening - 7
    crash(acknowledge, kill)
    with start_hub(url):
        wait_until(is_finished, "the hub has not finished")
    assert call_hub(hub, "read_balance") == opening - 7 + 30
