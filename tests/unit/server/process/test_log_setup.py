"""Tests for the format of log lines, and for loggers that are cached."""

import io
import json
import logging
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
import structlog

from tallystick.server.process.log_setup import CachedLogger, configure_logging


@pytest.fixture
def stream() -> Iterator[io.StringIO]:
    root = logging.getLogger()
    kept = root.handlers[:], root.level
    stream = io.StringIO()
    configure_logging("bank-a", "info", stream)
    yield stream
    root.handlers[:], root.level = kept
    logging.captureWarnings(False)
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()


@pytest.mark.parametrize("text", ["plain", 'a "b"\n\\ \x1b[0m, c: d', "Zürich \u2028", "\udc80"])
def test_a_line_is_ascii_json_in_the_standard_library_layout(
    stream: io.StringIO, text: str
) -> None:
    before = datetime.now(UTC)
    structlog.get_logger().info("seen", text=text, more={"a": [1, None], "password": "x"}, none={})
    line = json.loads(stream.getvalue())
    assert stream.getvalue() == json.dumps(line) + "\n"
    assert before <= datetime.fromisoformat(line.pop("timestamp")) <= datetime.now(UTC)
    more = {"a": [1, None], "password": "[redacted]"}
    expected = {"event": "seen", "node": "bank-a", "level": "info"}
    assert line == expected | {"text": text, "more": more, "none": {}}


def test_a_library_record_is_rendered_with_its_exception(stream: io.StringIO) -> None:
    logging.getLogger("library").error("failed %d times", 2, exc_info=ValueError("why"))
    line = json.loads(stream.getvalue())
    assert line.keys() == {"event", "node", "level", "timestamp", "exception"}
    assert (line["event"], line["level"]) == ("failed 2 times", "error")
    assert "ValueError: why" in line["exception"]


def test_a_cached_logger_follows_a_change_of_level(stream: io.StringIO) -> None:
    log = CachedLogger("test")
    assert log.current() is log.current()
    for level in ("info", "warning", "debug"):
        configure_logging("bank-a", level, stream)
        log.current().info(level)
    assert [json.loads(line)["event"] for line in stream.getvalue().splitlines()] == [
        "info",
        "debug",
    ]
