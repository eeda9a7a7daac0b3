"""Tests who may read limit rows, restrictions and instructions, on a real ledger."""

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from tallystick.contracts.deadlines import id_reservation_ms
from tallystick.network.proofs import control_records
from tallystick.network.proofs.control_proofs import controls_from_bytes, verify_controls_proof
from tallystick.network.proofs.pending_records import pending_key
from tallystick.network.proofs.state_records import format_record_key, parse_record_name
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Leg, LinkCustomer, Transfer
from tallystick.network.wire.transactions.controls import LimitRow, Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.storage.memory_store import MemoryStore
from tests.unit.node.api.api_caller import FOREIGN, ApiCaller
from tests.unit.node.core.controls_network import SHOP
from tests.unit.node.core.review_network import BANK, KEY, SHORT
from tests.unit.node.maintenance.sample_ledgers import read_stored_rows

VISIBLE = LimitRow(1, int(Period.DAY), False, 1_000, 3, visible=True)
HIDDEN = LimitRow(2, int(Period.WEEK), False, 5, 1)
PSEUDONYM = b"c" * 32


OWNERS = {"bank", "payer", "supervisor"}
PARTIES = OWNERS | {"shop", "shop's bank"}


@pytest.fixture
def api() -> ApiCaller:
    return ApiCaller()


async def test_customer_cannot_see_hidden_limits_or_restrictions(api: ApiCaller) -> None:
    async def customer_view() -> dict[str, Any]:
        return await api.get("limits", "payer") | {"height": 0, "time_ms": 0}

    harness = api.harness
    harness.set_rows(VISIBLE)
    harness.outcome(harness.authorization(amount_minor=300))
    view_before = await customer_view()
    assert [(entry["used"], entry["headroom"]) for entry in view_before["limits"]] == [(300, 700)]
    assert view_before["reserved"] == [{"asset": "USD", "amount_minor": 300}]
    harness.set_rows(HIDDEN, VISIBLE)
    harness.restrict(RestrictionFlag.NO_DEBITS)
    harness.ordered(BANK, LinkCustomer, BANK, customer=PSEUDONYM, holders=(harness.customer,))
    assert await customer_view() == view_before

    bank_view = await api.get("limits", "bank")
    assert [entry["measure"] for entry in bank_view["limits"]] == ["sent_count", "sent_amount"]
    assert bank_view["limits"][1]["counted_since_ms"] <= harness.now_ms
    assert bank_view["confidential"]["restrictions"][0]["flags"] == ["no_debits"]
    assert bank_view["confidential"]["customer_accounts"] == [harness.customer.hex()]
    assert await api.allowed_callers("limits") == OWNERS
    headroom = (await api.get("account", "payer"))["headroom"]
    assert {entry["asset"]: entry["sent_minor"] for entry in headroom} == {"EUR": 0, "USD": 300}


