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

from localnet.errors import ScriptError
from servers.keycloak_realms import SignOn

TOTP_STEP_S: Final = 30
REQUEST_TIMEOUT_S: Final = 60.0


def generate_totp_code(totp_secret: str, time_s: float) -> str:
    """Return the six-digit TOTP code for the Unix time `time_s`."""
    secret = b32decode(totp_secret + "=" * (-len(totp_secret) % 8))
    digest = hmac.digest(secret, struct.pack(">Q", int(time_s) // TOTP_STEP_S), "sha1")
    offset = digest[-1] & 15
    number: int = struct.unpack(">I", digest[offset : offset + 4])[0] & 0x7FFFFFFF
    return f"{number % 1_000_000:06}"


def sign_in(base_url: str, credentials: SignOn, trusted_certificates: Sequence[Path] = ()) -> str:
    """Sign a user in to the web pages at the URL `base_url`, and return the user name that the
    first page shows.

    `trusted_certificates` lists the certificates to trust for that server. On failure, raises
    `ScriptError` with the text of the last page.
    """
    browser = _Browser((credentials.authority, *trusted_certificates))
    address = f"{base_url.rstrip('/')}/sign-in/with/{quote(credentials.bank, safe='')}"
    page = browser.open(address)
    page = browser.submit_form(page, username=credentials.person, password=credentials.password)
    # A code can be used only once, so a second sign-in within 30 seconds needs the next code.
    for offset_s in (0, TOTP_STEP_S, -TOTP_STEP_S):
        if "otp" in page.fields:
            page = browser.submit_form(
                page, otp=generate_totp_code(credentials.totp, time.time() + offset_s)
            )
    for _ in range(3):
        if (
            redirect := re.search(r'http-equiv="refresh" content="0;url=([^"]+)"', page.html)
        ) is None:
            break
        page = browser.open(urljoin(page.address, unescape(redirect[1])))
    name_match = re.search(r'<form class="who".*?<b title="([^"]*)"', page.html, re.DOTALL)
    if name_match is None:
        page_text = " ".join(unescape(re.sub(r"<[^>]+>", " ", page.html)).split())
        raise ScriptError(
            f"could not sign in {credentials.person} of {credentials.bank}: {page_text[-500:]}"
        )
    return unescape(name_match[1])


class _Page:
    def __init__(self, address: str, html: str) -> None:
        self.address, self.html = address, html
        self.fields = set(re.findall(r'<input[^>]*\bname="(\w+)"', html))


class _Browser:
    def __init__(self, trusted_certificates: Sequence[Path]) -> None:
        context = ssl.create_default_context()
        for path in trusted_certificates:
            context.load_verify_locations(path)
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler({}),
            urllib.request.HTTPSHandler(context=context),
            urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar()),
        )

    def open(self, address: str, form: dict[str, str] | None = None) -> _Page:
        body = None if form is None else urlencode(form).encode()
        try:
            with self._opener.open(address, body, REQUEST_TIMEOUT_S) as response:
                return _Page(response.url, response.read().decode())
        except urllib.error.HTTPError as error:  # the error page explains the failure
            return _Page(error.url or address, error.read().decode(errors="replace"))
        except OSError as error:
            raise ScriptError(f"{address}: {error}") from None

    def submit_form(self, page: _Page, **fields: str) -> _Page:
        """Submit the page's form with `fields`. Return the page unchanged if it has no such
        form.
        """
        action = re.search(r'<form[^>]*\baction="([^"]+)"', page.html)
        if action is None or not set(fields) <= page.fields:
            return page
        return self.open(urljoin(page.address, unescape(action[1])), fields)
