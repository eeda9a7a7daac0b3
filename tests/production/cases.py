"""Causes sanctions hits at a production bank, and finds its cases."""

import tomllib
from types import SimpleNamespace

from localnet.payment_hub import Status
from localnet.production_bank import ProductionBank
from localnet.waiting import wait_until
from tallystick import BlockingWallet, LocalSigner


def read_blocked_minor(bank: ProductionBank) -> int:
    path = f"/v1/restrictions?account={bank.settlement_account}&limit=200"
    restrictions = bank.staff["olga"].fetch(path)["restrictions"]
    return sum(int(restriction["amount_minor"]) for restriction in restrictions)


def wait_until_blocked(bank: ProductionBank, amount_minor: int) -> None:
    message = f"{bank.name} has not blocked {amount_minor}"
    wait_until(lambda: read_blocked_minor(bank) == amount_minor, message)


def find_open_hit(bank: ProductionBank, name: str) -> SimpleNamespace:
    def find_hits() -> list[SimpleNamespace]:
        fetch = bank.staff["olga"].fetch
        return [
            SimpleNamespace(case=case["number"], **hit)
            for case in fetch("/v1/cases?source=sanctions")["cases"]
            for hit in fetch(f"/v1/cases/{case['number']}")["hits"]
            if (hit["screened_name"], hit["state"]) == (name, "open")
        ]

    (hit,) = wait_until(find_hits, f"{bank.name} has no hit on {name}")
    return hit


def hold_back(payer: ProductionBank, payee: ProductionBank, amount: str):
    """Send a payment whose debtor only the payee's bank lists. Return it with its hit."""
    blocked_minor, debtor = read_blocked_minor(payee), payer.hub.new_customer(payee.listed_name)
    order, status = payer.hub.pay(debtor, payee.hub.new_customer(), amount)
    assert status == Status("ACSC")
    wait_until_blocked(payee, blocked_minor + order.amount_minor)
    notification = payee.hub.wait_for_booking(order)
    assert notification.find("AddtlNtryInf").startswith("Unapplied funds")
    assert order.creditor.iban.encode() not in notification.content
    assert payee.hub.find_messages("received", order.uetr) == []
    return order, find_open_hit(payee, payee.listed_name)


def list_cases(bank: ProductionBank, name: str) -> list[dict]:
    cases = bank.staff["olga"].fetch("/v1/cases?limit=200")["cases"]
    return [case for case in cases if case.get("customer_name") == name]


def wait_for_case(bank: ProductionBank, name: str) -> dict:
    (case,) = wait_until(lambda: list_cases(bank, name), f"no case about {name}")
    return bank.staff["olga"].fetch(f"/v1/cases/{case['number']}")


def decide(bank: ProductionBank, officer: str, command: str, hit) -> str:
    return bank.staff[officer].run("hits", command, str(hit.case), hit.id, "--reason", "Checked")


def open_attester_wallet(bank):
    folder, config = bank.fraud_config.parent, tomllib.loads(bank.fraud_config.read_text())
    password, token = (
        (folder / config[key]).read_text().strip() for key in ("password_file", "token")
    )
    signer = LocalSigner.from_keystore(folder / config["keystore"], password)
    return BlockingWallet.connect(bank.folder, signer, config["account"], token)
