"""Records the steps of payments as OpenTelemetry spans.

A context is a W3C `traceparent`, so `tracestate` and `baggage` never travel. Callers cannot add
attributes: a span has only the payment's id and the class of an exception.
Nothing imports OpenTelemetry unless `server.process.trace_export` has enabled tracing.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, Literal, TypeAlias

if TYPE_CHECKING:
    from opentelemetry.trace import Span

Kind: TypeAlias = Literal["INTERNAL", "SERVER", "CLIENT", "PRODUCER"]
Traces: TypeAlias = Mapping[bytes, str]
"""A `traceparent` by payment id. As a parent, an empty one starts a new trace."""

HEADER: Final = "traceparent"
REQUEST: Final = b""
"""The key in `Traces` of a span that covers a whole request."""
NO_TRACES: Final[Traces] = MappingProxyType({})
_NO_SPAN: Final = nullcontext(NO_TRACES)
_CURRENT: Final[ContextVar[Traces]] = ContextVar("traces", default=NO_TRACES)


@dataclass(slots=True)
class TracingSettings:
    """How this process traces. `*` in a set stands for everyone."""

    start_span: "Callable[[str, str, Kind, int | None], Span] | None" = None
    """Starts a span, given its name, parent, kind and time. None if tracing is off."""
    banks: frozenset[str] = frozenset()
    """The numbers of the banks with which traces are shared."""
    validators: frozenset[str] = frozenset()
    """The names of the validators to which traces are passed."""


SETTINGS: Final = TracingSettings()


def is_enabled() -> bool:
    """Return whether this process records spans."""
    return SETTINGS.start_span is not None


def is_shared_with_bank(bank: int | None) -> bool:
    """Return whether traces may be exchanged with a bank, or with a caller that has none."""
    return bool(SETTINGS.banks) and not SETTINGS.banks.isdisjoint(("*", str(bank)))


def build_validator_headers(names: Iterable[str]) -> dict[str, str]:
    """Return the header that continues the current trace, if all these validators may have it."""
    traces, allowed = _CURRENT.get(), SETTINGS.validators
    if traces and ("*" in allowed or allowed.issuperset(names)):
        return {HEADER: next(iter(traces.values()))}
    return {}


def trace_request(name: str, traceparent: str | None) -> AbstractContextManager[Traces]:
    """Record a request that came with a `traceparent` as a span, under the key `REQUEST`."""
    if traceparent and is_enabled():
        return trace_payments(name, {REQUEST: traceparent}, "SERVER")
    return _NO_SPAN


def trace_call(name: str, ids: Iterable[bytes]) -> AbstractContextManager[Traces]:
    """Record a call to a server for those of these payments that the enclosing step traces."""
    if traces := _CURRENT.get():
        return trace_payments(name, {id_: traces[id_] for id_ in ids if id_ in traces}, "CLIENT")
    return _NO_SPAN


@contextmanager
def trace_payments(
    name: str,
    parents: Traces,
    kind: Kind = "INTERNAL",
    start_ns: int | None = None,
    end_ns: int | None = None,
) -> Iterator[Traces]:
    """Record a step of a batch as one span for each sampled payment, and yield their contexts.

    The first span and the others link to each other, because a request for the whole batch can
    continue only the first one's trace. The times default to those of the `with` block.
    """
    spans: dict[bytes, Span] = {}
    if (start_span := SETTINGS.start_span) is not None:
        started = ((id_, start_span(name, text, kind, start_ns)) for id_, text in parents.items())
        spans = {id_: span for id_, span in started if span.is_recording()}
    first = next(iter(spans.values()), None)
    for id_, span in spans.items():
        if id_ != REQUEST:
            span.set_attribute("tallystick.payment.id", id_.hex())
        if first is not None and span is not first:
            span.add_link(first.get_span_context())
            first.add_link(span.get_span_context())
    traces = {id_: _format_traceparent(span) for id_, span in spans.items()}
    token = _CURRENT.set(traces)
    try:
        yield traces
    except Exception as error:
        for span in spans.values():  # The error's text may contain names, accounts or amounts.
            from opentelemetry.trace import StatusCode

            span.set_attribute("error.type", type(error).__name__)
            span.set_status(StatusCode.ERROR)
        raise
    finally:
        _CURRENT.reset(token)
        for span in spans.values():
            span.end(end_ns)


def _format_traceparent(span: "Span") -> str:
    context = span.get_span_context()
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
