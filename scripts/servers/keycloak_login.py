"""Signs a user in to the books service's web pages through Keycloak, without a browser.

It follows redirects, submits forms, keeps cookies and computes the second factor (TOTP, RFC 6238).

Example:
    name = sign_in(
        "https://127.0.0.1:7690", sign_on(network)["bank-a"], [network / "books/keys/tls.crt"]
    )
"""

import hmac
import http.cookiejar
import re
import ssl
import struct
import time
import urllib.error
import urllib.request
from base64 import b32decode
from collections.abc import Sequence
from html import unescape
from pathlib import Path
from typing import Final
from urllib.parse import quote, urlencode, urljoin

from localnet.network import ScriptError
from servers.keycloak_realms import SignOn

STEP_S: Final = 30
CALL_S: Final = 60.0


def code(totp: str, at_s: float) -> str:
    """Return the six-digit TOTP code for the Unix time `at_s`."""
    secret = b32decode(totp + "=" * (-len(totp) % 8))
    digest = hmac.digest(secret, struct.pack(">Q", int(at_s) // STEP_S), "sha1")
    offset = digest[-1] & 15
    number: int = struct.unpack(">I", digest[offset : offset + 4])[0] & 0x7FFFFFFF
    return f"{number % 1_000_000:06}"


def sign_in(pages: str, person: SignOn, trusted: Sequence[Path] = ()) -> str:
    """Sign a user in to the web pages at the URL `pages`, and return the user name that the first
    page shows.

    `trusted` lists the certificates to trust for that server. On failure, raises `ScriptError` with
    the text of the last page.
    """
    browser = _Browser((person.authority, *trusted))
    address = f"{pages.rstrip('/')}/sign-in/with/{quote(person.bank, safe='')}"
    page = browser.open(address)
    page = browser.send(page, username=person.person, password=person.password)
    # A code can be used only once, so a second sign-in within 30 seconds needs the next code.
    for ahead_s in (0, STEP_S, -STEP_S):
        if "otp" in page.fields:
            page = browser.send(page, otp=code(person.totp, time.time() + ahead_s))
    for _ in range(3):
        if (
            onward := re.search(r'http-equiv="refresh" content="0;url=([^"]+)"', page.html)
        ) is None:
            break
        page = browser.open(urljoin(page.address, unescape(onward[1])))
    name = re.search(r'<form class="who".*?<b title="([^"]*)"', page.html, re.DOTALL)
    if name is None:
        words = " ".join(unescape(re.sub(r"<[^>]+>", " ", page.html)).split())
        raise ScriptError(f"could not sign in {person.person} of {person.bank}: {words[-500:]}")
    return unescape(name[1])


class _Page:
    def __init__(self, address: str, html: str) -> None:
        self.address, self.html = address, html
        self.fields = set(re.findall(r'<input[^>]*\bname="(\w+)"', html))


class _Browser:
    def __init__(self, trusted: Sequence[Path]) -> None:
        context = ssl.create_default_context()
        for path in trusted:
            context.load_verify_locations(path)
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=context),
            urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()),
        )

    def open(self, address: str, form: dict[str, str] | None = None) -> _Page:
        body = None if form is None else urlencode(form).encode()
        try:
            with self._opener.open(address, body, CALL_S) as answer:
                return _Page(answer.url, answer.read().decode())
        except urllib.error.HTTPError as error:  # the error page explains the failure
            return _Page(error.url or address, error.read().decode(errors="replace"))
        except OSError as error:
            raise ScriptError(f"{address}: {error}") from None

    def send(self, page: _Page, **fields: str) -> _Page:
        """Submit the page's form with `fields`. Return the page unchanged if it has no such
        form.
        """
        action = re.search(r'<form[^>]*\baction="([^"]+)"', page.html)
        if action is None or not set(fields) <= page.fields:
            return page
        return self.open(urljoin(page.address, unescape(action[1])), fields)
