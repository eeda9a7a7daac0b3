"""No one person pays, changes a rule, frees money or weakens screening."""

import json
import re

import pytest
from sqlalchemy import update

from localnet.payment_hub import Status
from localnet.waiting import wait_until
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.database.tables.screening import HITS, STOPPED
from tallystick.services.fraud.config import load_config
from tallystick.services.fraud.configured_data import query_books
from tallystick.services.sql.changes import Topic, change_rows
from tallystick.wallet.core import approvals
from tallystick.wallet.errors import WalletError
from tests.production.cases import decide, find_open_hit, hold_back, read_blocked_minor
from tests.production.pages import connect_to_books


def screen(bank, *arguments, exit_code=0) -> str:
    """Run a command in the bank's folder, where it needs neither `--config` nor `--bank`."""
    return bank.run("fraud", "screening", *arguments, "--json", exit_code=exit_code)


def edit_rows(bank, statement) -> None:
    async def write(books):
        assert await books.database.write_durably(change_rows, Topic.RECORDS, statement)

    query_books(load_config(bank.fraud_config), write)


def test_only_a_listed_payer_pays_alone(production):
    bank, other = production.banks
    before_minor = other.fetch_balance_minor()
    with bank.staff["anna"].open_wallet() as wallet:
        signers = wallet.limit_signers()
        with pytest.raises(WalletError, match=r"(?i)second signature|approval|WRONG_KEYS"):
            wallet.pay(other.settlement_account, "3.00", "EUR")
    assert len(signers) == 2
    assert [name for name, person in bank.staff.items() if person.signer.key in signers] == ["tara"]
    with bank.staff["tara"].open_wallet() as wallet:
        assert wallet.pay(other.settlement_account, "2.00", "EUR")
    assert other.fetch_balance_minor() == before_minor + 2_00


def test_reader_only_reads(production):
    bank = production.bank_a
    client, token = connect_to_books(bank), bank.party.token("rui-costa")
    requests = ("GET", "/v1/payments"), ("GET", "/v1/cases"), ("POST", "/v1/approvals")
    assert [client.call(*request, token=token).status for request in requests] == [200, 403, 403]


def test_rule_change_needs_a_second_person(production):
    bank = production.bank_b
    rule = {"asset": "USD", "tier": 2, "measure": "amount sent", "per": "day", "action": "report"}
    change = {"bank_rule": [rule | {"threshold": "900000.00"}]}
    for name in ("olga", "omar"):
        with bank.staff[name].open_wallet() as wallet:
            draft = wallet.plan_change(change).transaction
            digest = wallet.wallet.digester.digest(draft)
            signed = approvals.sign_transaction(draft, digest, bank.staff[name].signer)
            assert wallet.send(signed).reason is RejectReason.ENDORSEMENT_MISSING
    bank.change_rules(change)


def test_neither_tokens_nor_edited_rows_free_a_blocked_payment(production):
    payer, bank = production.banks
    order, hit = hold_back(payer, bank, "36.00")
    blocked_minor, olga = read_blocked_minor(bank), bank.staff["olga"]
    command = "hits", "clear", str(hit.case), hit.id, "--reason=x", "--as=omar-lindt", "--json"
    assert "must be signed" in bank.run(*command, exit_code=2)
    decide(bank, "olga", "clear", hit)
    assert "already signed" in bank.run(*command, *olga.key_options, exit_code=4)
    edit_rows(
        bank, update(HITS).filter_by(id=bytes.fromhex(hit.id)).values(state="cleared", decided_ms=1)
    )
    payment = update(STOPPED).filter_by(amount_minor=36_00)
    edit_rows(bank, payment.values(due_ms=0))
    assert find_open_hit(bank, bank.listed_name).id == hit.id
    decide(bank, "olga", "confirm", hit)

    def is_held() -> bool:
        payments = olga.fetch(f"/v1/cases/{hit.case}")["stopped_payments"]
        return [item["state"] for item in payments if hit.id in item["hits"]] == ["held"]

    edit_rows(bank, payment.values(last_phase="returning", due_ms=0))
    wait_until(is_held, "a return without signatures has begun")
    bank.wait_for_books()
    assert read_blocked_minor(bank) == blocked_minor
    for hub in (bank.hub, payer.hub):
        assert hub.find_messages("received", order.uetr) == []


def test_new_entries_apply_at_once_and_removals_once_signed(production):
    other, bank = production.banks
    file = bank.folder / "own.csv"
    original = file.read_text()
    for row in ("X-1,Company,Quarnwick Metals,\n", "X-2,Company,Zandovar Freight,\n"):
        file.write_text(original + row)
        output = screen(bank, "import", "opensanctions", file.name, "--name=own", "--force")
    assert "Remove or alter in the list own: Quarnwick Metals" in output
    for name in ("Quarnwick Metals", "Zandovar Freight"):
        screen(bank, "check", name, exit_code=3)
    bank.sign_screening_changes()
    screen(bank, "import", "opensanctions", file.name, "--name=own")
    screen(bank, "check", "Quarnwick Metals")
    wait_until(
        lambda: not json.loads(screen(bank, "status", exit_code=(0, 1)))["problem"],
        "the fraud service has not loaded the shorter list",
    )
    _, status = bank.hub.pay(
        bank.hub.new_customer(), other.hub.new_customer("Quarnwick Metals"), "1.00"
    )
    assert status == Status("ACSC")


def test_operator_can_only_propose_weaker_screening(production):
    bank = production.bank_a
    olga, original = bank.staff["olga"], (bank.folder / "bank.toml").read_text()
    for name in ("own", "embargoed countries"):
        assert "Not in force yet" in screen(bank, "remove", name, exit_code=1)
    bank.edit_settings(
        lambda text: text.replace("[screening]", "[screening]\nremoval_allowance = 9")
    )
    try:
        plan = bank.query("bank", "setup", "--dry-run")["plan"]
    finally:
        bank.edit_settings(lambda _: original)
    assert "Ask two reviewers to sign: " in str(plan)
    changes = olga.query("hits", "changes")["changes"]
    assert len(changes) == 2
    for change in changes:
        olga.run("hits", "decline", change["id"])
    screen(bank, "check", bank.listed_name, exit_code=3)


def test_edited_threshold_does_not_apply(production):
    bank, other = production.banks
    original, name = bank.fraud_config.read_text(), "Drovenhol Shipping"
    bank.edit_fraud_settings(f"screening_threshold = 100\n{original}")
    try:
        order = bank.hub.send(bank.hub.new_customer(), other.hub.new_customer(name), "4.00")
        hit = find_open_hit(bank, name)
        for officer in ("olga", "omar"):
            decide(bank, officer, "clear", hit)
        assert bank.hub.wait_for_status(order) == Status("ACSC")
    finally:
        bank.edit_fraud_settings(original)


def test_bank_check_says_what_each_person_can_do_alone(production):
    report = production.bank_a.query("bank", "check", exit_code=(0, 1, 3))
    text = "\n".join("{subject}: {message}".format_map(entry) for entry in report["findings"])
    for line in (
        "alone: Anna Meier can decline a payment",
        "alone: Tara Novak can pay 10,000.00 EUR per payment",
        "alone: Olga Berg can release a held payment up to 10,000.00 EUR",
        "alone: Rui Costa can only read.",
        "Anyone who runs a service can use its key",
        "network limits: The whole bank can pay",
    ):
        assert line in text
    assert not re.search("four eyes:|lift a block|change the bank's rules|clear a hit,", text)
