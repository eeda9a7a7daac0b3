"""Erasure removes a customer of the hub whose payments went through every control."""

import json
import sqlite3
from contextlib import closing

from localnet.production import ProductionNetwork
from localnet.production_approvals import find_approval
from localnet.production_bank import ProductionBank
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick.services.personal_data.vault import open_vault
from tallystick.services.runtime.books_config import load_config
from tests.production.pages import sign_in

NAME = "Wilhelmina Strootman"


def list_tables_with(bank: ProductionBank, values) -> set[str]:
    """Return the tables of the bank's SQLite store that contain one of these byte strings."""
    path = bank.books_config.with_name("books.sqlite")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=TIMEOUT_S)) as store:
        tables = store.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        return {
            table
            for (table,) in tables
            for row in store.execute(f'SELECT * FROM "{table}"')
            if any(value in cell for cell in row if isinstance(cell, bytes) for value in values)
        }


def test_customer_is_erased_from_cases_approvals_and_screening(
    production: ProductionNetwork, tmp_path
) -> None:
    bank, other = production.banks
    hub, olga, ben = bank.hub, bank.staff["olga"], bank.staff["ben"]
    customer = hub.new_customer(NAME)
    orders = [hub.send(customer, other.hub.new_customer(), "8100.00") for _ in range(3)]
    orders.append(hub.send(customer, other.hub.new_customer(), "10000.01"))
    incoming = other.hub.send(other.hub.new_customer(bank.listed_name), customer, "41.00")
    approval = find_approval(ben, orders[-1])
    ben.run("approval", "approve", approval["id"], signs=True, exit_code=(0, 3))

    def find_hits():
        hits = olga.query("hits", "list")["hits"]
        return [hit for hit in hits if hit["screened_name"] == bank.listed_name]

    (hit,) = wait_until(find_hits, "the incoming payment is not held back")
    for officer in (olga, bank.staff["omar"]):
        officer.run("hits", "clear", str(hit["case"]), hit["id"], "--reason", "A namesake.")
    hub.wait_for_incoming(incoming)
    for order in (*orders, incoming):
        hub.wait_for_booking(order)
    assert [hub.wait_for_status(order).code for order in orders] == ["ACSC"] * 4

    def find_cases():
        cases = olga.fetch("/v1/cases?limit=200")["cases"]
        return [case for case in cases if case.get("customer_name") == NAME]

    (case,) = wait_until(find_cases, "the customer has no case")
    for number in case["number"], hit["case"]:  # the sanctions case names the customer too
        version = olga.fetch(f"/v1/cases/{number}")["version"]
        form = {"action": "decide", "outcome": "not_suspicious", "version": str(version)}
        page = sign_in(bank, olga.token).send(f"/cases/{number}", text="Rent.", **form)
        assert page.status == 303, page.text

    with closing(open_vault(load_config(bank.books_config), bank.books_config)) as vault:
        ids, _ = vault.get_ids_and_identifiers(*vault.search_persons(customer.iban))
    assert {"approvals", "compliance_alerts", "customer_payments"} <= list_tables_with(bank, ids)
    config = bank.books_config.with_name("no-retention.toml")
    config.write_text("keep_years = 0\n" + bank.books_config.read_text())
    subject = customer.iban, "--config", str(config)
    bank.run("personal-data", "export", *subject, "--output", str(tmp_path / "export.json"))
    records = json.loads((tmp_path / "export.json").read_text())["records"]
    assert (len(records["customer payments"]), bool(records["approvals"])) == (5, True)
    assert "structuring" not in json.dumps(records)
    bank.run("personal-data", "erase", *subject, "--yes", "--certificate", str(tmp_path / "done"))
    config.unlink()

    assert list_tables_with(bank, ids) == {"people_erased"}
    for folder in ("out", "received", "booked"):
        hub.find_messages(folder)  # the hub collects its files
    texts = NAME.lower().encode(), customer.iban.lower().encode()
    paths = (
        path
        for folder in ("books", "fraud", "iso", "run")
        for path in (bank.folder / folder).rglob("*")
    )
    contents = ((path, path.read_bytes().lower()) for path in paths if path.is_file())
    assert [path for path, content in contents if any(text in content for text in texts)] == []
