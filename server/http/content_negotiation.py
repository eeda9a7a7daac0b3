"""Chooses a response format from the request's Accept header (RFC 9110, section 12.5.1)."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

OPEN_METRICS: Final = "application/openmetrics-text"
EVENTS: Final = "text/event-stream"
_JSON: Final = "application/json"
_BYTES: Final = ("application/octet-stream", "application/*", "*/*")
_WEIGHT: Final = re.compile(r"[01](\.[0-9]{0,3})?")


def accepts_only_json(headers: Mapping[str, str]) -> bool:
    """Return whether the client accepts JSON but not binary responses. A request without an Accept
    header accepts both.
    """
    weights = _weights(headers)
    return weights.get(_JSON, 0.0) > 0 and not any(weights.get(kind) for kind in _BYTES)


def prefers_open_metrics(headers: Mapping[str, str]) -> bool:
    """Return whether the client accepts OpenMetrics and does not prefer plain text."""
    weights = _weights(headers)
    wanted = weights.get(OPEN_METRICS, 0.0)
    return wanted > 0 and wanted >= weights.get("text/plain", 0.0)


def accepts_event_stream(headers: Mapping[str, str]) -> bool:
    """Return whether the client explicitly accepts server-sent events, as EventSource does."""
    return _weights(headers).get(EVENTS, 0.0) > 0


def preferred(headers: Mapping[str, str], kinds: Sequence[str]) -> str:
    """Return the media type in `kinds` that the client prefers, or the first if it has no
    preference.
    """
    weights = _weights(headers)
    return max(kinds, key=lambda kind: weights.get(kind, 0.0))


def _weights(headers: Mapping[str, str]) -> dict[str, float]:
    """Return the quality value of each media type in the Accept header, from 0 (not accepted) to
    1.
    """
    weights: dict[str, float] = {}
    for item in headers.get("Accept", "").lower().split(","):
        kind, *parameters = (part.strip() for part in item.split(";"))
        weight = next((each[2:] for each in parameters if each.startswith("q=")), "1")
        weights[kind] = float(weight) if _WEIGHT.fullmatch(weight) else 0.0
    return weights
