"""Tests who may read limit rows, restrictions and instructions, on a real ledger."""

import json
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlencode

import pytest
from msgspec.structs import replace
from yarl import URL

from tallystick.contracts import id_reserved_ms
from tallystick.network.proofs import control_records
from tallystick.network.proofs.control_proofs import check_controls, controls_from_bytes
from tallystick.network.proofs.pending_records import pending_key
from tallystick.network.proofs.state_records import key_of, shown_key
from tallystick.network.proofs.verifier import Verifier
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.transactions import Leg, LinkCustomer, Transfer
from tallystick.network.wire.transactions.controls import LimitRow, Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import InstructionOption
from tallystick.node.api.app import HANDLERS
from tallystick.node.api.cpu_throttle import CpuThrottle
from tallystick.node.api.dependencies import PARTS, TURNS, Network
from tallystick.node.core.ledger.ledger import Ledger
from tallystick.node.core.sync.ledger_reader import LedgerReader
from tallystick.node.maintenance.prune.archive import Archive
from tallystick.node.maintenance.prune.pruner import prune
from tallystick.node.storage.memory_store import MemoryStore
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tests.unit.node.core.controlled import SHOP, Controlled
from tests.unit.node.core.waiting import BANK, KEY, SHORT
from tests.unit.node.maintenance.stage import stored

VISIBLE = LimitRow(1, int(Period.DAY), False, 1_000, 3, visible=True)
HIDDEN = LimitRow(2, int(Period.WEEK), False, 5, 1)
PSEUDONYM = b"c" * 32
FOREIGN = "FOREIGN_ACCOUNT"


class Request(dict[object, Principal]):
    """The parts of an HTTP request that the handlers read."""

    body = b""

    async def read(self) -> bytes:
        return self.body


class Api:
    """Calls the node's handlers on a test network's ledger."""

    def __init__(self) -> None:
        self.lab = lab = Controlled()
        self.reader = lab.reader
        own, bound = frozenset({Scope.READ_OWN}), frozenset({Scope.READ_ACCOUNTS})
        self.callers = {
            "bank": Principal("", own, BANK),
            "payer": Principal("", bound, BANK, frozenset({lab.customer})),
            "shop": Principal("", bound, SHOP, frozenset({lab.root(SHOP)})),
            "shop's bank": Principal("", own, SHOP),
            "stranger": Principal("", own, 0),
            "supervisor": Principal("", frozenset({Scope.READ_ALL}), None),
        }

    async def get(self, route: str, who: str, id_: bytes = b"", **query: str) -> Any:
        """Return the response about the customer's account, or the code of the refusal."""
        request = Request({PRINCIPAL: self.callers[who]})
        node, network = SimpleNamespace(reader=self.reader), Network(self.lab.genesis)
        parts = SimpleNamespace(node=node, network=network, waits=lambda *_: False)
        request.app = {PARTS: parts, TURNS: CpuThrottle()}
        request.match_info = {"account": query.pop("of", self.lab.customer.hex()), "id": id_.hex()}
        request.query = URL(f"/?{urlencode(query)}").query
        request.body = json.dumps({"ids": [id_.hex()]}).encode()
        try:
            return json.loads((await HANDLERS[route](request)).body)
        except Refused as refused:
            return refused.reason.code

    async def readers(self, route: str, id_: bytes = b"", **query: str) -> set[str]:
        answers = {who: await self.get(route, who, id_, **query) for who in self.callers}
        assert {each for each in answers.values() if isinstance(each, str)} <= {
            FOREIGN,
            "FORBIDDEN",
        }
        return {who for who, answer in answers.items() if not isinstance(answer, str)}


OWNERS = {"bank", "payer", "supervisor"}
PARTIES = OWNERS | {"shop", "shop's bank"}


@pytest.fixture
def api() -> Api:
    return Api()


async def test_a_customer_cannot_tell_whether_hidden_rows_or_restrictions_exist(api: Api) -> None:
    async def seen() -> dict[str, Any]:
        return await api.get("limits", "payer") | {"height": 0, "time_ms": 0}

    lab = api.lab
    lab.set_rows(VISIBLE)
    lab.outcome(lab.authorization(amount_minor=300))
    before = await seen()
    assert [(each["used"], each["headroom"]) for each in before["limits"]] == [(300, 700)]
    assert before["reserved"] == [{"asset": "USD", "amount_minor": 300}]
    lab.set_rows(HIDDEN, VISIBLE)
    lab.restrict(RestrictionFlag.NO_DEBITS)
    lab.ordered(BANK, LinkCustomer, BANK, customer=PSEUDONYM, holders=(lab.customer,))
    assert await seen() == before

    whole = await api.get("limits", "bank")
    assert [each["measure"] for each in whole["limits"]] == ["sent_count", "sent_amount"]
    assert whole["limits"][1]["counted_since_ms"] <= lab.now_ms
    assert whole["confidential"]["restrictions"][0]["flags"] == ["no_debits"]
    assert whole["confidential"]["customer_accounts"] == [lab.customer.hex()]
    assert await api.readers("limits") == OWNERS
    headroom = (await api.get("account", "payer"))["headroom"]
    assert {each["asset"]: each["sent_minor"] for each in headroom} == {"EUR": 0, "USD": 300}


