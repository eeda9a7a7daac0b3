"""Configures structured JSON logging for a server process."""

import json
import logging
import sys
import threading
from types import TracebackType
from typing import TextIO, cast

import structlog

from tallystick.server.process.log_redaction import plain_fields
from tallystick.server.process.log_writer import LogOutput

LOG = LogOutput()
"""The log stream on standard error, shared by all nodes in the process."""


def configure_logging(node: str, level: str = "info", stream: TextIO | None = None) -> None:
    """Configure application and library logs as JSON, with secrets redacted.

    They are written directly to `stream` if given, and otherwise to standard error through the
    non-blocking `LOG`.
    """
    threshold = logging.getLevelNamesMapping()[level.upper()]

    def named(
        logger: object, method: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        """Add the node name to events from threads that have no logging context."""
        event.setdefault("node", node)
        return event

    shared: list[structlog.typing.Processor] = [
        named,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.format_exc_info,
        _redacted,
    ]
    target: TextIO | LogOutput = stream or LOG
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, *shared, _rendered],
        wrapper_class=structlog.make_filtering_bound_logger(threshold),
        logger_factory=structlog.WriteLoggerFactory(cast(TextIO, target)),
        cache_logger_on_first_use=False,
    )
    structlog.contextvars.bind_contextvars(node=node)
    handler = logging.StreamHandler(target)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[structlog.contextvars.merge_contextvars, *shared],
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, _rendered],
        )
    )
    logging.captureWarnings(True)
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(max(threshold, logging.WARNING))
    if stream is None:
        _log_what_nobody_caught()


def _log_what_nobody_caught() -> None:
    """Log uncaught and unraisable exceptions as single JSON lines instead of Python's multi-line
    tracebacks.
    """
    log = structlog.get_logger("python")

    def ended(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        if not issubclass(kind, Exception):
            sys.__excepthook__(kind, error, trace)
            return
        log.critical("not caught", exc_info=(kind, error, trace))
        LOG.finish()

    def ended_thread(args: threading.ExceptHookArgs) -> None:
        if args.exc_value is not None:
            found = args.exc_type, args.exc_value, args.exc_traceback
            log.critical("not caught", thread=getattr(args.thread, "name", None), exc_info=found)

    def not_raised(args: "sys.UnraisableHookArgs") -> None:
        found = args.exc_type, args.exc_value, args.exc_traceback
        log.error(args.err_msg or "not raised", object=repr(args.object), exc_info=found)

    sys.excepthook, threading.excepthook, sys.unraisablehook = ended, ended_thread, not_raised


def _redacted(
    logger: object, method: str, event: structlog.typing.EventDict
) -> structlog.typing.EventDict:
    if "_record" not in event:
        return plain_fields(event)
    # The standard library's logging passes these two to a later processor.
    kept = {key: event.pop(key) for key in ("_record", "_from_structlog") if key in event}
    return plain_fields(event) | kept


def _rendered(logger: object, method: str, event: structlog.typing.EventDict) -> str:
    """Return a redacted event as JSON. Its values are plain, so the default encoder suffices."""
    return json.dumps(event)