async def test_node_cannot_hide_restriction_from_bank(
    api: ApiCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = api.harness
    monkeypatch.setattr("tallystick.network.proofs.trust.verify_vote", harness.keys.verify)
    harness.restrict(RestrictionFlag.REVIEW)
    harness.ordered(BANK, LinkCustomer, BANK, customer=PSEUDONYM, holders=(harness.customer,))
    assert await api.allowed_callers("controls") == {"bank", "supervisor"}
    proof = controls_from_bytes(json.dumps(await api.get("controls", "bank")).encode())
    verifier = Verifier(harness.genesis)
    controls, customer = verify_controls_proof(verifier, proof, harness.customer, BANK)
    assert (controls.restrictions[0].flags, customer.members) == (1, (harness.customer,))
    absent = api.reader.prove_record(control_records.controls_key(harness.customer, b"s" * 16))
    for forged in (replace(proof, controls=absent, customer=None), replace(proof, customer=None)):
        with pytest.raises(Refused, match="does not belong"):
            verify_controls_proof(verifier, forged, harness.customer, BANK)


async def test_bank_records_are_hidden_from_other_banks_and_customers(api: ApiCaller) -> None:
    names = {
        "bank-limits/1/USD": control_records.policy_key(1, "USD"),
        "bank-role/1/attester": control_records.bank_role_key(1, "attester"),
        f"customer/1/{PSEUDONYM.hex()}": control_records.customer_key(1, PSEUDONYM),
        "appointed/1": b"appointed/\0\0\0\1",
    }
    for name, key in names.items():
        assert (parse_record_name(name), format_record_key(key)) == (key, name)
        assert await api.allowed_callers("record", name=name) == {"bank", "supervisor"}
    assert parse_record_name("limits/USD") == control_records.policy_key(None, "USD")
    assert await api.allowed_callers("record", name="limits/USD") == set(api.callers) - {
        "payer",
        "shop",
    }
    for name in (f"controls/{api.harness.customer.hex()}", "bank-limits/1", "appointed/1/USD"):
        assert await api.get("record", "supervisor", name=name) == "BAD_REQUEST"


async def test_payee_sees_pending_payments_but_not_held_or_rejected_ones(api: ApiCaller) -> None:
    harness, shop = api.harness, api.harness.root(SHOP)
    authorized = harness.outcome(harness.authorization())
    legs = Leg(harness.customer, shop, "USD", 5), Leg(shop, harness.customer, "EUR", 5)
    deal = harness.outcome(harness.instruction(legs=legs, request=b"n" * 32))
    harness.restrict(RestrictionFlag.REVIEW)
    held = harness.outcome(harness.instruction(options=int(InstructionOption.MAY_HOLD)))
    declined = harness.outcome(harness.authorization())
    fields = {"account": harness.customer, "creditor": shop, "asset": "USD", "amount_minor": 1}
    transfer = harness.ordered(BANK, Transfer, KEY, **fields)
    for route in ("receipt", "transaction", "pending"):
        for outcome in (authorized, deal):
            assert await api.allowed_callers(route, outcome.id) == PARTIES
        for outcome in (held, declined, transfer):
            assert await api.allowed_callers(route, outcome.id) == OWNERS
    assert (await api.get("receipt", "bank", held.id))["findings"] is not None
    assert (await api.get("receipt", "payer", held.id))["findings"] is None

    query = {"of": shop.hex(), "request": "6e" * 32, "counterparty": harness.customer.hex()}
    assert await api.allowed_callers("deal", **query) == {"shop", "shop's bank", "supervisor"}
    assert (await api.get("deal", "shop", **query))["value"] is not None


async def test_payee_bank_cannot_read_transfer_rejected_for_lack_of_funds(api: ApiCaller) -> None:
    harness = api.harness
    fields = {"account": harness.customer, "creditor": harness.root(SHOP), "asset": "EUR"}
    rejected = harness.ordered(BANK, Transfer, KEY, **fields, amount_minor=999)
    assert (await api.get("transaction", "bank", rejected.id))["reason"] == "INSUFFICIENT_FUNDS"
    for route in ("receipt", "transaction"):
        assert await api.allowed_callers(route, rejected.id) == OWNERS


async def test_state_proof_reveals_hold_to_payee_who_knows_payment_id(api: ApiCaller) -> None:
    """Shows the limit that docs/concepts/privacy.md describes."""
    harness = api.harness
    harness.restrict(RestrictionFlag.REVIEW)
    held = harness.outcome(harness.instruction(options=int(InstructionOption.MAY_HOLD)))
    names = (f"asset/X{number:02}" for number in range(100))
    buckets = "".join(
        [(await api.get("record", "shop", name=name))["state"]["bucket"] for name in names]
    )
    assert sha256(pending_key(BANK, harness.customer, held.id)).hexdigest() in buckets


async def test_pending_id_is_never_reported_unused_after_pruning(
    api: ApiCaller, tmp_path: Path
) -> None:
    harness = api.harness
    authorized = harness.outcome(harness.authorization())
    harness.now_ms = target_ms = harness.now_ms + 2 * id_reservation_ms(SHORT)
    while harness.get_replica(0).ledger.time_ms < target_ms:
        harness.advance_time(100)
    store = MemoryStore(read_stored_rows(harness))
    assert prune(store, harness.genesis, Archive(tmp_path)).first > authorized.height
    api.reader = LedgerReader(Ledger(harness.genesis, store))
    retry = {"valid_until_ms": str(harness.now_ms + 60_000)}
    assert await api.get("receipt", "bank", bytes(32), **retry) == "NOT_FOUND"
    assert await api.get("receipt", "bank", authorized.id, **retry) == "BELOW_SNAPSHOT"
    state = await api.get("transaction", "payer", authorized.id, **retry)
    assert (state["state"], state["reason"]) == ("waiting", "AWAITING_CAPTURE")
    assert (await api.get("used_ids", "bank", authorized.id))["used"] == [authorized.id.hex()]
    assert await api.get("receipt", "stranger", authorized.id, **retry) == FOREIGN
    assert await api.get("receipt", "shop", authorized.id) == "BELOW_SNAPSHOT"
    assert await api.get("receipt", "shop", bytes(32)) == FOREIGN
    assert await api.allowed_callers("transaction", authorized.id) == PARTIES
    assert await api.allowed_callers("pending", authorized.id) == PARTIES