async def test_a_node_cannot_hide_a_restriction_from_the_bank(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = api.lab
    monkeypatch.setattr("tallystick.network.proofs.verifier.verify_vote", lab.keys.verify)
    lab.restrict(RestrictionFlag.REVIEW)
    lab.ordered(BANK, LinkCustomer, BANK, customer=PSEUDONYM, holders=(lab.customer,))
    assert await api.readers("controls") == {"bank", "supervisor"}
    proof = controls_from_bytes(json.dumps(await api.get("controls", "bank")).encode())
    verifier = Verifier(lab.genesis)
    own, customer = check_controls(verifier, proof, lab.customer, BANK)
    assert (own.restrictions[0].flags, customer.members) == (1, (lab.customer,))
    absent = api.reader.proven(control_records.controls_key(lab.customer, b"s" * 16))
    for forged in (replace(proof, controls=absent, customer=None), replace(proof, customer=None)):
        with pytest.raises(Refused, match="does not belong"):
            check_controls(verifier, forged, lab.customer, BANK)


async def test_a_banks_records_are_not_for_other_banks_or_customers(api: Api) -> None:
    names = {
        "bank-limits/1/USD": control_records.policy_key(1, "USD"),
        "bank-role/1/attester": control_records.bank_role_key(1, "attester"),
        f"customer/1/{PSEUDONYM.hex()}": control_records.customer_key(1, PSEUDONYM),
        "appointed/1": b"appointed/\0\0\0\1",
    }
    for name, key in names.items():
        assert (key_of(name), shown_key(key)) == (key, name)
        assert await api.readers("record", name=name) == {"bank", "supervisor"}
    assert key_of("limits/USD") == control_records.policy_key(None, "USD")
    assert await api.readers("record", name="limits/USD") == set(api.callers) - {"payer", "shop"}
    for name in (f"controls/{api.lab.customer.hex()}", "bank-limits/1", "appointed/1/USD"):
        assert await api.get("record", "supervisor", name=name) == "BAD_REQUEST"


async def test_a_payee_sees_what_awaits_it_but_no_review_and_no_rejection(api: Api) -> None:
    lab, shop = api.lab, api.lab.root(SHOP)
    authorized = lab.outcome(lab.authorization())
    legs = Leg(lab.customer, shop, "USD", 5), Leg(shop, lab.customer, "EUR", 5)
    deal = lab.outcome(lab.instruction(legs=legs, request=b"n" * 32))
    lab.restrict(RestrictionFlag.REVIEW)
    held = lab.outcome(lab.instruction(options=int(InstructionOption.MAY_HOLD)))
    declined = lab.outcome(lab.authorization())
    fields = {"account": lab.customer, "creditor": shop, "asset": "USD", "amount_minor": 1}
    transfer = lab.ordered(BANK, Transfer, KEY, **fields)
    for route in ("receipt", "transaction", "pending"):
        for outcome in (authorized, deal):
            assert await api.readers(route, outcome.id) == PARTIES
        for outcome in (held, declined, transfer):
            assert await api.readers(route, outcome.id) == OWNERS
    assert (await api.get("receipt", "bank", held.id))["findings"] is not None
    assert (await api.get("receipt", "payer", held.id))["findings"] is None

    query = {"of": shop.hex(), "request": "6e" * 32, "counterparty": lab.customer.hex()}
    assert await api.readers("deal", **query) == {"shop", "shop's bank", "supervisor"}
    assert (await api.get("deal", "shop", **query))["value"] is not None


async def test_payee_bank_cannot_read_transfer_rejected_for_lack_of_funds(api: Api) -> None:
    lab = api.lab
    fields = {"account": lab.customer, "creditor": lab.root(SHOP), "asset": "EUR"}
    rejected = lab.ordered(BANK, Transfer, KEY, **fields, amount_minor=999)
    assert (await api.get("transaction", "bank", rejected.id))["reason"] == "INSUFFICIENT_FUNDS"
    for route in ("receipt", "transaction"):
        assert await api.readers(route, rejected.id) == OWNERS


async def test_a_state_proof_confirms_a_hold_to_a_payee_who_knows_the_id(api: Api) -> None:
    """Shows the limit that docs/concepts/privacy.md describes."""
    lab = api.lab
    lab.restrict(RestrictionFlag.REVIEW)
    held = lab.outcome(lab.instruction(options=int(InstructionOption.MAY_HOLD)))
    names = (f"asset/X{number:02}" for number in range(100))
    seen = "".join([(await api.get("record", "shop", name=n))["state"]["bucket"] for n in names])
    assert sha256(pending_key(BANK, lab.customer, held.id)).hexdigest() in seen


async def test_an_id_that_a_pending_record_holds_is_never_reported_as_unused(
    api: Api, tmp_path: Path
) -> None:
    lab = api.lab
    began = lab.outcome(lab.authorization())
    lab.now_ms = back_ms = lab.now_ms + 2 * id_reserved_ms(SHORT)
    while lab.core(0).ledger.time_ms < back_ms:
        lab.pass_time(100)
    store = MemoryStore(stored(lab))
    assert prune(store, lab.genesis, Archive(tmp_path)).first > began.height
    api.reader = LedgerReader(Ledger(lab.genesis, store))
    retry = {"valid_until_ms": str(lab.now_ms + 60_000)}
    assert await api.get("receipt", "bank", bytes(32), **retry) == "NOT_FOUND"
    assert await api.get("receipt", "bank", began.id, **retry) == "BELOW_SNAPSHOT"
    state = await api.get("transaction", "payer", began.id, **retry)
    assert (state["state"], state["reason"]) == ("waiting", "AWAITING_CAPTURE")
    assert (await api.get("used_ids", "bank", began.id))["used"] == [began.id.hex()]
    assert await api.get("receipt", "stranger", began.id, **retry) == FOREIGN
    assert await api.get("receipt", "shop", began.id) == "BELOW_SNAPSHOT"
    assert await api.get("receipt", "shop", bytes(32)) == FOREIGN
    assert await api.readers("transaction", began.id) == PARTIES
    assert await api.readers("pending", began.id) == PARTIES
