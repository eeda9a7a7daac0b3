"""`iso send` exits with 0 only if no payment is refused, rejected, pending or blocked."""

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
