"""Makes JSON responses with an ETag, so that a client that asks again gets 304 while its answer is unchanged.

The tag covers everything but `as_of`, which changes with every new block. A header repeats the height that the answer comes from, since a
304 has no body.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, Final

from aiohttp import ETag, hdrs, web
from pydantic import BaseModel

from tallystick.services.books.api.serializers import as_of as as_of_document
from tallystick.services.books.api.serializers import json_text
from tallystick.services.books.view_models import AsOf

HEIGHT_HEADER: Final = "Tallystick-Height"
PRIVATE: Final = "private, no-cache"
"""Only the client itself may keep the answer, and it asks before it uses it again."""


def answer(request: web.Request, model: BaseModel | Mapping[str, Any], as_of: AsOf) -> web.Response:
    """Return the model, or a document without `as_of`, as JSON, with `as_of` in its field of that name; 304 without a body if the client has this answer."""
    if isinstance(model, BaseModel):
        text = model.model_dump_json(exclude={"as_of"})
    else:
        text = json_text(model)
    tag = ETag(sha256(text.encode()).hexdigest()[:32], is_weak=True)
    known = request.if_none_match or ()
    if any(each.value in (tag.value, "*") for each in known):
        response = web.Response(status=304)
    else:
        newest = as_of_document(as_of).model_dump_json()
        response = web.Response(
            text=f'{text[:-1]},"as_of":{newest}}}', content_type="application/json"
        )
    response.etag = tag
    about(response, as_of)
    return response


def about(response: web.StreamResponse, as_of: AsOf) -> None:
    """Add the headers that say how new an answer is, and that only this client may keep it."""
    response.headers[HEIGHT_HEADER] = str(as_of.height)
    response.headers[hdrs.CACHE_CONTROL] = PRIVATE
    response.headers[hdrs.VARY] = "Authorization, Accept"
