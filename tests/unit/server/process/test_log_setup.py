"""Tests for the format of log lines, and for loggers that are cached."""

import io
import json
import logging
from datetime import UTC, datetime

import pytest
import structlog

from tallystick.server.process.log_setup import CachedLogger, configure_logging


@pytest.mark.parametrize("text", ["plain", 'a "b"\n\\ \x1b[0m, c: d', "Zürich \u2028", "\udc80"])
def test_line_is_ascii_json_in_stdlib_layout(log_output: io.StringIO, text: str) -> None:
    before = datetime.now(UTC)
    structlog.get_logger().info("seen", text=text, more={"a": [1, None], "password": "x"}, none={})
    line = json.loads(log_output.getvalue())
    assert log_output.getvalue() == json.dumps(line) + "\n"
    assert before <= datetime.fromisoformat(line.pop("timestamp")) <= datetime.now(UTC)
    nested = {"a": [1, None], "password": "[redacted]"}
    expected = {"event": "seen", "node": "bank-a", "level": "info"}
    assert line == expected | {"text": text, "more": nested, "none": {}}


def test_library_record_includes_exception(log_output: io.StringIO) -> None:
    logging.getLogger("library").error("failed %d times", 2, exc_info=ValueError("why"))
    line = json.loads(log_output.getvalue())
    assert line.keys() == {"event", "node", "level", "timestamp", "exception"}
    assert (line["event"], line["level"]) == ("failed 2 times", "error")
    assert "ValueError: why" in line["exception"]


def test_cached_logger_follows_level_change(log_output: io.StringIO) -> None:
    log = CachedLogger("test")
    assert log.get() is log.get()
    for level in ("info", "warning", "debug"):
        configure_logging("bank-a", level, log_output)
        log.get().info(level)
    assert [json.loads(line)["event"] for line in log_output.getvalue().splitlines()] == [
        "info",
        "debug",
    ]
