"""Chooses a response format from the request's Accept header (RFC 9110, section 12.5.1)."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

OPEN_METRICS: Final = "application/openmetrics-text"
EVENT_STREAM: Final = "text/event-stream"
_JSON: Final = "application/json"
_BINARY_TYPES: Final = ("application/octet-stream", "application/*", "*/*")
_WEIGHT: Final = re.compile(r"[01](\.[0-9]{0,3})?")


def accepts_only_json(headers: Mapping[str, str]) -> bool:
    """Return whether the client accepts JSON but not binary responses. A request without an Accept
    header accepts both.
    """
    weights = _parse_accept_weights(headers)
    return weights.get(_JSON, 0.0) > 0 and not any(
        weights.get(media_type) for media_type in _BINARY_TYPES
    )


def prefers_open_metrics(headers: Mapping[str, str]) -> bool:
    """Return whether the client accepts OpenMetrics and does not prefer plain text."""
    weights = _parse_accept_weights(headers)
    weight = weights.get(OPEN_METRICS, 0.0)
    return weight > 0 and weight >= weights.get("text/plain", 0.0)


def accepts_event_stream(headers: Mapping[str, str]) -> bool:
    """Return whether the client explicitly accepts server-sent events, as EventSource does."""
    return _parse_accept_weights(headers).get(EVENT_STREAM, 0.0) > 0


def choose_media_type(headers: Mapping[str, str], media_types: Sequence[str]) -> str:
    """Return the one of `media_types` that the client prefers, or by default the first."""
    weights = _parse_accept_weights(headers)
    return max(media_types, key=lambda media_type: weights.get(media_type, 0.0))


def _parse_accept_weights(headers: Mapping[str, str]) -> dict[str, float]:
    """Return each media type's quality value in the Accept header, from 0 (not accepted) to 1."""
    weights: dict[str, float] = {}
    for item in headers.get("Accept", "").lower().split(","):
        media_type, *parameters = (part.strip() for part in item.split(";"))
        weight = next(
            (parameter[2:] for parameter in parameters if parameter.startswith("q=")), "1"
        )
        weights[media_type] = float(weight) if _WEIGHT.fullmatch(weight) else 0.0
    return weights
