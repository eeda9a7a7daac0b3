"""Serves the bank's web pages on loopback, with a banner and single-use sign-in links.

The books service knows nothing of this. The proxy adds no credentials to a request: a link hands a
person's token and key to the browser, which then signs in and signs as at a real bank. Each person
has their own port, and therefore their own browser storage, so all can be signed in together.
"""

import re
import secrets
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Final

from aiohttp import ClientError, ClientSession, DummyCookieJar, TCPConnector, web

from tallystick.deploy.bank.settings import to_login
from tallystick.deploy.sandbox.founding import HOST
from tallystick.deploy.sandbox.layout import STAFF, Sandbox
from tallystick.network.transport.https_client import pinned_tls_context

REQUEST_BYTES_MAX: Final = 64 << 20
_STATIC_FILES: Final = ("/sandbox/sandbox.js", "/sandbox/sandbox.css")
_HOP_HEADERS: Final = re.compile(r"(?i)connection|content-length|\w+-encoding")
_SECURE_PREFIX: Final = "__Host-"
_BODY_START: Final = re.compile(rb"</head>\s*(<body[^>]*>)")
_BANNER: Final = rb"""<link rel="stylesheet" href="/sandbox/sandbox.css">
<script type="module" src="/sandbox/sandbox.js"></script></head>\1
<aside id="sandbox"><b>Sandbox</b> The money, the people and the other bank are simulated.</aside>"""


def create_links(sandbox: Sandbox) -> dict[str, str]:
    """Return a new sign-in link for each person. Only a hash of its secret is stored."""
    sandbox.links_folder.mkdir(exist_ok=True)
    links = {}
    for person in STAFF:
        secret = secrets.token_urlsafe(16)
        _locate_link(sandbox, person, secret.encode()).touch()
        links[person] = f"http://{HOST}:{sandbox.get_pages_port(person)}/sign-in#key={secret}"
    return links


def _locate_link(sandbox: Sandbox, person: str, secret: bytes) -> Path:
    return sandbox.links_folder / f"{to_login(person)}-{sha256(secret).hexdigest()}"


@asynccontextmanager
async def serve_pages(sandbox: Sandbox, allowed_hosts: Collection[str] = ()) -> AsyncIterator[None]:
    """Listen on each person's port. A forwarded request may name any port of `allowed_hosts`."""
    hosts = frozenset(host.lower() for host in allowed_hosts)
    connector = TCPConnector(ssl=pinned_tls_context(sandbox.own.certificate))
    session = ClientSession(connector=connector, cookie_jar=DummyCookieJar())
    async with session, AsyncExitStack() as stack:
        for person in STAFF:
            app = web.Application(client_max_size=REQUEST_BYTES_MAX)
            app.router.add_route("*", "/{path:.*}", _Proxy(sandbox, person, session, hosts).handle)
            runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, HOST, sandbox.get_pages_port(person)).start()
        yield


@dataclass(frozen=True, slots=True)
class _Proxy:
    sandbox: Sandbox
    person: str
    session: ClientSession
    allowed_hosts: frozenset[str]

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Refuse other sites and rebound DNS names, and respond to any other request."""
        own_address = f"{HOST}:{self.sandbox.get_pages_port(self.person)}"
        address = request.headers.get("Host", "").lower()
        if address != own_address and re.sub(r":[0-9]+$", "", address) not in self.allowed_hosts:
            raise web.HTTPForbidden(
                text=f"The sandbox accepts only requests for http://{own_address}. To use a "
                "forwarded port, start it with --allow-host and the host name in your address bar."
            )
        origin = f"http://{address}"
        default_origin = origin if request.method in ("GET", "HEAD") else ""
        if request.headers.get("Origin", default_origin) != origin:
            raise web.HTTPForbidden(text=f"The sandbox accepts only requests from {origin}.")
        if request.path in _STATIC_FILES:
            return web.FileResponse(Path(__file__).with_name("static") / request.url.name)
        if (request.method, request.path) == ("POST", "/sandbox/key"):
            return self._redeem_link(await request.read())
        try:
            return await self._forward(request)
        except ClientError:
            raise web.HTTPBadGateway(text="The sandbox's books service is down. Retry.") from None

    def _redeem_link(self, secret: bytes) -> web.Response:
        try:
            _locate_link(self.sandbox, self.person, secret).unlink()
        except FileNotFoundError:
            raise web.HTTPGone(text="This sandbox link has been used, or has expired.") from None
        bank, login = self.sandbox.own, to_login(self.person)
        credentials = {
            "token": bank.locate_token(login).read_text(),
            "keystore": bank.locate_wallet_file(login, "keystore.json").read_text(),
            "password": bank.locate_wallet_file(login, "password").read_text(),
        }
        return web.json_response(credentials, headers={"Cache-Control": "no-store"})

    async def _forward(self, request: web.Request) -> web.Response:
        prefix = f"sandbox-{request.url.port}-"  # all ports of a host share its cookies
        headers = {k.title(): v for k, v in request.headers.items() if not _HOP_HEADERS.match(k)}
        cookies = re.findall(rf"(?:^|; ){prefix}([^;]*)", headers.get("Cookie", ""))
        headers["Cookie"] = "; ".join(_SECURE_PREFIX + cookie for cookie in cookies)
        url = self.sandbox.own.books_url + request.rel_url.raw_path_qs
        content = await request.read() or None
        async with self.session.request(
            request.method, url, headers=headers, data=content, allow_redirects=False
        ) as upstream:
            body = await upstream.read()
        if upstream.content_type == "text/html" and "Content-Disposition" not in upstream.headers:
            body = _BODY_START.sub(_BANNER, body, count=1)
            host = request.host.encode()
            body = body.replace(b"https://" + host, b"http://" + host)  # payment request links
        response = web.Response(status=upstream.status, body=body)
        for name, value in upstream.headers.items():
            if name.lower() == "set-cookie":
                value = prefix + value.removeprefix(_SECURE_PREFIX).replace("; Secure", "")
            if not _HOP_HEADERS.match(name):
                response.headers.add(name, value)
        return response
