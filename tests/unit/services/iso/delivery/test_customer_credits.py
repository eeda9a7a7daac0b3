"""Payments to customers' own ledger accounts, and returns whose originals were lost."""

import re
from types import SimpleNamespace

import pytest

from tallystick.network.proofs.uetr_ids import derive_payment_id
from tallystick.services.iso.delivery import account_check
from tallystick.services.iso.messages.payment_status import Verdict
from tallystick.services.iso.payment.routing import DirectoryRouter
from tallystick.services.iso.screening.returned_parties import read_originals
from tests.books.ledgers import ALDER, BIRCH, CEDAR
from tests.unit.network.iso20022.samples import IBAN, UETR, parse_single_message, sample_document
from tests.unit.services.iso.delivery.gateways import (
    make_outbound_payment,
    open_gateways,
    sample_message,
)
from tests.unit.services.iso.harness import make_uetrs, payment_xml, running_gateway

UETRS = make_uetrs(2)
IDS = [derive_payment_id("pacs.008", uetr) for uetr in UETRS]
CREDITOR_IBAN = "FR1420041010050500013M02606"


@pytest.mark.parametrize("uses_folders", [True, False])
async def test_credit_to_a_customer_has_its_own_kind_and_no_return(
    fake_ledger, tmp_path, uses_folders
):
    payer, customer = fake_ledger.get_root_holder(ALDER), fake_ledger.open(BIRCH)
    payees = (customer, IBAN), (fake_ledger.get_root_holder(BIRCH), CREDITOR_IBAN)
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        birch.uses_folders, birch.directory[IBAN] = uses_folders, customer.account
        birch.start()
        for (payee, iban), uetr, id_ in zip(payees, UETRS, IDS, strict=True):
            message = sample_message(**{UETR: uetr, CREDITOR_IBAN: iban})
            payment = make_outbound_payment(fake_ledger, payer, payee, payment=id_, message=message)
            (root,) = await alder.sender.hand_over(BIRCH, [payment])
            fake_ledger.seal(fake_ledger.make_transfer(payer, payee, 1250_75, "EUR", id_, 0, root))
        assert [await birch.index_and_deliver() for _ in range(2)] == [2, 0]
        for kind, uetr in zip(("credited", "received"), UETRS, strict=True):
            files = [path.read_bytes() for path in birch.folder.glob(f"{kind}/*.xml")]
            (document,) = *files, *(await birch.outbox.fetch(kind, 10)).values()
            assert uetr.encode() in document

        router = DirectoryRouter(birch.books, birch.vault, BIRCH, int)
        returns = [sample_message("pacs.004.001.09", **{UETR: uetr}) for uetr in UETRS]
        for router.own_accounts, reasons in (
            (None, [None, None]),
            (birch.own_accounts, ["AG01", None]),
        ):
            routes = await router.resolve_routes(returns)
            assert [route.obstacle and route.obstacle.reason for route in routes] == reasons


async def test_withdrawal_bic_and_issuers_account_take_only_a_plain_pacs009_for_both(
    fake_ledger, tmp_path, monkeypatch
):
    payer, root = map(fake_ledger.get_root_holder, (ALDER, BIRCH))
    issuer, customer = fake_ledger.open(BIRCH), fake_ledger.open(BIRCH)
    monkeypatch.setattr(account_check, "get_withdrawal_account", lambda *_: issuer.account)
    cover = sample_document("pacs.009.001.08")
    plain = re.sub("<UndrlygCstmrCdtTrf>.*</UndrlygCstmrCdtTrf>", "", cover, flags=re.DOTALL)
    cases = [
        (plain, "RSV", root, "AC03"),
        (plain, "RSV", customer, "AC03"),
        (plain, "RSV", issuer, None),
        (plain, "500", root, None),
        (plain, "500", issuer, "AC03"),
        (cover, "RSV", issuer, "AC03"),
        (sample_document(), "RSV", issuer, "AC03"),
    ]
    async with open_gateways(tmp_path, fake_ledger, ALDER, BIRCH) as (alder, birch):
        birch.directory[CREDITOR_IBAN] = issuer.account
        birch.start()
        birch.receiver.set_withdrawal_bic("BANKFRPPRSV")
        for (document, branch, payee, code), uetr in zip(cases, make_uetrs(7), strict=True):
            text = document.replace(UETR, uetr).replace("BANKFRPPXXX", f"BANKFRPP{branch}")
            message = parse_single_message(text)
            id_ = derive_payment_id(message.name, uetr)
            payment = make_outbound_payment(fake_ledger, payer, payee, payment=id_, message=message)
            (result,) = await alder.sender.hand_over(BIRCH, [payment])
            assert getattr(result, "code", None) == code, result
            assert code is None or "a withdrawal must be" in str(result)


async def test_return_is_screened_with_the_resent_original_that_was_paid(fake_ledger, tmp_path):
    accounts = [fake_ledger.get_root_holder(bank) for bank in (ALDER, BIRCH)]
    for id_ in IDS:
        fake_ledger.seal(fake_ledger.make_transfer(*accounts, 12_50, "EUR", id_, 0, b"r" * 32))
    message = sample_message("pacs.004.001.09")
    fields = {"name": message.name, "document": message.canonical}
    returns = [
        SimpleNamespace(payment=derive_payment_id("pacs.004", uetr), **fields) for uetr in UETRS
    ]
    async with (
        open_gateways(tmp_path, fake_ledger, ALDER) as (alder,),
        running_gateway(alder.folder, alder.database) as gateway,
    ):

        async def find_named(bank):
            originals = await alder.books.run_query(read_originals, alder.vault, bank, returns)
            return ["Boulangerie Petit" in repr(parties) for parties in originals.values()]

        assert await find_named(BIRCH) == [False, False]
        gateway.payments.verdict = lambda row, _: Verdict("ACSC" if row.key == IDS[0] else "PDNG")
        await gateway.take(*map(payment_xml, UETRS))
        await gateway.process_due()
        assert await find_named(BIRCH) == [True, False]
        assert await find_named(CEDAR) == [False, False]
