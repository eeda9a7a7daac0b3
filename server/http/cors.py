"""Lets pages of other sites ask the interface, if they bring a token (https://fetch.spec.whatwg.org/#http-cors-protocol).

Cookies and client certificates are no part of that: a browser shows no answer to a page that sends them. Not here: who may ask what (`server.http.access_control`).
"""

from typing import Final

from aiohttp import hdrs, web

_HEADERS: Final = {
    hdrs.ACCESS_CONTROL_ALLOW_ORIGIN: "*",
    hdrs.ACCESS_CONTROL_ALLOW_METHODS: "GET, HEAD, POST, PUT, DELETE",
    hdrs.ACCESS_CONTROL_ALLOW_HEADERS: "Authorization, Content-Type, Last-Event-ID, X-Request-Id",
    hdrs.ACCESS_CONTROL_EXPOSE_HEADERS: "X-Request-Id, Retry-After",
    hdrs.ACCESS_CONTROL_MAX_AGE: "86400",
}


def is_question(request: web.Request) -> bool:
    """Whether a browser asks if a page of another site may send a request. It brings no token."""
    asks = hdrs.ACCESS_CONTROL_REQUEST_METHOD in request.headers
    return request.method == hdrs.METH_OPTIONS and asks and request.path.startswith("/v1/")


def allow(request: web.Request, response: web.StreamResponse) -> None:
    """Let the page read the answer. Only those that need a token: what is open to a machine's neighbours stays theirs."""
    if request.path.startswith("/v1/"):
        response.headers.update(_HEADERS)
