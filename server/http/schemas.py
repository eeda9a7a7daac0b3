"""JSON types and response models that all servers share."""

from typing import Annotated, Any, Final, Literal, TypeAlias

from pydantic import BaseModel, ConfigDict, StringConstraints

HexIn: TypeAlias = Annotated[str, StringConstraints(pattern=r"^(0x)?([0-9a-fA-F]{2})+$")]
Hex: TypeAlias = Annotated[str, StringConstraints(pattern=r"^([0-9a-f]{2})*$")]
Document: TypeAlias = dict[str, Any]
"""A JSON object whose format is specified elsewhere, such as a receipt, proof or genesis
document.
"""
RECEIPT_FILE: Final = "Receipt file"
"""The `wire_format` of a route that returns a receipt."""


class Model(BaseModel):
    """Base class for immutable JSON objects that reject unknown fields."""

    model_config = ConfigDict(extra="forbid", frozen=True)


class Problem(BaseModel):
    """An error response (RFC 9457 problem+json). Additional members give details of the error."""

    model_config = ConfigDict(extra="allow")

    type: str
    title: str
    status: int
    detail: str
    code: str
    retryable: bool
    request_id: str | None = None
    """The request id, as in the X-Request-Id header and the server's log."""


class Readiness(BaseModel):
    """Whether the service is ready. If it is not, `missing` lists the reasons."""

    ready: bool
    missing: list[str]


class HealthResponse(Model):
    """The response to a successful liveness check."""

    status: Literal["ok"]
