"""OpenID Connect routes: the redirect to the identity provider and the callback that starts a
session.

The callback is a cross-site navigation, on which browsers do not send SameSite=Strict cookies. The
sign-in state is therefore stored in a Lax cookie. The callback responds with a page that redirects,
so that the next request is same-site and includes the session cookie.
"""

from aiohttp import hdrs, web

from tallystick.network.wire.errors import Refused
from tallystick.services.books.web.login import begin_session, safe_redirect_path, sign_in_form
from tallystick.services.books.web.oidc_login import SIGN_IN_TIMEOUT_MS, PendingSignIn
from tallystick.services.books.web.request_context import SHARED
from tallystick.services.books.web.sessions import (
    ALL_CHARACTERS_MAX,
    COOKIE_CHARACTERS_MAX,
    OIDC_HINT_COOKIE,
    SIGN_IN_STATE_COOKIE,
    drop_cookie,
    set_cookie,
)


async def begin(request: web.Request) -> web.Response:
    """Redirect to the chosen identity provider, or show the sign-in form with an error."""
    pages = request.app[SHARED]
    next_ = safe_redirect_path(request.query.get("next", "/"))
    if pages.issuers is None:
        raise web.HTTPNotFound
    back = f"https://{request.host}/sign-in/back"
    try:
        address, way = await pages.issuers.begin(request.match_info["name"], back, next_)
    except Refused as refused:
        return sign_in_form(request, next_, refused.detail)
    response = web.Response(status=303, headers={hdrs.LOCATION: address})
    sealed = pages.sessions.encrypt_cookie(SIGN_IN_STATE_COOKIE, way)
    set_cookie(
        response, SIGN_IN_STATE_COOKIE, sealed, SIGN_IN_TIMEOUT_MS // 1000, follows_links=True
    )
    return response


async def oidc_callback(request: web.Request) -> web.Response:
    """Handle the identity provider's callback. Start a session and continue to the requested page,
    or show the sign-in form with an error.
    """
    pages = request.app[SHARED]
    if pages.issuers is None:
        raise web.HTTPNotFound
    way = pages.sessions.decrypt_cookie(
        SIGN_IN_STATE_COOKIE, request.cookies.get(SIGN_IN_STATE_COOKIE, ""), PendingSignIn
    )
    if way is not None and pages.now_ms() >= way.ends_ms:
        way = None
    try:
        arrived = await pages.issuers.end(way, request.query)
        response = pages.rendering.page(
            request, "arriving.html", pages.now_ms(), address=arrived.next
        )
        taken = await begin_session(response, pages, arrived.identity)
    except Refused as refused:
        response = sign_in_form(request, "/" if way is None else way.next, refused.detail)
        drop_cookie(response, SIGN_IN_STATE_COOKIE)
        return response
    drop_cookie(response, SIGN_IN_STATE_COOKIE)
    out = pages.sessions.encrypt_cookie(OIDC_HINT_COOKIE, arrived.id_token)
    if len(out) <= min(COOKIE_CHARACTERS_MAX, ALL_CHARACTERS_MAX - taken):
        set_cookie(response, OIDC_HINT_COOKIE, out)
    else:  # without the ID token, the provider asks the user to confirm sign-out
        drop_cookie(response, OIDC_HINT_COOKIE)
    return response
