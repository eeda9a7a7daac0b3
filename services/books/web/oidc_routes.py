"""OpenID Connect routes: the redirect to the identity provider and the callback that starts a
session.

The callback is a cross-site navigation, on which browsers do not send SameSite=Strict cookies. The
sign-in state is therefore stored in a Lax cookie. The callback responds with a page that redirects,
so that the next request is same-site and includes the session cookie.
"""

from typing import Final

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.services.books.web.login import (
    begin_session,
    render_sign_in_form,
    safe_redirect_path,
)
from tallystick.services.books.web.oidc_login import SIGN_IN_TIMEOUT_MS, PendingSignIn
from tallystick.services.books.web.page_table import PageTable
from tallystick.services.books.web.request_context import WEB_DEPENDENCIES, redirect
from tallystick.services.books.web.sessions import (
    ALL_CHARACTERS_MAX,
    COOKIE_CHARACTERS_MAX,
    OIDC_HINT_COOKIE,
    SIGN_IN_STATE_COOKIE,
    delete_cookie,
    set_cookie,
)

PAGES: Final = PageTable()


@PAGES.add_public("GET /sign-in/with/{name}")
async def start_oidc_sign_in(request: web.Request) -> web.Response:
    """Redirect to the chosen identity provider, or show the sign-in form with an error."""
    pages = request.app[WEB_DEPENDENCIES]
    next_path = safe_redirect_path(request.query.get("next", "/"))
    if pages.issuers is None:
        raise web.HTTPNotFound
    redirect_uri = f"https://{request.host}/sign-in/back"
    try:
        authorization_url, pending = await pages.issuers.begin(
            request.match_info["name"], redirect_uri, next_path
        )
    except Refused as error:
        return render_sign_in_form(request, next_path, error.detail)
    response = redirect(authorization_url)
    cookie = pages.sessions.encrypt_cookie(SIGN_IN_STATE_COOKIE, pending)
    set_cookie(
        response, SIGN_IN_STATE_COOKIE, cookie, SIGN_IN_TIMEOUT_MS // 1000, follows_links=True
    )
    return response


@PAGES.add_public("GET /sign-in/back")
async def handle_oidc_callback(request: web.Request) -> web.Response:
    """Handle the identity provider's callback. Start a session and continue to the requested page,
    or show the sign-in form with an error.
    """
    pages = request.app[WEB_DEPENDENCIES]
    if pages.issuers is None:
        raise web.HTTPNotFound
    state_cookie = request.cookies.get(SIGN_IN_STATE_COOKIE, "")
    pending = pages.sessions.decrypt_cookie(SIGN_IN_STATE_COOKIE, state_cookie, PendingSignIn)
    if pending is not None and pages.now_ms() >= pending.ends_ms:
        pending = None
    try:
        sign_in = await pages.issuers.complete(pending, request.query)
        response = pages.renderer.render_page(
            request, "arriving.html", pages.now_ms(), address=sign_in.next
        )
        session_length = await begin_session(response, pages, sign_in.identity)
    except Refused as error:
        next_path = "/" if pending is None else pending.next
        response = render_sign_in_form(request, next_path, error.detail)
        delete_cookie(response, SIGN_IN_STATE_COOKIE)
        return response
    delete_cookie(response, SIGN_IN_STATE_COOKIE)
    hint_cookie = pages.sessions.encrypt_cookie(OIDC_HINT_COOKIE, sign_in.id_token)
    if len(hint_cookie) <= min(COOKIE_CHARACTERS_MAX, ALL_CHARACTERS_MAX - session_length):
        set_cookie(response, OIDC_HINT_COOKIE, hint_cookie)
    else:  # without the ID token, the provider asks the user to confirm sign-out
        delete_cookie(response, OIDC_HINT_COOKIE)
    return response
