"""A payment whose party is erased before its screening is never treated as clear."""

import pytest

from tallystick.deploy.bank.record_kinds import KINDS
from tallystick.network.proofs.receipts import Status
from tallystick.services.books.people.erasure import delete_records, destroy_keys, erase_subject
from tallystick.services.compliance.screening.hits import ScreenedParty
from tallystick.services.compliance.screening.requests import (
    ScreeningRequest,
    add_requests,
    delete_expired_requests,
    load_requests,
    outgoing_request_key,
)
from tallystick.services.fraud.screening.party_names import store_certified_names
from tallystick.services.personal_data.record_kinds import DataSubject
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import open_receiving_bank
from tests.unit.services.fraud.screening.assessment_bank import REJECT, env

__all__ = ["env"]  # fixtures


@pytest.mark.parametrize("env", [REJECT], indirect=True)
@pytest.mark.parametrize("is_stored_during_erasure", [False, True])
async def test_outgoing_payment_of_erased_party_has_no_result(env, is_stored_during_erasure):
    ledger, books, vault = env.fake_ledger, env.bank.books, env.bank.vault
    write, birch = books.database.write_durably, ledger.get_root_holder(BIRCH)

    def build_payment(name: str, id_: bytes) -> tuple[bytes, ScreeningRequest]:
        party, payer = ScreenedParty(name, "creditor"), env.payer.account
        people = (vault.get_or_create_person(*party.marks),)
        key = outgoing_request_key(payer, id_)
        request = ScreeningRequest(key, ALDER, payer, None, ledger.now_ms, people, (party,))
        return ledger.make_transfer(env.payer, birch, 1_00, payment_id=id_), request

    raw, request = build_payment("Oskel Varnik", b"1" * 32)
    other_raw, other_request = build_payment("Marta Quill", b"2" * 32)
    subject = DataSubject(*vault.get_ids_and_identifiers(*request.people))
    if is_stored_during_erasure:
        await write(delete_records, KINDS, subject)
        await write(add_requests, vault, [request, other_request])
        await destroy_keys(books, KINDS, subject.ids)
    else:
        await write(add_requests, vault, [request, other_request])
        await erase_subject(books, KINDS, subject)
    await env.bank.run_until_idle()

    assessment, outcome = await env.submit(raw)
    assert (assessment.screening_hit, outcome.status) == (None, Status.REJECTED)
    assessment, outcome = await env.submit(other_raw)
    assert (assessment.screening_hit, outcome.status) == (False, Status.SETTLED)

    # A payee credential does not replace the lost names, and the request still expires.
    await write(store_certified_names, vault, [other_request._replace(key=request.key)])
    (stored,) = await books.database.read(load_requests, vault, [request.key])
    assert not stored.is_readable
    await write(delete_expired_requests, request.until_ms + 1)
    assert await books.database.read(load_requests, vault, [request.key]) == []


def test_incoming_message_of_erased_party_is_not_delivered(tmp_path):
    names = "Ilsabet Corvane", "Dorran Maelwick", "Marta Quill"
    with open_receiving_bank(tmp_path) as gateway:
        vault, payments = gateway.vault, list(map(gateway.announce, names))
        erased, keyless = (
            DataSubject(*vault.get_ids_and_identifiers(*vault.search_persons(name)))
            for name in names[:2]
        )
        gateway.run(erase_subject(gateway.harness.books, KINDS, erased))
        vault.destroy_keys(keyless.ids)  # as if its message had been stored during the erasure
        gateway.ledger.seal(*(payment.raw for payment in payments))
        gateway.work()
        assert list(map(gateway.is_delivered, payments)) == [False, False, True]
