"""`payment_id`: a declared form makes no claim, and no change of the setting pays twice."""

import itertools
import uuid

import pytest

from tallystick.services.iso.payment.declared_forms import DeclaredForms
from tallystick.services.iso.payment.refusal_markers import RefusalRecorder
from tallystick.services.iso.payment.routing import DirectoryRouter
from tests.e2e.gateway import fetch_payee_balance, run_gateway
from tests.e2e.test_gateway_attempts import (
    RECALL,
    STATUS,
    net,
    new_gateway_dir,
    postpone_routing,
    sepa_about,
    sepa_payment,
    txid,
    uetr,
)

__all__ = ["net", "new_gateway_dir", "txid", "uetr"]
SETTINGS = ("uetr", "txid", "any")


@pytest.fixture
def no_wait(monkeypatch):
    """Record each change as if the wait after it were over."""
    create = DeclaredForms.__init__
    monkeypatch.setattr(DeclaredForms, "__init__", lambda *args: create(*args[:-1], 0))


@pytest.fixture
def claims(monkeypatch):
    """The notes of the claims that have been submitted."""
    submit, submitted = RefusalRecorder._submit_markers, []

    async def record(self, notes, *args):
        submitted.extend(note for note in notes.values() if note.startswith(b"TxId"))
        return await submit(self, notes, *args)

    monkeypatch.setattr(RefusalRecorder, "_submit_markers", record)
    return submitted


async def send(hub, text):
    result = await hub.gateway.inbox._intake.ingest_request(text.encode())
    if result.rejection:
        assert "payment_id" in result.rejection.sentence
        return ["refused"]
    return await hub.process_messages()


@pytest.mark.long(after=2)
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("txid", "uetr"),
        ("uetr", "txid"),
        ("uetr", "uetr"),
        ("txid", "txid"),
        *itertools.product(["any"], SETTINGS[:2]),
        *itertools.product(SETTINGS[:2], ["any"]),
    ],
)
async def test_other_form_is_not_paid_after_a_change(
    net, new_gateway_dir, no_wait, claims, first, second
):
    for form in SETTINGS[:2] if first == "any" else [first]:
        txid, uetr = uuid.uuid4().hex, str(uuid.uuid4())
        original, copy = sepa_payment(txid, uetr), sepa_payment(txid)
        if form == "txid":
            original, copy = copy, original
        before, folder = await fetch_payee_balance(net), new_gateway_dir()
        async with run_gateway(folder, payment_id=first) as hub:
            await hub.take(original)
        unsigned_backup = new_gateway_dir(folder)
        async with run_gateway(folder, payment_id=first) as hub:
            assert first == "any" or await send(hub, copy.replace(txid, "NEW")) == ["refused"]
            assert await hub.process_messages() == ["ACSC"]
            assert await hub.answers(sepa_about(STATUS, txid, uetr)) == ["ACSC"]
        assert bool(claims) == (first == "any")
        async with run_gateway(new_gateway_dir(), payment_id=second) as hub:
            statuses = await hub.answers(sepa_about(STATUS, txid), sepa_about(RECALL, txid))
            assert statuses == ["ACSC" if form == "txid" else "PDNG", "RJCR NARR"]
            assert "safe to resend" not in "".join(hub.responses)
            # After leaving `uetr`, the payee's bank stops this copy (`test_sepa_payments.py`).
            if first != "uetr" or second == "uetr":
                assert await send(hub, copy) == [
                    {"any": "ACSC", "txid": "PDNG", "uetr": "refused"}[first]
                ]
        for restored in (unsigned_backup, folder):
            async with run_gateway(restored, payment_id=second) as hub:
                assert set(await send(hub, copy)) == {"ACSC"}
        assert await fetch_payee_balance(net) == before + 1_00


@pytest.mark.long(after=1)
@pytest.mark.parametrize("setting", ["txid", "uetr"])
async def test_copy_of_an_open_payment_is_not_paid(
    net, new_gateway_dir, no_wait, txid, uetr, setting, monkeypatch
):
    first, second = (None, uetr) if setting == "txid" else (uetr, None)
    before = await fetch_payee_balance(net)
    async with run_gateway(new_gateway_dir(), payment_id=setting) as hub:
        with monkeypatch.context() as patch:
            patch.setattr(DirectoryRouter, "resolve_routes", postpone_routing)
            assert await send(hub, sepa_payment(txid, first)) == ["PDNG"]
        assert await send(hub, sepa_payment(txid, second)) == ["ACSC", "PDNG"]
        (settled,) = (text for text in hub.responses if "ACSC" in text)
        assert (uetr in settled) == (setting == "uetr")
        assert await hub.process_messages() == ["ACSC"]
    assert await fetch_payee_balance(net) == before + 1_00


async def test_running_instance_follows_a_change_and_the_new_form_waits(
    net, new_gateway_dir, no_wait, claims, txid, uetr
):
    async with (
        run_gateway(new_gateway_dir(), payment_id="uetr") as old,
        run_gateway(new_gateway_dir(), payment_id="txid") as new,
    ):
        assert await send(old, sepa_payment(f"{txid}-1", str(uuid.uuid4()))) == ["ACSC"]
        forms = new.gateway.worker._parts.processor.transaction_claims.forms
        forms._valid_for_ms = 600_000
        assert await send(new, sepa_payment(txid)) == ["PDNG"]
        assert "payment_id has changed" in new.responses[0]
        assert not claims
        assert await send(old, sepa_payment(txid, uetr)) == ["ACSC"]
        before = await fetch_payee_balance(net)
        assert len(claims) == 1
        assert await new.process_messages() == ["ACSC"]
    async with run_gateway(new_gateway_dir(), payment_id="uetr") as hub:  # ends the wait
        await hub.answers(sepa_about(STATUS, f"{txid}-2"))
    assert await fetch_payee_balance(net) == before
