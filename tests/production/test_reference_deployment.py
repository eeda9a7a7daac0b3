"""Two banks that were set up with `bank setup` do their daily work, and make later changes, while
their root keys are offline.
"""

import json
from itertools import permutations

import pytest

from localnet.network import run_tallystick
from localnet.payment_hub import Status
from localnet.production import ProductionNetwork
from localnet.production_bank import LISTED_PERSON, ProductionBank, StaffMember
from localnet.waiting import TIMEOUT_S, wait_until
from tallystick import BlockingWallet, LocalSigner
from tallystick.common.address import HostPort
from tallystick.network.transport.https_client import HttpsClient, pinned_tls_context
from tallystick.services.fraud.config import load_config as load_fraud_config
from tallystick.services.iso.config import load_config as load_gateway_config
from tallystick.services.runtime.books_config import load_config as load_books_config


def fetch_root_balance(bank: ProductionBank) -> int:
    return bank.fetch_balance_minor(account=bank.party.root_accounts[bank.name])


def test_second_bank_uses_postgresql_and_an_hsm(production: ProductionNetwork) -> None:
    if production.fallbacks:
        pytest.skip("; ".join(production.fallbacks))
    bank = production.bank_b
    assert load_books_config(bank.books_config).database.startswith("postgresql://")
    assert load_gateway_config(bank.iso_config).keystore.is_pkcs11
    assert load_fraud_config(bank.fraud_config).keystore.is_pkcs11
    assert not (bank.books_config.parent / "books.sqlite").exists()


def test_root_keys_cannot_sign_at_the_bank_or_without_their_password(
    production: ProductionNetwork,
) -> None:
    for bank in production.banks:
        command = "account", "open", "--key", LocalSigner.generate().key.hex(), "--as", bank.name
        keys = production.consortium.root_keys[bank.name]
        attempts = [(source, keys.password, keys.variables) for source in keys.sources]
        offline_keys = bank.safe.offline_keys
        attempts += [(source, "", offline_keys.variables) for source in offline_keys.sources]
        for source, password, variables in attempts:
            options = {"variables": variables, "password": password, "exit_codes": range(256)}
            result = run_tallystick(bank.folder, *command, "--keystore", source, **options)
            expected = ("not present", "No such file") if password else ("was given",)
            assert result.returncode != 0
            assert any(text in result.stderr for text in expected), result.stderr
        files = (path for path in bank.folder.rglob("*") if path.is_file())
        small_files = [path for path in files if path.suffix in ("", ".toml", ".json", ".password")]
        assert not [path for path in small_files if keys.password.encode() in path.read_bytes()]


def test_funding_reaches_the_settlement_account(production: ProductionNetwork) -> None:
    for bank in production.banks:
        balance = bank.fetch_balance_minor()
        production.fund(bank, "1234.56")
        wait_until(lambda: bank.fetch_balance_minor() == balance + 1234_56, "no funds")  # noqa: B023
        assert fetch_root_balance(bank) == 0


def test_screened_payment_reaches_the_other_settlement_account(
    production: ProductionNetwork,
) -> None:
    for payer, payee in permutations(production.banks):
        balances = payer.fetch_balance_minor(), payee.fetch_balance_minor()
        debtor = payer.hub.new_customer()
        order, status = payer.hub.pay(debtor, payee.hub.new_customer(), "412.37")
        assert status == Status("ACSC")
        assert payee.hub.wait_for_incoming(order).find("Dbtr/Nm") == debtor.name
        for bank in (payer, payee):
            notification = bank.hub.wait_for_booking(order)
            assert notification.find("Acct/Prxy/Id") == bank.settlement_account
        assert (payer.fetch_balance_minor(), payee.fetch_balance_minor()) == (
            balances[0] - 412_37,
            balances[1] + 412_37,
        )
        assert fetch_root_balance(payee) == 0


