"""Requests every page and route of the books service, and measures its CPU time."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from http import HTTPStatus
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import HTTPCookieProcessor, HTTPSHandler, ProxyHandler, build_opener

from benches.bank_age.banks import Bank
from benches.runner import Result
from localnet.errors import ScriptError
from localnet.hub_messages import Order
from localnet.network import BOOKS, COMMAND_TIMEOUT_S
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.transport.https_client import pinned_tls_context
from tallystick.services.books.app.pages import PAGES
from tallystick.services.books.app.routes import ROUTES

USERS = "olga-berg", "tara-novak", "payees"
"""A page is measured for the first of these who may see it."""
_DOWNLOAD = re.compile(
    r"(/(payments|accounts|payees|rules|statement)/file|/v1/.*/statement|export.*|proven)$"
)
"""The paths that return all of a period's rows, and so take time for each."""


class Browser:
    """A signed-in member of the bank's staff."""

    def __init__(self, bank: Bank, user: str) -> None:
        self._url, certificate = bank.party.get_endpoint(BOOKS)
        https = HTTPSHandler(context=pinned_tls_context(certificate))
        self._opener = build_opener(ProxyHandler({}), https, HTTPCookieProcessor())
        token = bank.party.token(user)
        self._opener.addheaders = [("Origin", self._url), ("Authorization", f"Bearer {token}")]
        form = {"mark": self.find("/sign-in", 'name="mark" value="([^"]+)"'), "token": token}
        self.open("/sign-in", urlencode(form | {"next": "/rules"}).encode())

    def open(self, path: str, form: bytes | None = None) -> tuple[int, bytes]:
        try:
            with self._opener.open(self._url + path, form, COMMAND_TIMEOUT_S) as response:
                is_signed_out = "/sign-in" in response.url and not path.startswith("/sign-in")
                return (
                    HTTPStatus.UNAUTHORIZED if is_signed_out else response.status,
                    response.read(),
                )
        except HTTPError as error:
            if error.code == HTTPStatus.INTERNAL_SERVER_ERROR:
                raise ScriptError(f"{path} failed; see the log of the books service") from None
            return error.code, b""

    def find(self, path: str, pattern: str) -> str:
        status, body = self.open(path)
        if (match := re.search(pattern, body.decode())) is None:
            raise ScriptError(f"{path} (HTTP {status}) does not contain {pattern}")
        return match[1]


def measure_pages(
    bank: Bank, order: Order, read_cpu_s: Callable[[], float], are_downloads: bool
) -> Result:
    """Return each path's CPU milliseconds at its first request, or else the status that refused it.

    `order` is an outgoing payment of the busiest customer.
    """
    browsers = [Browser(bank, user) for user in USERS]
    results: Result = {}
    for label, path in _list_paths(bank, browsers[0], order).items():
        if bool(_DOWNLOAD.search(label)) != are_downloads:
            continue
        for browser in browsers:
            before_s = read_cpu_s()
            status, _ = browser.open(path)
            if status == HTTPStatus.OK:
                results[label] = {"cpu_ms": round(1_000 * (read_cpu_s() - before_s))}
                break
            results[label] = {"status": status}
            if status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                break
    return results


def _list_paths(bank: Bank, officer: Browser, order: Order) -> dict[str, str]:
    """Return each GET endpoint whose parameters are known, and several searches, by label."""
    customer, payment_id = order.debtor, derive_payment_id("pacs.008", order.uetr).hex()
    values = {
        "account": bank.account,
        "id": payment_id,
        "place": officer.find(f"/v1/payments/{bank.account}/{payment_id}", r'"(\d+-\d+)"'),
        "customer": officer.find(f"/customers?q={customer.iban}", r"/customers/(\w{32,})"),
        "number": "1",
        "table": "cases",
    }
    paths = {}
    for endpoint in (*PAGES, *ROUTES):
        is_known = values.keys() >= set(re.findall(r"\{(\w+)", endpoint.path))
        if endpoint.method == "GET" and is_known and not endpoint.path.endswith("/stream"):
            query = f"?period={datetime.now(UTC):%F}" if "statement" in endpoint.path else ""
            paths[endpoint.path] = endpoint.path.format_map(values) + query
    texts = {"NAME": customer.name, "WORD": customer.name.split()[0], "IBAN": customer.iban}
    texts["UNKNOWN"] = "Nobody"
    searches = {
        "/customers?q": texts,
        "/payees?text": texts,
        "/search?q": texts | {"UETR": order.uetr, "ID": f"E{order.reference}", "AMOUNT": "77.77"},
    }
    for start, queries in searches.items():
        paths |= {f"{start}={label}": f"{start}={quote(text)}" for label, text in queries.items()}
    return paths
