"""Reads the body of a request as one of our shapes."""

from typing import TypeVar

from aiohttp import web
from pydantic import BaseModel, ValidationError

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

M = TypeVar("M", bound=BaseModel)


async def body_of(request: web.Request, shape: type[M]) -> M:
    """The request's JSON, or `Refused(BAD_REQUEST)` with its first fault."""
    try:
        return shape.model_validate_json(await request.read())
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        where = ".".join(map(str, first["loc"])) or "the body"
        raise Refused(RejectReason.BAD_REQUEST, f"{where}: {first['msg']}") from None
