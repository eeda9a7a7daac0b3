"""A bank joins the running network. This runs last, because the network keeps the new member."""

import re
import shlex
from pathlib import Path

from localnet.production import CENTRAL_BANK, OPERATORS, ProductionNetwork
from localnet.production_bank import ProductionBank
from localnet.production_reserve import fund_through_rtgs
from localnet.root_key_safe import RootKeySafe
from tests.production.pages import sign_in

GUIDE = (Path(__file__).parents[2] / "docs/operations/directory.md").read_text("utf-8")


class NewBank(ProductionBank):
    listed_name = "Ostravik Freight"


def admit_bank(production: ProductionNetwork) -> NewBank:
    """Admit the bank to the ledger. Only its hosts and the governor take part."""
    consortium = production.consortium
    if production.is_confidential:
        consortium.admit_to_feed("bank-d")
    else:
        consortium.admit_through_host("bank-d", production.central_bank)
    folder = consortium.folder / "bank-d-safe"
    return NewBank(consortium.parties["bank-d"], RootKeySafe(folder / "a", folder / "b", None))


def publish_as_in_guide(production: ProductionNetwork) -> None:
    governor = production.central_bank
    draft, publish = map(shlex.split, re.findall(r"(?m)^tallystick (.*)", GUIDE))
    assert "BANKESMM is bank-d" in governor.run(*draft)
    governor.run(*publish, "--approvals=directory-approval.json")
    shown = governor.run("directory", "show", "directory.toml")
    (fingerprint,) = re.findall(r"Fingerprint: (\w+)", shown)
    signing = governor.run("approval", "sign", "directory-approval.json", "--as", CENTRAL_BANK)
    assert fingerprint in signing
    governor.run(*publish, "--approvals=directory-approval.json")


def test_new_bank_is_funded_and_pays_without_a_command_at_other_banks(production, monkeypatch):
    actors = set()
    monkeypatch.setattr(production.consortium, "on_command", lambda name, *_: actors.add(name))
    bank = admit_bank(production)
    bank.write_settings({"banks": []}, {})
    bank.edit_settings(lambda text: text.replace('"EUR"\n', '"EUR"\nlow_balance = "2,000"\n', 1))
    bank.run_setup()
    bank.start()
    publish_as_in_guide(production)
    bank.wait_until_ready()
    production.wait_for_directory([*production.banks, bank])
    fund_through_rtgs(production, {bank.name: "1000.00"})

    for payer, payee in (bank, production.bank_a), (production.bank_b, bank):
        order, status = payer.hub.pay(payer.hub.new_customer(), payee.hub.new_customer(), "12.50")
        assert status.code == "ACSC"
        payee.hub.wait_for_incoming(order)
    hosts = OPERATORS if production.is_confidential else ()
    assert actors <= {CENTRAL_BANK, *hosts, bank.name}
    page = sign_in(bank, bank.staff["tara"].token).open("/funding?asset=EUR").text
    assert "Your EUR balance is low. 1,000.00 is available" in page
    assert "Funding from the RTGS" in page
