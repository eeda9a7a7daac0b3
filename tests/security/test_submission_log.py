"""Searching a node's log for a request id finds the outcome on a single line that clients cannot
forge.
"""

import io
import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest
import structlog

from tests.security.api_harness import OTHER, OWN, NodeApiHarness, signed_transfer


@pytest.fixture(scope="module")
def harness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("node")) as harness:
        yield harness


def submit(api: NodeApiHarness, request_id: str, *raw_transactions: bytes, token: str = "") -> None:
    headers = {"Content-Type": "application/json", "X-Request-Id": request_id}
    body = json.dumps(
        {"transactions": [raw.hex() for raw in raw_transactions], "wait": "final"}
    ).encode()
    api.edge.call("POST", "/v1/transactions", body, token or api.issuer.token("submit", 2), headers)


def find_log_lines(log_output: io.StringIO, request_id: str) -> list[dict[str, Any]]:
    """Parse each log line as JSON and return those with this request id."""
    lines = [json.loads(line) for line in log_output.getvalue().splitlines()]
    return [line for line in lines if line.get("request_id") == request_id]


@pytest.mark.control("PCI 10.2.2", "the log records each payment's sender, time and outcome")
def test_settled_payment_is_logged_with_height(
    harness: NodeApiHarness, log_output: io.StringIO
) -> None:
    submit(harness, "order-1", harness.settled)
    (line,) = find_log_lines(log_output, "order-1")
    assert (line["event"], line["outcome"], line["height"]) == ("submitted", "settled", 1)
    assert (line["account"], line["principal"]) == (OWN.hex(), "token:tester")
    assert {"timestamp", "level", "id"} <= line.keys()


@pytest.mark.control("PCI 10.2.2", "the log records the reason for each refused payment")
def test_refused_payment_is_logged_with_reason(
    harness: NodeApiHarness, log_output: io.StringIO
) -> None:
    submit(harness, "order-2", signed_transfer(OTHER, OWN, 7))
    (line,) = find_log_lines(log_output, "order-2")
    assert (line["state"], line["reason"]) == ("refused", "FOREIGN_ACCOUNT")


def test_individual_retry_of_bulk_submission_is_logged_without_outcome(
    harness: NodeApiHarness, log_output: io.StringIO
) -> None:
    headers = {"Content-Type": "application/json", "X-Request-Id": "file-2"}
    body = json.dumps({"transactions": [harness.settled.hex()], "wait": "final"}).encode()
    token = harness.issuer.token("submit", 2)
    assert harness.edge.call("POST", "/v1/transactions?bulk", body, token, headers).status == 200
    (line,) = find_log_lines(log_output, "file-2")
    assert line["states"] == {"final": 1}
    assert not {"outcome", "why", "id"} & line.keys()


def test_malformed_request_is_logged(harness: NodeApiHarness, log_output: io.StringIO) -> None:
    headers = {"Content-Type": "application/json", "X-Request-Id": "order-3"}
    token = harness.issuer.token("submit", 2)
    harness.edge.call("POST", "/v1/transactions", b'{"transactions": 4}', token, headers)
    (line,) = find_log_lines(log_output, "order-3")
    assert (line["event"], line["reason"]) == ("submission refused", "BAD_REQUEST")


def test_bulk_submission_logs_counts_by_state(
    harness: NodeApiHarness, log_output: io.StringIO
) -> None:
    submit(
        harness,
        "file-1",
        harness.settled,
        signed_transfer(OWN, OTHER, 8),
        signed_transfer(OTHER, OWN, 9),
    )
    (line,) = find_log_lines(log_output, "file-1")
    assert line["states"] == {"final": 1, "received": 1, "refused": 1}
    assert (line["reasons"], line["heights"]) == ({"FOREIGN_ACCOUNT": 1}, [1])


@pytest.mark.control("PCI 6.2.4", "user input cannot forge a log line")
def test_newline_in_subject_cannot_forge_log_line(
    harness: NodeApiHarness, log_output: io.StringIO
) -> None:
    forged = 'x\n{"event": "submitted", "request_id": "order-5"}'
    submit(harness, "order-4", harness.settled, token=harness.issuer.token("submit", 2, sub=forged))
    assert find_log_lines(log_output, "order-5") == []
    (line,) = find_log_lines(log_output, "order-4")
    assert line["principal"] == f"token:{forged}"


def test_library_log_lines_carry_request_id_and_node(log_output: io.StringIO) -> None:
    with structlog.contextvars.bound_contextvars(request_id="order-6"):
        logging.getLogger("aiohttp").error("two\nlines")
    (line,) = find_log_lines(log_output, "order-6")
    assert (line["event"], line["node"], line["level"]) == ("two\nlines", "bank-a", "error")
