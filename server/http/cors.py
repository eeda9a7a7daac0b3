"""Allows cross-origin API requests that carry a bearer token
(https://fetch.spec.whatwg.org/#http-cors-protocol).

Credentials mode is not enabled, so a browser withholds the response from a page that sends cookies
or client certificates. Authorization is in `server.http.access_control`.
"""

from typing import Final

from aiohttp import hdrs, web

from tallystick.network.wire.client_level import LEVEL_HEADER

_HEADERS: Final = {
    hdrs.ACCESS_CONTROL_ALLOW_ORIGIN: "*",
    hdrs.ACCESS_CONTROL_ALLOW_METHODS: "GET, HEAD, POST, PUT, DELETE",
    hdrs.ACCESS_CONTROL_ALLOW_HEADERS: (
        f"Authorization, Content-Type, Last-Event-ID, X-Request-Id, {LEVEL_HEADER}"
    ),
    hdrs.ACCESS_CONTROL_EXPOSE_HEADERS: "X-Request-Id, Retry-After",
    hdrs.ACCESS_CONTROL_MAX_AGE: "86400",
}


def is_preflight(request: web.Request) -> bool:
    """Return whether `request` is a CORS preflight request, which carries no token."""
    has_request_method = hdrs.ACCESS_CONTROL_REQUEST_METHOD in request.headers
    return (
        request.method == hdrs.METH_OPTIONS
        and has_request_method
        and request.path.startswith("/v1/")
    )


def add_cors_headers(request: web.BaseRequest, response: web.StreamResponse) -> None:
    """Add CORS headers to a `/v1/` response. Other routes are excluded, because they may rely on
    network location instead of a token.
    """
    if request.path.startswith("/v1/"):
        response.headers.update(_HEADERS)
