"""The hub SDK's messages are valid, and its client reports a failure only if it is proven."""

from dataclasses import replace
from decimal import Decimal
from pathlib import Path

import pytest
from typer.testing import CliRunner

from tallystick import hub
from tallystick.__main__ import app
from tallystick.hub.builders import build_message
from tallystick.hub.samples import CREDITOR, DEBTOR, SAMPLE_TYPES
from tests.unit.hub.message_validator import MessageValidator
from tests.unit.hub.sample_command import run_sample
from tests.unit.network.iso20022.message_rules import list_broken_rules
from tests.unit.network.iso20022.samples import (
    UETR,
    parse_single_message,
    sample_document,
    sample_with_header,
    to_sepa,
)

REJECTED = 200, sample_document("pacs.002.001.10").encode()
PENDING = 200, REJECTED[1].replace(b"RJCT", b"PDNG")
BLOCKED = 200, REJECTED[1].replace(b"RJCT", b"PDNG")
CONFLICT = (
    200,
    build_message("admi.002.001.01", "Rsn", "<RjctgPtyRsn>AM05</RjctgPtyRsn>").xml.encode(),
)


@pytest.mark.parametrize("arguments", [*SAMPLE_TYPES, "pacs.008 --instant"])
def test_sample_is_valid(arguments):
    xml = run_sample(*arguments.split()).stdout
    message = parse_single_message(xml)
    if arguments != "camt.018":  # neither validator has its schema
        assert MessageValidator().find_errors(xml.encode()) + list_broken_rules(xml) == []
    assert (message.name[:8], message.faults) == (arguments[:8], ())


def test_sample_refers_to_original_in_any_encoding(tmp_path):
    (tmp_path / "paid.xml").write_text(sample_with_header(), "utf-16")
    message = hub.HubMessage(run_sample("pacs.004", f"--original={tmp_path}/paid.xml").stdout)
    assert (message.uetr, message.amount, message.sender) == (
        UETR,
        Decimal("1250.75"),
        "BANKFRPPXXX",
    )


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [("mt103", "pacs.008"), ("pacs.008 --amount=1,5", "1,5"), ("pacs.009 --instant", "instant")],
)
def test_sample_names_bad_input(arguments, cause):
    result = run_sample(*arguments.split())
    assert result.exit_code == 2
    assert cause in result.stderr


def test_command_prints_example_hub():
    source = (Path(__file__).parents[3] / "examples/hub.py").read_text("utf-8")
    assert CliRunner().invoke(app, ["sandbox", "example-hub"]).stdout == source


def test_replies_identify_payment_without_uetr():
    payment = hub.HubMessage(to_sepa(sample_with_header(), "T-1"))
    recall = hub.build_recall(payment)
    for reply in (
        recall,
        hub.build_recall_refusal(recall),
        hub.build_return(payment, "AC04"),
        hub.build_status_request(payment),
        hub.build_offer_response(payment, "AC04"),
    ):
        assert parse_single_message(reply.xml).faults == ()
        assert (reply.reference, reply.original_type) == ("T-1", "pacs.008")
        assert reply.find("OrgnlTxRef/DbtrAgt//BICFI") == "BANKDEFF"


def test_payment_keeps_markup_characters_and_exact_amount():
    debtor = replace(DEBTOR, name="O'Neil & <Söhne>", iban=hub.build_iban("DE", DEBTOR.iban[4:]))
    content = parse_single_message(hub.build_payment(debtor, CREDITOR, Decimal("1E+3")).xml).content
    assert (content.debtor.name, content.debtor_account.iban) == (debtor.name, DEBTOR.iban)
    assert content.amount.minor == 1000_00


def test_status_request_for_offer_names_its_time_and_both_banks():
    offer = hub.build_payment(DEBTOR, CREDITOR, "1", instant=True)
    request = hub.build_status_request(offer)
    assert parse_single_message(request.xml).faults == ()
    for path in ("AccptncDtTm", "DbtrAgt//BICFI", "CdtrAgt//BICFI"):
        assert request.find(path) == offer.find(path) != ""


def test_split_gives_each_recalled_payment():
    second = "</TxInf><TxInf><OrgnlTxId>T-2</OrgnlTxId></TxInf>"
    recall = hub.HubMessage(sample_document("camt.056.001.08").replace("</TxInf>", second))
    assert [part.reference for part in recall.split()] == [UETR, "T-2"]


@pytest.fixture
def connect(tmp_path, monkeypatch):
    """Return a client whose gateway gives these responses, and then repeats the last one."""

    def connect_client(*responses):
        def request(_client, _method, _path, body, _headers):
            bodies.append(body)
            response = responses[min(len(bodies), len(responses)) - 1]
            if isinstance(response, Exception):
                raise response
            return response

        bodies = []
        monkeypatch.setattr("tallystick.hub.client.HttpsClient.request", request)
        monkeypatch.setattr("tallystick.hub.client.time", FakeTime())
        (tmp_path / "hub.jwt").write_text("token\n")
        return hub.HubClient("https://127.0.0.1:1", tmp_path / "hub.jwt"), bodies

    return connect_client


class FakeTime:
    now_s = 0

    def monotonic(self):
        return self.now_s

    def sleep(self, duration_s):
        self.now_s += duration_s


def test_wait_for_status_resends_same_message_until_final(connect):
    client, bodies = connect((429, b""), TimeoutError(), (503, b""), PENDING, REJECTED)
    assert client.wait_for_status("<a/>").reason == "AM04"
    assert bodies == [b"<a/>"] * 5


@pytest.mark.parametrize(
    ("responses", "error"),
    [
        ([(401, b"")], hub.GatewayError),
        ([(422, REJECTED[1])], hub.MessageRefused),
        ([CONFLICT], hub.MessageRefused),
        ([PENDING], hub.StatusUnknown),
        ([BLOCKED], hub.StatusUnknown),
        ([TimeoutError(), (401, b"")], hub.StatusUnknown),
        ([(200, REJECTED[1] * 2)], ValueError),
    ],
)
def test_wait_for_status_fails_only_if_nothing_was_accepted(connect, responses, error):
    with pytest.raises(error):
        connect(*responses)[0].wait_for_status("<a/>")
