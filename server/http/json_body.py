"""Validates the JSON body of a request against a pydantic model."""

from typing import TypeVar

from aiohttp import web
from pydantic import BaseModel, ValidationError

from tallystick.network.wire.errors import bad_request_error

M = TypeVar("M", bound=BaseModel)


async def parse_json_body(request: web.Request, model_type: type[M]) -> M:
    """Parse the request's JSON body as `model_type`. Raise `Refused(BAD_REQUEST)` with the first
    validation error, in the form that `parse_refused_field` reads.
    """
    try:
        return model_type.model_validate_json(await request.read())
    except ValidationError as error:
        first_error = error.errors(include_url=False, include_input=False)[0]
        location = ".".join(map(str, first_error["loc"])) or "request body"
        raise bad_request_error(f"{location}: {first_error['msg']}") from None
