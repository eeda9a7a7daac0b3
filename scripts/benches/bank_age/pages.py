"""Requests the pages, routes, streams and forms of the books service, and measures their CPU time.

A form that needs a signature is measured up to the page that asks for it.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from datetime import date
from http import HTTPStatus
from secrets import token_hex
from statistics import median
from typing import NamedTuple
from urllib.parse import quote

from benches.bank_age.banks import Bank
from benches.bank_age.browser import Browser
from benches.bank_age.commands import NEW_CUSTOMER
from benches.bank_age.population import AGED, FORMER_PEER, build_person
from benches.runner import Result
from localnet.errors import ScriptError
from localnet.hub_messages import Order
from localnet.network import BOOKS
from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.books.app.pages import PAGES
from tallystick.services.books.app.routes import ROUTES

USERS = OFFICER, TREASURER, DIRECTORY = "olga-berg", "tara-novak", "payees"
"""A page is measured for the first of these who may see it."""
CASE_REQUESTS = 5
_DOWNLOAD = re.compile(
    r"(/(payments|accounts|rules|statement)/file|/v1/.*/statement|/export|exports/.*|proven"
    r"|verification)$"
)
"""The paths that read all rows of a period or a case, and so take time for each."""
_QUERIES = {
    "statement": "?period={day}",
    "stream$": "?from=1",
    "^/v1/(queue|liquidity|calendar)": "?asset=EUR",
}
"""The query that the paths with each pattern require."""


class _Form(NamedTuple):
    user: str
    path: str
    fields: Mapping[str, object]


class PageVisits:
    """Gives each request's CPU milliseconds, or else the status that refused it."""

    def __init__(
        self, bank: Bank, order: Order, day: date, read_cpu_s: Callable[[], float]
    ) -> None:
        """`order` is an outgoing payment of the busiest customer."""
        self._bank, self._order, self._read_cpu_s = bank, order, read_cpu_s
        endpoint = bank.party.get_endpoint(BOOKS)
        self._browsers = {user: Browser(*endpoint, bank.party.token(user)) for user in USERS}
        self._find = self._browsers[OFFICER].find
        self._values = {"account": bank.account, "table": "alerts", "day": str(day)}

    def measure_downloads(self) -> Result:
        self._values["number"] = self._list_case_numbers()[0]
        paths = self._list_paths() | {"/case-exports/decisions": "/case-exports/decisions"}
        return {label: self._get(path) for label, path in paths.items() if _DOWNLOAD.search(label)}

    def measure_pages(self) -> Result:
        """The bank must have a payment that awaits approval, and one that a hit holds."""
        find, payment_id = self._find, derive_payment_id("pacs.008", self._order.uetr).hex()
        self._values |= {
            "id": payment_id,
            "place": find(f"/v1/payments/{self._bank.account}/{payment_id}", r'"(\d+-\d+)"'),
            "customer": self._find_customer(self._order.debtor.iban),
            "approval": find("/v1/approvals", r'"id": ?"(\w+)"'),
            "digest": find("/v1/waiting", r'"digest": ?"(\w+)"'),
            "hit": find("/hits", r'name="hit-(\w+)"'),
            "number": find("/hits", r"/cases/(\d+)"),
        }
        paths = self._list_paths() | self._list_searches()
        results = {
            label: self._get_twice(path)
            for label, path in paths.items()
            if not _DOWNLOAD.search(label)
        }
        return results | {f"POST {form.path}": self._post(form) for form in self._iter_forms()}

    def measure_case_cpu_ms(self) -> float:
        """Return the median CPU time of the busiest customer's most expensive case page."""
        numbers = self._list_case_numbers()
        return max(self._measure_median_cpu_ms(f"/cases/{number}") for number in numbers)

    def _list_case_numbers(self) -> list[str]:
        """Return the numbers of the busiest customer's cases."""
        iban, browser = self._order.debtor.iban, self._browsers[OFFICER]
        browser.open("/cases", {"account": iban, "text": "A tip."})  # it may have none yet
        _, body = browser.open(f"/cases?account={iban}")
        if not (numbers := set(re.findall(r'href="/cases/(\d+)"', body.decode()))):
            raise ScriptError("the busiest customer has no case")
        return sorted(numbers, key=int)

    def _measure_median_cpu_ms(self, path: str) -> float:
        requests = [self._measure_request(OFFICER, path)[1] for _ in range(CASE_REQUESTS)]
        if errors := [figures["error"] for figures in requests if "error" in figures]:
            raise ScriptError(f"{path}: {errors[0]}")
        return float(median(figures["cpu_ms"] for figures in requests))

    def _find_customer(self, iban: str) -> str:
        return self._find(f"/customers?q={iban}", r"/customers/(\w{32,})")

    def _get_twice(self, path: str) -> Result:
        """The first request compiles templates and queries, and the second may use a cache."""
        first, second = self._get(path), self._get(path)
        return {"first_cpu_ms": first["cpu_ms"]} | second if "cpu_ms" in first else first

    def _get(self, path: str) -> Result:
        for user in USERS:
            status, figures = self._measure_request(user, path)
            if status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                break
        is_refused = HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR
        return {"status": int(status)} if is_refused else figures

    def _post(self, form: _Form) -> Result:
        return self._measure_request(form.user, form.path.format_map(self._values), form.fields)[1]

    def _measure_request(
        self, user: str, path: str, fields: Mapping[str, object] | None = None
    ) -> tuple[int, Result]:
        before_s = self._read_cpu_s()
        status, body = self._browsers[user].open(path, fields)
        if status >= HTTPStatus.BAD_REQUEST:
            text = re.sub(r"(<[^>]*>|\s)+", " ", body.decode().split('role="alert"')[-1])
            return status, {"error": f"HTTP {status}: {text[:300]}"}
        return status, {"cpu_ms": round(1_000 * (self._read_cpu_s() - before_s))}

    def _list_paths(self) -> dict[str, str]:
        """Return each GET endpoint whose parameters are known, by label."""
        paths = {}
        for endpoint in (*PAGES, *ROUTES):
            path = endpoint.path
            if endpoint.method == "GET" and self._values.keys() >= set(
                re.findall(r"\{(\w+)", path)
            ):
                query = "".join(text for part, text in _QUERIES.items() if re.search(part, path))
                paths[path] = (path + query).format_map(self._values)
        return paths

    def _list_searches(self) -> dict[str, str]:
        order, customer = self._order, self._order.debtor
        texts = {"NAME": customer.name, "WORD": customer.name.split()[0], "IBAN": customer.iban}
        texts["UNKNOWN"] = "Nobody"
        references = {"UETR": order.uetr, "ID": f"E{order.reference}", "AMOUNT": "77.77"}
        searches = {
            "/customers?q": texts,
            "/search?q": texts | references,
            "/hits?sort": {"name": "name"},
            "/cases?state": {"closed": "closed"},
        }
        return {
            f"{start}={label}": f"{start}={quote(text)}"
            for start, queries in searches.items()
            for label, text in queries.items()
        }

    def _iter_forms(self) -> Iterator[_Form]:
        """Yield each form after the previous one was sent. None stops a later payment."""
        account, customer = self._bank.account, self._order.debtor
        note = {"action": "note", "text": "Checked with the branch."}
        yield _Form(OFFICER, "/payees/find", {"text": customer.name})
        yield _Form(OFFICER, "/v1/payees/find", {"texts": [customer.iban]})
        yield _Form(OFFICER, "/cases", {"account": customer.iban, "text": "A tip."})
        yield _Form(OFFICER, "/cases/{number}", note)
        yield _Form(OFFICER, "/v1/cases/{number}/history", note)
        yield _Form(OFFICER, "/v1/payments/{account}/{id}/notes", {"text": note["text"]})
        clearance = {"action": "clear_hit", "hits": self._values["hit"], "text": "A namesake."}
        yield _Form(OFFICER, "/hits", clearance)
        payee = self._bank.party.root_accounts[FORMER_PEER]
        payment = {"payer": account, "payee": payee, "amount": "1", "asset": "EUR"}
        yield _Form(TREASURER, "/pay", payment | {"occasion": token_hex(32)})
        yield _Form(TREASURER, "/approvals/{approval}", {"reason": "A duplicate."})
        person = build_person(AGED, NEW_CUSTOMER - 1)
        entry = {"name": person.name, "iban": person.iban, "account": account}
        yield _Form(DIRECTORY, "/payees", entry | {"customer_number": "N1"})
        self._values["customer"] = self._find_customer(person.iban)
        yield _Form(OFFICER, "/customers/{customer}", {"text": "A court order."})
        yield _Form(
            DIRECTORY, "/payees/remove", {"id": self._find("/v1/payees", r'"id": ?"(\w+)"')}
        )