def test_payment_to_listed_party_is_blocked(production: ProductionNetwork) -> None:
    for payer, payee in permutations(production.banks):
        balance, creditor = payee.fetch_balance_minor(), payee.hub.new_customer(LISTED_PERSON)
        order = payer.hub.send(payer.hub.new_customer(), creditor, "9.00")
        confirm_hit(payer.staff["olga"], LISTED_PERSON)
        assert payer.hub.wait_for_status(order, "BLCK") == Status("BLCK")
        assert payee.fetch_balance_minor() == balance
        assert payee.hub.find_messages("received", order.uetr) == []


def confirm_hit(officer: StaffMember, name: str) -> None:
    def find_hits() -> list[dict[str, str]]:
        hits = officer.query("hits", "list")["hits"]
        return [hit for hit in hits if hit["screened_name"] == name]

    (hit,) = wait_until(find_hits, f"{officer.name} sees no hit on {name}")
    officer.run("hits", "confirm", str(hit["case"]), hit["id"], "--reason", "Same person")


def test_customer_is_onboarded_and_paid_with_delegated_keys(production: ProductionNetwork) -> None:
    payer, payee = production.banks
    creditor = payee.hub.new_customer("Corner Shop")
    account, _ = payee.open_customer_account(creditor.name, creditor.iban)
    payer.run("payees", "add", creditor.name, account, "--iban", creditor.iban, "--as", "payees")
    order, status = payer.hub.pay(payer.hub.new_customer(), creditor, "12.50")
    assert status == Status("ACSC")
    payee.hub.wait_for_message("credited", order.uetr, "pacs.008")
    assert payee.fetch_balance_minor(account=account) == 12_50


def test_later_change_is_signed_offline_in_an_approval_file(production: ProductionNetwork) -> None:
    """The amount above which two reviewers must agree is a setting of the root account."""
    line = 'code = "USD"\n'
    for bank in production.banks:
        settings = (bank.folder / "bank.toml").read_text()
        appointment = fetch_appointment(bank)
        bank.edit_settings(
            lambda text: text.replace(line, f'{line}two_reviewers_above = "9,000"\n')
        )
        assert (bank.folder / "bank.toml").read_text() != settings
        assert bank.query("bank", "setup", "--yes", exit_code=3)["status"] == "awaiting_signatures"
        assert fetch_appointment(bank) == appointment
        assert bank.apply_settings() >= 1
        assert fetch_appointment(bank) != appointment
        assert not bank.layout.approval_file.exists()


def fetch_appointment(bank: ProductionBank) -> bytes:
    with BlockingWallet.connect(bank.folder, token=bank.party.token(bank.name)) as wallet:
        return wallet.state_record(f"appointed/{bank.party.bank_ids[bank.name]}").value


def test_client_report_names_the_validators_that_it_does_not_cover(production) -> None:
    bank = production.bank_b
    with BlockingWallet.connect(bank.folder, token=bank.party.token(bank.name)) as wallet:
        gaps = wallet.list_outdated_clients(wallet.level().level).gaps
    listed = json.loads((bank.folder / "network.json").read_text())["endpoints"]
    assert sum("not in your network.json" in gap for gap in gaps) == 4 - len(listed)


def test_bank_check_finds_no_error(production: ProductionNetwork) -> None:
    for bank in production.banks:
        bank.back_up()
        report = json.loads(bank.check("--json"))
        assert [entry for entry in report["findings"] if entry["severity"] == "error"] == []
        assert report["can"] == dict.fromkeys(
            ("send", "receive", "screen", "approve", "restore"), True
        )


def test_gateway_refuses_the_tokens_that_validators_receive(production: ProductionNetwork) -> None:
    bank = production.bank_a
    context = pinned_tls_context(bank.party.get_endpoint("books")[1])
    port = HostPort.parse(load_gateway_config(bank.iso_config).listen).port

    def post(token_name: str) -> int:
        client = HttpsClient("127.0.0.1", port, context, TIMEOUT_S, bank.party.token(token_name))
        return client.request("POST", "/v1/iso20022", b"<x/>", {"Content-Type": "application/xml"})[
            0
        ]

    assert [post(name) for name in (bank.name, "gateway", "payees", "hub")] == [403, 403, 403, 422]
