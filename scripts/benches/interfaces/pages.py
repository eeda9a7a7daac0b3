"""The web pages of the books service, without their images, styles and scripts."""

import re
from typing import Final

from benches.interfaces import cases
from benches.interfaces.site import HISTORY_ASSET, Site, fetch
from benches.interfaces.statements import count_csv_entries

PAGES: Final = cases.Interface("page")
STAFF_PAGES: Final = {
    "tara-novak": ("/treasury", "/payments", "/accounts", "/queue", "/approvals", "/pay"),
    "olga-berg": ("/compliance", "/hits", "/cases", "/customers", "/rules"),
}


@PAGES.add(cases.HISTORY)
def read_history(site: Site, size: int) -> int:
    site.fill_history(size)
    browser = site.sign_in("alice")
    path = f"/accounts/{site.payer}/history?asset={HISTORY_ASSET}"
    positions: list[bytes] = []
    with site.stopwatch:
        cursor = ""
        while len(positions) < size and (found := _list_positions(fetch(browser, path + cursor))):
            positions += found
            cursor = f"&before={found[-1].decode()}"
    return len(set(positions[:size]))


def _list_positions(page: bytes) -> list[bytes]:
    return list(dict.fromkeys(re.findall(rb'href="/payments/(\d+-\d+)', page)))


@PAGES.add(cases.STATEMENT)
def download_statement(site: Site, size: int) -> int:
    site.fill_history(size)
    browser = site.sign_in("alice")
    path = f"/accounts/{site.payer}/statement/file?period={site.year}&asset={HISTORY_ASSET}"
    with site.stopwatch:
        return count_csv_entries(fetch(browser, f"{path}&format=csv"))


@PAGES.add(cases.CUSTOMER_SEARCH)
def find_customers(site: Site, size: int) -> int:
    ibans, browser = site.import_customers(size), site.sign_in("olga-berg")
    with site.stopwatch:
        pages = [fetch(browser, f"/customers?q={iban}") for iban in ibans]
    return sum(bool(re.search(rb"/customers/\w{32}", page)) for page in pages)


@PAGES.add(cases.STAFF_PAGES)
def open_staff_pages(site: Site, size: int) -> int:
    browsers = {login: site.sign_in(login) for login in STAFF_PAGES}
    visits = [(browsers[login], path) for login, paths in STAFF_PAGES.items() for path in paths]
    with site.stopwatch:
        return sum(all(b"<h1" in fetch(*visit) for visit in visits) for _ in range(size))
