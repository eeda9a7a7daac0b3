"""A minimal browser that signs in to the books service, reads its pages and submits its forms."""

import json
import re
import urllib.parse
import urllib.request
from html import unescape
from typing import Any

from localnet.network import BOOKS, LocalNetwork
from localnet.waiting import wait_until
from tallystick.network.transport.https_client import pinned_tls_context


class Browser:
    """A signed-in browser session with the books service."""

    def __init__(self, network: LocalNetwork, principal: str) -> None:
        self._network = network
        self._url, certificate = network.get_endpoint(BOOKS)
        self._token = network.token(principal)
        cookies = urllib.request.HTTPCookieProcessor()
        https_handler = urllib.request.HTTPSHandler(context=pinned_tls_context(certificate))
        self._open = urllib.request.build_opener(cookies, https_handler).open
        self.send("/sign-in", "/sign-in", token=self._token)

    def wait_for_books(self) -> None:
        """Wait until the books service has indexed every block that any validator currently has."""
        height = max(status["height"] for status in self._network.fetch_statuses())
        timeout_message = f"the books service did not reach block {height}"
        wait_until(lambda: self.get_json("/v1/status")["height"] >= height, timeout_message)

    def get_page(self, path: str) -> str:
        """Return a page's HTML."""
        return self.download(path).decode()

    def download(self, path: str) -> bytes:
        """Return a file's content."""
        with self._open(self._url + path) as response:
            content: bytes = response.read()
        return content

    def send(self, path: str, action: str, /, **fields: str) -> None:
        """Submit a form on the page at `path`."""
        csrf_tokens = re.findall(r'name="mark" value="([^"]+)"', self.get_page(path))
        form = urllib.parse.urlencode(fields | {"mark": csrf_tokens[0] if csrf_tokens else ""})
        self._open(self._url + action, form.encode()).close()

    def get_json(self, path: str) -> dict[str, Any]:
        """Fetch `path` from the JSON API and return the parsed response."""
        headers = {"Authorization": f"Bearer {self._token}"}
        with self._open(urllib.request.Request(self._url + path, headers=headers)) as response:  # noqa: S310  # our own books
            document: dict[str, Any] = json.load(response)
        return document


def extract_texts(html: str, tag: str) -> list[str]:
    """Return the visible text of every `tag` element in `html`."""
    fragments = re.findall(rf"<{tag}\b[^>]*>(.*?)</{tag}>", html, re.DOTALL)
    return [" ".join(unescape(re.sub(r"<[^>]+>", " ", fragment)).split()) for fragment in fragments]
