"""JSON types and the error document that all servers share."""

from typing import Annotated, Any, TypeAlias

from pydantic import BaseModel, ConfigDict, StringConstraints

HexIn: TypeAlias = Annotated[str, StringConstraints(pattern=r"^(0x)?([0-9a-fA-F]{2})+$")]
Hex: TypeAlias = Annotated[str, StringConstraints(pattern=r"^([0-9a-f]{2})*$")]
Document: TypeAlias = dict[str, Any]
"""A JSON object with a format of its own (receipt, genesis, proof)."""


class Problem(BaseModel):
    """RFC 9457 problem+json; further members are facts about the refusal."""

    model_config = ConfigDict(extra="allow")

    type: str
    title: str
    status: int
    detail: str
    code: str
    retryable: bool
    request_id: str | None = None
    """As in the header X-Request-Id and in the node's log."""
