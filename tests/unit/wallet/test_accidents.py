"""After a command has sent a payment, its exit code always reports the outcome or that it is
unknown.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from tallystick.network.wire.ids import PaymentId
from tallystick.network.wire.transactions.codec import decode
from tallystick.wallet.cli import output, submission
from tallystick.wallet.core import approvals, tx_builder
from tests.unit.wallet.desk import PATIENT, Desk
from tests.unit.wallet.fake_node import FakeNode, silent
from tests.unit.wallet.test_client import one_id_once

TALLYSTICK = shlex.join([sys.executable, "-c", PATIENT])
BEGUN_WITH = """
import signal
signal.signal(signal.SIGINT, signal.{ctrl_c})
"""
"""Sets the SIGINT disposition, which is inherited. A script's background jobs start with SIGINT
ignored.
"""


@pytest.fixture
def desk(desk: Desk) -> Desk:
    desk.node.manner = one_id_once
    return desk


def signed_by_all(desk: Desk) -> Path:
    """Write a fully signed approval file and return its path."""
    network = desk.network
    payment = tx_builder.transfer(
        network.terms, account=network.accounts[1], creditor=network.accounts[2], amount="4.00", asset="USD",
        id=PaymentId(bytes(32)), now_ms=time.time_ns() // 1_000_000,
    )  # fmt: skip
    signer = network.signers[1]
    asked = approvals.request(payment, network.digester, (signer.key,), 1)
    path = desk.folder / "approval.json"
    path.write_bytes(approvals.to_bytes(approvals.sign(asked, signer)))
    return path


def shell(desk: Desk, line: str) -> tuple[int, str]:
    """Run a bash command line and return the exit code of `tallystick` and the standard error
    output.
    """
    env = os.environ | {"TALLYSTICK_NETWORK": str(desk.folder), "TALLYSTICK_AS": "bank-a"}
    words = ["bash", "-c", f"{line}; exit ${{PIPESTATUS[0]}}"]
    done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
    assert "Traceback" not in done.stderr, done.stderr
    assert "Exception ignored" not in done.stderr, done.stderr
    return done.returncode, done.stderr


@pytest.mark.parametrize(
    ("where", "warns"),
    [
        ("> /dev/full", True),
        ("--json > /dev/full", True),
        ("--json >&-", False),
        ("| true", False),
        ("--json 2>&- >&-", False),
        ("> /dev/full 2> /dev/full", False),
    ],
)
def test_a_payment_that_settled_ends_with_0_wherever_its_words_went(
    desk: Desk, where: str, warns: bool
) -> None:
    code, said = shell(desk, f"{TALLYSTICK} pay {desk.creditor} 4.00 USD --id INV-1 {where}")
    assert code == 0, said
    (raw,) = desk.node.asked
    assert ("No space left on device" in said) == warns
    assert (decode(raw).id.hex() in said) == warns


def test_every_command_that_sends_keeps_the_exit_code_of_its_outcome(desk: Desk) -> None:
    approval = signed_by_all(desk)
    for words in (
        f"issue {desk.creditor} 4.00 USD",
        "members change --leaving 3",
        f"approval send {approval}",
    ):
        before = len(desk.node.asked)
        code, said = shell(desk, f"{TALLYSTICK} {words} > /dev/full")
        assert (code, len(desk.node.asked)) == (0, before + 1), (words, said)
        assert decode(desk.node.asked[-1]).id.hex() in said


def test_a_command_that_only_reads_says_that_its_words_were_lost(desk: Desk) -> None:
    code, said = shell(desk, f"{TALLYSTICK} status > /dev/full")
    assert (code, "No space left on device" in said) == (2, True)
    assert shell(desk, f"{TALLYSTICK} status | true") == (0, "")


def test_a_fault_of_ours_after_sending_is_not_known_yet_and_no_traceback(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def faulty(node: FakeNode, raws: list[bytes]) -> Any:
        monkeypatch.setattr("tallystick.wallet.submission.retry.RetryingSubmission._hear", None)
        return silent(node, raws)

    desk.node.manner = faulty
    done = desk.run("pay", desk.creditor, "4.00", "USD", "--id", "INV-1", "--timeout", "0.2")
    assert done.exit_code == 3, done.output
    for raw in desk.node.asked:
        assert decode(raw).id.hex() in done.stderr


def test_a_fault_of_ours_in_showing_a_settled_payment_ends_with_0(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(submission, "show_outcome", lambda *_: {}["nothing"])
    done = desk.run("pay", desk.creditor, "4.00", "USD", "--json")
    assert done.exit_code == 0, done.output
    error = json.loads(done.stdout)["error"]
    assert "It has settled" in error["sentence"]
    assert error["id"] == decode(desk.node.asked[0]).id.hex()


def test_a_fault_of_ours_before_sending_stays_a_traceback(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.wallet.client.Wallet.sign", lambda *_: {}["nothing"])
    done = desk.run("pay", desk.creditor, "4.00", "USD")
    assert isinstance(done.exception, KeyError)
    assert desk.node.asked == []


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_whoever_interrupts_any_sending_command_is_told_what_stands_and_how_to_ask(
    desk: Desk,
) -> None:
    def interrupted(node: FakeNode, raws: list[bytes]) -> Any:
        os.kill(os.getpid(), signal.SIGINT)
        return silent(node, raws)

    approval = signed_by_all(desk)
    desk.node.manner = interrupted
    for words in (
        ("issue", desk.creditor, "4.00", "USD"),
        ("account", "open"),
        ("members", "change", "--leaving", "3"),
        ("approval", "send", str(approval)),
    ):
        done = desk.run(*words)
        assert (done.exit_code, "may have been sent" in done.stderr) == (3, True), done.output
        sent = decode(desk.node.asked[-1])
        assert sent.id.hex() in done.stderr
        assert "receipt show" in done.stderr
        assert "run the same command again" in done.stderr


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_an_interruption_before_anything_was_sent_says_so(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("tallystick.wallet.cli.wallet_factory.read_secret", interrupted)
    done = desk.run("pay", desk.creditor, "4.00", "USD")
    assert (done.exit_code, "Nothing was sent" in done.stderr) == (output.INTERRUPTED, True)
    assert desk.node.asked == []


def test_what_a_terminal_cannot_show_is_written_out_and_is_no_accident(desk: Desk) -> None:
    line = f"PYTHONIOENCODING=latin-1 {TALLYSTICK} account show --json"
    assert shell(desk, line)[0] == 0
    with output.safe_output() as printed:
        printed.write("")
    assert printed.lost is None


def test_the_same_id_again_pays_nothing_twice_after_an_accident(desk: Desk) -> None:
    line = f"{TALLYSTICK} pay {desk.creditor} 4.00 USD --id INV-1"
    assert shell(desk, f"{line} > /dev/full")[0] == 0
    assert shell(desk, line)[0] == 0
    settled = [each for each in desk.ledger.receipts.values() if not each.outcome.reason]
    assert len(settled) == 1
    assert re.fullmatch("[0-9a-f]{64}", settled[0].outcome.id.hex())


def test_an_issue_run_again_under_its_id_tells_the_first_outcome(desk: Desk) -> None:
    line = ("issue", desk.creditor, "4.00", "USD", "--id", "INV-1", "--json")
    first, again = (json.loads(desk.run(*line).stdout) for _ in range(2))
    assert (first["outcome"], again["outcome"]) == ("settled", "settled")
    assert again["height"] == first["height"]
    other = desk.run("issue", desk.creditor, "5.00", "USD", "--id", "INV-1")
    assert (other.exit_code, "ID_TAKEN" in other.output) == (1, True)


@pytest.mark.parametrize(
    ("request_", "ctrl_c"), [(signal.SIGINT, "default_int_handler"), (signal.SIGTERM, "SIG_IGN")]
)
def test_a_command_that_timeout_or_kill_ends_says_what_it_has_sent(
    desk: Desk, request_: signal.Signals, ctrl_c: str
) -> None:
    handed = threading.Event()

    def waiting(node: FakeNode, raws: list[bytes]) -> Any:
        handed.set()
        return silent(node, raws)

    desk.node.manner = waiting
    env = os.environ | {"TALLYSTICK_NETWORK": str(desk.folder), "TALLYSTICK_AS": "bank-a"}
    begin = BEGUN_WITH.format(ctrl_c=ctrl_c) + PATIENT
    words = [sys.executable, "-c", begin, "pay", desk.creditor, "4.00", "USD"]
    with subprocess.Popen(words, env=env, stderr=subprocess.PIPE, text=True) as command:
        assert handed.wait(60)
        command.send_signal(request_)
        said = command.communicate()[1]
    assert command.returncode == 3, said
    assert decode(desk.node.asked[0]).id.hex() in said
    assert "Traceback" not in said


@pytest.mark.usefixtures("ctrl_c_is_heard")
def test_ctrl_c_after_the_outcome_was_shown_changes_no_exit_code(desk):
    """The user presses Ctrl-C repeatedly until the process exits."""
    env = os.environ | {"TALLYSTICK_NETWORK": str(desk.folder), "TALLYSTICK_AS": "bank-a"}
    words = [sys.executable, "-c", PATIENT, "pay", desk.creditor, "4.00", "USD"]
    with subprocess.Popen(words, env=env, stdout=subprocess.PIPE, text=True) as command:
        assert "settled" in command.stdout.readline()
        while command.poll() is None:
            command.send_signal(signal.SIGINT)
    assert command.returncode == 0


def test_a_background_job_stays_deaf_to_ctrl_c_and_hears_kill() -> None:
    program = """
import os, signal
from tallystick.wallet.cli.interrupts import like_ctrl_c
signal.signal(signal.SIGINT, signal.SIG_IGN)
with like_ctrl_c():
    os.kill(os.getpid(), signal.SIGINT)
    print("deaf")
    try:
        os.kill(os.getpid(), signal.SIGTERM)
        print("not reached")
    except KeyboardInterrupt:
        print("heard")
os.kill(os.getpid(), signal.SIGINT)
print(signal.getsignal(signal.SIGINT).name)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    assert done.stdout.split() == ["deaf", "heard", "SIG_IGN"], done.stderr
