"""`iso send` exits with 0 only if no payment is refused, rejected, pending or blocked."""

from collections.abc import Iterable
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from tallystick.__main__ import app
from tallystick.network.iso20022 import status_writer
from tallystick.services.iso import config, http_client
from tallystick.services.iso.messages.payment_status import BLOCKED, Verdict
from tests.unit.network.iso20022.samples import UETR, parse_single_message, sample_document
from tests.unit.network.iso20022.status_samples import NOW, WRITER


def build_response(code: str) -> str:
    if code in ("AM05", "AG03"):
        refusal = WRITER, "M-1", code, "Request the status.", UETR, NOW, "A-1", None
        return status_writer.build_rejection_file(*refusal).decode()
    if code in status_writer.RECALL_STATUS:
        recall = parse_single_message(sample_document("camt.056.001.08"))
        resolution = WRITER, recall, 1, code, "NOOR" if code == "RJCR" else None, None, NOW, "A-1"
        return status_writer.build_recall_resolution(*resolution).decode()
    status = Verdict(BLOCKED).to_status() if code == "blocked" else (code, None, None)
    report = WRITER, parse_single_message(sample_document()), 1, *status, NOW, "A-1"
    return status_writer.build_payment_status_report(*report).decode()


@pytest.mark.parametrize(
    ("codes", "exit_code"),
    [
        ("ACSC", 0),
        ("RJCT", 1),
        ("AM05", 1),
        ("ACSC AG03", 1),
        ("CNCL", 0),
        ("RJCR", 1),
        ("PDCR", 3),
        ("PDNG", 3),
        ("ACSC blocked", 3),
        ("ACSC BLCK", 3),
    ],  # release 0.6.0 stored BLCK
)
def test_exit_code_follows_the_responses(monkeypatch, codes, exit_code):
    response = "".join(map(build_response, codes.split()))
    monkeypatch.setattr(config, "load_config", lambda _: None)
    monkeypatch.setattr(http_client, "submit_file", lambda *_: response)
    result = CliRunner().invoke(app, ["iso", "send", "payment.xml", "--config", "iso.toml"])
    assert (result.exit_code, result.stdout.strip()) == (exit_code, response.strip())


EMPTY = "<Answers></Answers>"


@pytest.fixture
def send(monkeypatch, tmp_path):
    """Run the command for a sample message, against a gateway that gives these responses."""

    def run(name: str, responses: Iterable[str]):
        remaining = iter(responses)
        client = SimpleNamespace(send_file=lambda _: next(remaining))
        settings = SimpleNamespace(listen="127.0.0.1:1", hub_token=tmp_path)
        monkeypatch.setattr(config, "load_config", lambda _: settings)
        monkeypatch.setattr(http_client, "_connect", lambda *_: client)
        monkeypatch.setattr(http_client, "RESEND_DELAY_S", 0)
        file = tmp_path / "message.xml"
        file.write_text(sample_document(name))
        return CliRunner().invoke(app, ["iso", "send", str(file), "--config", "iso.toml"])

    return run


@pytest.mark.parametrize(
    "name", ["camt.060.001.05", "pacs.028.001.03", "camt.056.001.08", "camt.018.001.05"]
)
def test_request_is_resent_until_it_is_answered_and_is_otherwise_pending(send, monkeypatch, name):
    response = build_response("ACSC")
    result = send(name, [EMPTY, EMPTY, response])
    assert (result.exit_code, result.stdout.strip()) == (0, response.strip())

    monkeypatch.setattr(http_client, "RESEND_FOR_S", 0)
    result = send(name, [EMPTY])
    assert (result.exit_code, result.stdout) == (3, "")


@pytest.mark.parametrize("name", ["pacs.002.001.10", "camt.029.001.09"])
def test_answer_to_an_offer_or_a_recall_needs_no_response(send, name):
    assert send(name, [EMPTY]).exit_code == 0
