"""The HTTP routes of the books service and the ISO 20022 gateway."""

import json
import re
import uuid
from datetime import UTC, datetime
from random import Random
from typing import Final

from benches.interfaces import cases
from benches.interfaces.site import HISTORY_ASSET, PAID_ASSET, Site, fetch
from benches.interfaces.statements import count_csv_entries, count_workbook_entries
from localnet.hub_messages import Order, generate_customer, render_initiation, render_transfer
from localnet.waiting import wait_until
from tallystick.hub import HubClient

ROUTES: Final = cases.Interface("route")
PAGE_SIZE: Final = 200
_POSITION: Final = re.compile(rb'"place": ?"(\d+-\d+)"')


@ROUTES.add(cases.BALANCE)
def read_balance(site: Site, size: int) -> int:
    browser, path = site.sign_in("alice"), f"/v1/accounts/{site.payer}/balances"
    with site.stopwatch:
        return sum(PAID_ASSET.encode() in fetch(browser, path) for _ in range(size))


@ROUTES.add(cases.HISTORY)
def read_history(site: Site, size: int) -> int:
    site.fill_history(size)
    browser, cursor = site.sign_in("alice"), ""
    path = f"/v1/accounts/{site.payer}/history?asset={HISTORY_ASSET}&limit={min(size, PAGE_SIZE)}"
    positions: list[bytes] = []
    with site.stopwatch:
        while len(positions) < size and (found := _POSITION.findall(fetch(browser, path + cursor))):
            positions += found
            cursor = f"&before={found[-1].decode()}"
    return len(set(positions))


@ROUTES.add(cases.STATEMENT)
def read_csv(site: Site, size: int) -> int:
    return count_csv_entries(_read_account(site, size, f"statement?period={site.year}&format=csv"))


@ROUTES.add(cases.WORKBOOK)
def read_workbook(site: Site, size: int) -> int:
    content = _read_account(site, size, f"statement?period={site.year}&format=xlsx")
    return count_workbook_entries(content)


def _read_account(site: Site, size: int, query: str) -> bytes:
    site.fill_history(size)
    browser = site.sign_in("alice")
    with site.stopwatch:
        return fetch(browser, f"/v1/accounts/{site.payer}/{query}&asset={HISTORY_ASSET}")


@ROUTES.add(cases.CUSTOMER_SEARCH)
def find_customers(site: Site, size: int) -> int:
    ibans, browser = site.import_customers(size), site.sign_in("payees")
    with site.stopwatch:
        body = fetch(browser, "/v1/payees/find", {"texts": ibans})
    return sum(site.settlement_account in str(found) for found in json.loads(body)["found"])


@ROUTES.add(cases.ISO_MESSAGES)
def send_messages(site: Site, size: int) -> int:
    day, hub = datetime.now(UTC).date(), site.bank.connect_hub()
    messages = [render_transfer(order, day) for order in _build_orders(site, size)]
    with site.stopwatch:
        return sum(hub.wait_for_status(message).status == "ACSC" for message in messages)


@ROUTES.add(cases.ISO_FILE)
def send_file(site: Site, size: int) -> int:
    orders, hub = _build_orders(site, size), site.bank.connect_hub()
    file = render_initiation(orders, datetime.now(UTC).date())
    unsettled = {order.uetr for order in orders}
    with site.stopwatch:
        hub.send(file)
        wait_until(lambda: not _collect_statuses(hub, unsettled), "some payments did not settle")
    return size - len(unsettled)


def _collect_statuses(hub: HubClient, unsettled: set[str]) -> set[str]:
    """Read the outbox, and remove the UETRs that it reports as settled."""
    messages = hub.fetch(wait_s=1, limit=500)
    hub.acknowledge(messages)
    statuses = (status for message in messages for status in message.split())
    unsettled -= {status.uetr for status in statuses if status.status == "ACSC"}
    return unsettled


def _build_orders(site: Site, size: int) -> list[Order]:
    rng = Random()
    debtor = generate_customer("Hanna Vogel", site.bank.bic, rng)
    creditors = (
        generate_customer("Luc Marchand", site.sandbox.other.bic, rng) for _ in range(size)
    )
    return [Order(str(uuid.uuid4()), debtor, creditor, 1, "Invoice") for creditor in creditors]
