"""Each documented test value has its outcome, and `sandbox send` delivers each type of message."""

import re
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from localnet.network import find_free_ports
from localnet.waiting import wait_until
from tallystick.deploy.sandbox import trigger_values as values
from tallystick.deploy.sandbox.layout import PORT_COUNT
from tallystick.hub import build_payment, build_recall
from tallystick.hub.samples import CREDITOR, DEBTOR, build_sample
from tests.sandbox.sandbox_process import TIMEOUT_S, query_as, run_cli

GUIDE = (Path(__file__).parents[2] / "docs/guides/sandbox.md").read_text("utf-8")


class UserHub:
    def __init__(self, sandbox):
        self.sandbox, self.client, self.messages = sandbox, sandbox.own.connect_hub(), []

    def pay(self, iban):
        payment = build_payment(DEBTOR, replace(CREDITOR, iban=iban), "5.00")
        assert self.client.wait_for_status(payment, TIMEOUT_S).status == "ACSC"
        return payment

    def wait_for(self, **fields):
        def find():
            batch = self.client.fetch(0.2)
            self.client.acknowledge(batch)
            self.messages += batch
            return [m for m in self.messages if all(getattr(m, k) == v for k, v in fields.items())]

        return wait_until(find, f"no message has {fields}")[0]

    def trigger(self, *args, exit_code=0):
        command = "sandbox", "send", *args, "--folder", self.sandbox.folder
        return run_cli(*command, exit_code=exit_code)

    def wait_for_output(self, text, login, *command):
        def has_text():
            return text in str(query_as(self.sandbox, login, *command))

        wait_until(has_text, f"{command} does not show {text}")


@pytest.fixture
def hub(sandbox):
    return UserHub(sandbox)


def find_uetr(output):
    return re.search(r"pacs.002 ([0-9a-f-]{36})", output)[1]


def test_guide_lists_every_value():
    texts = [text for name, text in vars(values).items() if name.isupper() and type(text) is str]
    assert [text for text in (*texts, *values.LIMITED_IBANS.values()) if text not in GUIDE] == []


def test_new_sandbox_has_an_open_case_and_an_empty_outbox(hub, initial_outbox):
    assert initial_outbox == []
    hub.wait_for_output(values.LISTED_IN_SAMPLE_CASE, "olga-berg", "hits", "list")


def test_creditor_iban_selects_the_response_of_the_simulated_hub(hub):
    closed = hub.pay(values.CLOSED_ACCOUNT)
    assert hub.wait_for(type="pacs.004", uetr=closed.uetr).reason == "AC04"
    silent, refused, accepted = map(
        hub.pay, (values.SILENT_HUB, values.RECALL_REFUSED, CREDITOR.iban)
    )
    hub.client.send("".join(build_recall(payment).xml for payment in (silent, refused, accepted)))
    assert hub.wait_for(type="pacs.004", uetr=accepted.uetr).reason == "FOCR"
    assert hub.wait_for(status="RJCR", uetr=refused.uetr).reason == "CUST"
    assert not [m for m in hub.messages if m.uetr == silent.uetr and m.kind == "received"]
    hub.trigger("camt.029", "--original", silent.uetr)
    hub.wait_for(status="RJCR", uetr=silent.uetr)
    hub.trigger("pacs.004", "--original", silent.uetr)
    hub.wait_for(type="pacs.004", uetr=silent.uetr)


def test_creditor_iban_selects_the_response_to_an_instant_offer(hub):
    def has_outcome(iban, status, reason):
        payment = build_payment(DEBTOR, replace(CREDITOR, iban=iban), "5.00", instant=True)
        response = hub.client.wait_for_status(payment, TIMEOUT_S)
        if (response.status, response.reason) == (status, reason):
            return True
        assert response.reason.startswith("AB0")  # a busy machine has missed the deadline
        return False

    def check(case):
        wait_until(lambda: has_outcome(*case), f"no payment ended as {case}")

    cases = [
        (CREDITOR.iban, "ACSC", ""),
        (values.CLOSED_ACCOUNT, "RJCT", "AC04"),
        (values.SILENT_HUB, "RJCT", "AB05"),
    ]
    with ThreadPoolExecutor() as pool:
        list(pool.map(check, cases))


def test_lists_and_limits_stop_payments(hub):
    rejected, held = (
        build_payment(replace(DEBTOR, iban=values.LIMITED_IBANS[action]), CREDITOR, "1000.01")
        for action in ("reject", "hold")
    )
    listed = build_payment(DEBTOR, replace(CREDITOR, name=values.LISTED_NAME), "5.00")
    withheld = build_payment(DEBTOR, replace(CREDITOR, name=values.LISTED_BY_OTHER_BANK), "5.00")
    large, excessive = (build_payment(DEBTOR, CREDITOR, f"{n}.01") for n in (10_000, 1_000_000))
    queued = build_payment(DEBTOR, CREDITOR, "77.00", "USD")
    payments = rejected, held, listed, withheld, large, excessive, queued
    hub.client.send("".join(payment.xml for payment in payments))
    assert hub.wait_for(status="RJCT", uetr=rejected.uetr).reason == "AM14"
    assert hub.wait_for(status="RJCT", uetr=excessive.uetr).reason == "AM02"
    hub.wait_for(status="ACSC", uetr=withheld.uetr)
    hub.wait_for_output("1000.01", "olga-berg", "holds", "list")
    hub.wait_for_output(values.LISTED_NAME, "olga-berg", "hits", "list")
    hub.wait_for_output(large.uetr, "anna-meier", "approval", "list")
    hub.wait_for_output("77.00", "tara-novak", "queue", "show", "USD")
    hub.trigger("pacs.009", "--currency=usd", "--amount=77.00")
    hub.wait_for(status="ACSC", uetr=queued.uetr)


def test_other_bank_sends_payments_files_and_recalls(hub, tmp_path):
    (tmp_path / "own.xml").write_text(build_sample("pacs.008", CREDITOR, DEBTOR).xml)
    for message in (tmp_path / "own.xml", "pain.001", "pacs.009", "pacs.008"):
        uetr = find_uetr(
            hub.trigger(message, "--amount=20000.00" if message == "pacs.009" else "--amount=5")
        )
        hub.wait_for(kind="received", uetr=uetr)
    hub.trigger("camt.056")
    hub.wait_for(type="camt.056", uetr=uetr)
    assert "has none with the UETR" in hub.trigger("pacs.004", "--original=x", exit_code=1)
    assert "neither a file nor a type" in hub.trigger("camt.060", exit_code=1)
    assert "Ccy" in hub.trigger("pacs.008", "--currency=EURO", exit_code=1)


@pytest.mark.parametrize("moves", [False, pytest.param(True, marks=pytest.mark.long)])
def test_restart_keeps_payments_and_a_scheduled_return(hub, sandbox, sandbox_process, moves):
    assert "already running" in run_cli("sandbox", "--folder", sandbox.folder, exit_code=1)
    payment = hub.pay(values.LATER_RETURN)
    if moves:
        sandbox.base_port = find_free_ports(PORT_COUNT)
        hub.client = sandbox.own.connect_hub()
    sandbox_process.stop()
    try:
        assert "is not running" in hub.trigger("pacs.008", exit_code=1)
    finally:
        sandbox_process.start(f"--base-port={sandbox.base_port}")
    assert hub.wait_for(type="pacs.004", uetr=payment.uetr).reason == "MS02"
    hub.pay(CREDITOR.iban)
