"""The issuer screens no withdrawal, but officers still decide an earlier hit on one."""

import re

import pytest

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewRole
from tests.books.ledgers import ALDER
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank
from tests.unit.network.iso20022.samples import UETR, sample_document
from tests.unit.services.books.web.held_credits import hold_back


@pytest.fixture
def gateway(tmp_path):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.issuer = gateway.ledger.open(ALDER)
        yield gateway


def start_reserve(gateway):
    role = NewRole("issuer", gateway.issuer.account, 0, ZERO)
    gateway.scenario.seal("role", gateway.scenario.make_policy_change(ALDER, roles=(role,)))
    gateway.restart(withdrawal_bic="BANKFRPPRSV")


@pytest.mark.parametrize(
    ("branch", "is_cover", "is_screened"),
    [("RSV", False, False), ("RSV", True, True), ("500", False, True)],
)
def test_only_a_withdrawals_message_is_not_screened(gateway, branch, is_cover, is_screened):
    name = "Korvath Dulsimer"
    gateway.bank.import_name(name)
    text = sample_document("pacs.009.001.08").replace("BANKFRPPXXX", f"BANKFRPP{branch}")
    if not is_cover:
        text = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", text, flags=re.DOTALL)
    text = text.replace("</BICFI>", f"</BICFI><Nm>{name}</Nm>", 1)

    def edit(pacs008):
        return text.replace(UETR, re.search("<UETR>(.*)</UETR>", pacs008)[1])

    start_reserve(gateway)
    incoming = gateway.receive("", gateway.issuer, edit)
    assert gateway.read_blocked_minor(incoming.raw) == 0
    assert gateway.is_delivered(incoming) != is_screened


def test_withdrawal_without_a_message_gets_no_case(gateway):
    start_reserve(gateway)
    gateway.run(gateway.search.start())
    id_ = derive_payment_id("pacs.009", UETR)
    withdrawal = gateway.ledger.make_transfer(gateway.birch, gateway.issuer, 1, payment_id=id_)
    id_ = derive_payment_id("pacs.008", UETR)
    other = gateway.ledger.make_transfer(gateway.birch, gateway.account, 2, payment_id=id_)
    gateway.scenario.seal("withdrawal other", withdrawal, other)
    for _ in range(2):
        gateway.work(1, pause_ms=6_000)
        gateway.run(gateway.search.recover())
    gateway.work()
    assert gateway.read_blocked_minor(other) == 2
    assert len(gateway.bank.read_json("/v1/cases")["cases"]) == 1


def test_earlier_block_is_lifted_once_its_hit_is_cleared(gateway):
    """The account gets its role after the block, which only release 0.6.0 placed on it."""
    incoming = hold_back(gateway, name := "Malvern Quessary", gateway.issuer)
    start_reserve(gateway)
    gateway.pass_block_deadline()
    gateway.work()
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    gateway.bank.decide(name, "clear_hit")
    gateway.work()
    assert gateway.read_blocked_minor(incoming.raw) == 0
