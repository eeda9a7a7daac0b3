"""Collects exported spans, and decodes them with the official OTLP classes."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import pytest

from localnet.waiting import wait_until
from servers.collector import run_collector
from tallystick.server.process.trace_export import export_traces

TRACE_ID, HUB_SPAN_ID = "ab" * 16, "cd" * 8
TRACEPARENT = f"00-{TRACE_ID}-{HUB_SPAN_ID}-01"


def require_sdk() -> None:
    pytest.importorskip("opentelemetry.sdk.trace", reason="traces need the extra `tracing`")


class Span(NamedTuple):
    service: str
    name: str
    trace_id: str
    id: str
    parent_id: str
    links: set[str]
    attributes: dict[str, str]
    duration_ns: int


class Collector(NamedTuple):
    url: str
    exports: list[bytes]

    @property
    def variables(self) -> dict[str, str]:
        return {"OTEL_EXPORTER_OTLP_ENDPOINT": self.url, "OTEL_BSP_SCHEDULE_DELAY": "20"}

    def list_spans(self) -> list[Span]:
        from opentelemetry.proto.collector.trace.v1 import trace_service_pb2

        def to_dict(attributes) -> dict[str, str]:
            return {item.key: item.value.string_value for item in attributes}

        return [
            Span(
                to_dict(group.resource.attributes)["service.name"],
                span.name,
                span.trace_id.hex(),
                span.span_id.hex(),
                span.parent_span_id.hex(),
                {link.span_id.hex() for link in span.links},
                to_dict(span.attributes),
                span.end_time_unix_nano - span.start_time_unix_nano,
            )
            for body in list(self.exports)
            for group in trace_service_pb2.ExportTraceServiceRequest.FromString(body).resource_spans
            for scope in group.scope_spans
            for span in scope.spans
        ]

    def wait_for(self, name: str, count: int = 1, trace_id: str = "") -> list[Span]:
        """Return the spans that have this name, once there are at least `count`."""

        def list_named() -> list[Span]:
            spans = self.list_spans()
            return [span for span in spans if span.name == name and trace_id in span.trace_id]

        wait_until(
            lambda: len(list_named()) >= count,
            lambda: f"no span {name!r} among {self.list_spans()}",
        )
        return list_named()


@contextmanager
def trace_this_process(**variables: str) -> Iterator[Collector]:
    require_sdk()
    with run_collector() as endpoint, pytest.MonkeyPatch.context() as patch:
        collector = Collector(*endpoint)
        for name, value in (collector.variables | variables).items():
            patch.setenv(name, value)
        with export_traces("test"):
            yield collector
