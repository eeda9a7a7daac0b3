"""A test client for the books service's web pages. It keeps cookies, submits forms and extracts
page text without a browser.

with PagesStage(folder, everyday().town) as stage:
    treasurer = Visitor(stage).signed_in(stage.bank(alice))
    assert "Rejected" in treasurer.open("/payments").text
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from html import unescape
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.web import IssuerSignIn, TokenSignIn
from tallystick.services.books.web.payment_form import TransactionSubmitter
from tallystick.services.books.web.routes import add_pages
from tests.books.ledgers import Town
from tests.books.stage import BooksStage

SECRET = b"the TLS key of these servers"


class PagesStage(BooksStage):
    """The books server with its web pages, in the test network's time zone."""

    def __init__(
        self,
        folder: Path,
        town: Town,
        zone: str = "Europe/Zurich",
        pays: TransactionSubmitter | None = None,
        **more: Any,
    ) -> None:
        super().__init__(folder, town, zone=zone, **more)
        tokens, now_ms = self.credentials.tokens, self.clock.now_ms
        issuers = IssuerSignIn(self.credentials.issuers, tokens, viewer_of, now_ms)
        sign_in = TokenSignIn(tokens, viewer_of)
        add_pages(self.app, self.books, sign_in, SECRET, zone, now_ms, pays, issuers)


@dataclass(frozen=True)
class Seen:
    """The response to a page request."""

    status: int
    headers: Mapping[str, str]
    html: str

    @property
    def text(self) -> str:
        """The page's visible text, with tags removed and whitespace collapsed."""
        bare = re.sub(r"<(script|style|head)\b.*?</\1>|<[^>]+>", " ", self.html, flags=re.DOTALL)
        return " ".join(unescape(bare).split())

    def links(self, beginning: str) -> list[str]:
        """Return the link targets that start with `beginning`."""
        found = (unescape(link) for link in re.findall(r'href="([^"]+)"', self.html))
        return [link for link in found if link.startswith(beginning)]


@dataclass
class Visitor:
    """A test user of the web pages, who keeps cookies and submits forms."""

    stage: BooksStage
    cookies: dict[str, str] = field(default_factory=dict)

    def signed_in(self, token: str) -> "Visitor":
        """Sign in with `token` and return this visitor."""
        answer = self.send("/sign-in", token=token)
        assert answer.status == 303, answer.text
        return self

    def open(self, path: str, **headers: str) -> Seen:
        return self._call("GET", path, None, headers)

    def download(self, path: str, **headers: str) -> bytes:
        """Download a file and return its bytes."""
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        reply = self.stage.edge.call("GET", path, headers={"Cookie": cookies} | sent)
        assert reply.status == 200, reply.body
        return reply.body

    def send(self, path: str, **fields: str) -> Seen:
        """Open the form's page as a browser would, then submit the form with its CSRF token."""
        page = self.open("/sign-in" if path == "/sign-in" else "/payments")
        mark = re.search(r'name="mark" value="(\w+)"', page.html)
        return self.post(path, {"mark": "" if mark is None else mark[1]} | fields)

    def post(self, path: str, fields: Mapping[str, str]) -> Seen:
        kind = {"Content-Type": "application/x-www-form-urlencoded"}
        return self._call("POST", path, urlencode(fields).encode(), kind)

    def upload(self, path: str, parts: Mapping[str, bytes]) -> Seen:
        """Submit a form with a file upload."""
        body = b"".join(
            b'--cut\r\nContent-Disposition: form-data; name="%s"%s\r\n\r\n%s\r\n'
            % (name.encode(), b'; filename="token.jwt"' if name == "file" else b"", content)
            for name, content in parts.items()
        )
        kind = {"Content-Type": "multipart/form-data; boundary=cut"}
        return self._call("POST", path, body + b"--cut--\r\n", kind)

    def _call(self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]) -> Seen:
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        reply = self.stage.edge.call(
            method, path, body, headers={"Accept": "text/html", "Cookie": cookies} | sent
        )
        for header in reply.cookies:
            for name, morsel in SimpleCookie(header).items():
                if morsel["max-age"] == "0":
                    self.cookies.pop(name, None)
                else:
                    self.cookies[name] = morsel.value
        return Seen(reply.status, reply.headers, reply.body.decode())
