"""Builds JSON responses with an ETag, so that a repeated request gets a 304 if the result is
unchanged.

The ETag covers everything except `as_of`, which changes with every block. A header repeats the
response's block height, because a 304 has no body.
"""

from hashlib import sha256
from typing import Any, Final

from aiohttp import ETag, hdrs, web
from msgspec import UNSET, structs
from pydantic import BaseModel

from tallystick.services.books.api.serializers import encode_compact_json
from tallystick.services.books.api.serializers import serialize_as_of as as_of_document
from tallystick.services.database.view_models import AsOf

HEIGHT_HEADER: Final = "Tallystick-Height"
PRIVATE_CACHE_CONTROL: Final = "private, no-cache"
"""Only the client may cache the response, and it must revalidate before reusing it."""


def etag_response(request: web.Request, model: Any) -> web.Response:
    """Return a JSON response with an ETag, or a 304 if the client already has the same result.

    `model` is a struct or a pydantic model. Its field `as_of` names the latest block that it
    reflects.
    """
    as_of = model.as_of
    if isinstance(model, BaseModel):
        text = model.model_dump_json(exclude={"as_of"})
    else:
        text = encode_compact_json(structs.replace(model, as_of=UNSET))
    tag = ETag(sha256(text.encode()).hexdigest()[:32], is_weak=True)
    client_tags = request.if_none_match or ()
    if any(client_tag.value in (tag.value, "*") for client_tag in client_tags):
        response = web.Response(status=304)
    else:
        as_of_json = as_of_document(as_of).model_dump_json()
        body = f'{text[:-1]},"as_of":{as_of_json}}}'  # append the field without encoding again
        response = web.Response(text=body, content_type="application/json")
    response.etag = tag
    set_freshness_headers(response, as_of)
    return response


def set_freshness_headers(response: web.StreamResponse, as_of: AsOf) -> None:
    """Set the block height header and the private cache headers on `response`."""
    response.headers[HEIGHT_HEADER] = str(as_of.height)
    response.headers[hdrs.CACHE_CONTROL] = PRIVATE_CACHE_CONTROL
    response.headers[hdrs.VARY] = "Authorization, Accept"
