"""Parses JSON request bodies into pydantic models."""

from typing import TypeVar

from aiohttp import web
from pydantic import BaseModel, ValidationError

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason

M = TypeVar("M", bound=BaseModel)


async def body_of(request: web.Request, shape: type[M]) -> M:
    """Parse the request's JSON body as `shape`. Raise `Refused(BAD_REQUEST)` with the first
    validation error.
    """
    try:
        return shape.model_validate_json(await request.read())
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        where = ".".join(map(str, first["loc"])) or "request body"
        raise Refused(RejectReason.BAD_REQUEST, f"{where}: {first['msg']}") from None
