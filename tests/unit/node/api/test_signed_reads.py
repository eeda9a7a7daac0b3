"""Tests what a confidential validator signs for past heights, and for whom."""

from types import SimpleNamespace

import pytest
from yarl import URL

from tallystick.network.proofs.cosignatures import Cosignature
from tallystick.network.proofs.verifier import ACCOUNT_KEY_PREFIX
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Transfer
from tallystick.node.api import status_handlers
from tallystick.node.api.block_feed import LONG_POLLS
from tallystick.node.api.dependencies import DEPENDENCIES, SCHEDULER, Network
from tallystick.node.api.routes import ROUTES
from tallystick.node.core.sync import recent_writes
from tallystick.node.core.sync.recent_writes import RECENT_MS, RecentWrites
from tallystick.node.runtime.scheduler import Scheduler
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tests.unit.node.api.api_caller import FakeRequest
from tests.unit.node.core.controls_network import SHOP, ControlsNetwork
from tests.unit.node.core.review_network import BANK, KEY

HANDLERS = {route.name: route.handler for route in ROUTES}

STRANGER = 0
SIGNATURE = Cosignature(0, 0, bytes(32), bytes(64), bytes(64))


@pytest.fixture
def network() -> ControlsNetwork:
    network = ControlsNetwork()
    network.get_replica(0).reader.recent_writes = RecentWrites()
    return network


def pay_shop(network) -> int:
    """Order a payment from the customer, and return its height."""
    fields = {"creditor": network.root(SHOP), "asset": "USD", "amount_minor": 5}
    return network.ordered(BANK, Transfer, KEY, account=network.customer, **fields).height


def build_request(network, principal, query="", **path) -> FakeRequest:
    parts = SimpleNamespace(
        node=SimpleNamespace(reader=network.get_replica(0).reader),
        network=Network(network.genesis),
        confidential=True,
        arrivals=None,
        id_lookup=None,
        read_signer=SimpleNamespace(sign_statement=lambda statement: SIGNATURE),
    )
    request = FakeRequest({PRINCIPAL: principal})
    request.app = {DEPENDENCIES: parts, LONG_POLLS: set(), SCHEDULER: Scheduler()}
    request.match_info, request.query, request.headers = path, URL(f"/?{query}").query, {}
    return request


async def fetch_code(network, route, bank, id_, query) -> str:
    """Return "OK", or the code with which a bank's request about the customer is refused."""
    principal = Principal("", frozenset({Scope.READ_OWN}), bank)
    request = build_request(network, principal, query, account=network.customer.hex(), id=id_.hex())
    try:
        await HANDLERS[route](request)
    except Refused as refusal:
        return refusal.reason.code
    return "OK"


def test_historical_read_returns_certified_value_or_is_refused(network):
    reader, key = network.get_replica(0).reader, ACCOUNT_KEY_PREFIX + network.customer
    unremembered_height, proofs = reader.height, []
    for _ in range(3):
        pay_shop(network)
        proofs.append(reader.prove_record(key))
    for proof in proofs:
        state = reader.open_state(proof.block.header.height)
        assert state.read_value(key) == proof.value
        assert state.link == reader.read_block_hashes(state.height, 1)
    assert len({proof.value for proof in proofs}) == 3
    state = reader.open_state(unremembered_height)
    assert state.read_value(b"rules") == reader.record(b"rules")
    with pytest.raises(Refused, match="Repeat the read"):
        state.read_value(key)
    with pytest.raises(Refused, match="Repeat the read"):
        reader.open_state(unremembered_height - 1)


def test_write_history_is_evicted_by_age_and_count(network, monkeypatch):
    reader = network.get_replica(0).reader
    old_height = pay_shop(network)
    network.advance_time(2 * RECENT_MS)
    recent_height = pay_shop(network)
    with pytest.raises(Refused):
        reader.open_state(old_height)
    reader.open_state(recent_height - 3)
    monkeypatch.setattr(recent_writes, "RECENT_ROWS_MAX", 1)
    pay_shop(network)
    with pytest.raises(Refused):
        reader.open_state(recent_height - 3)


async def test_access_to_a_pending_record_depends_on_its_value_at_that_height(network):
    pay_shop(network)
    opened = network.outcome(network.authorization())
    captured = network.outcome(network.capture(opened.id, opened.digest, 100))

    async def list_codes(bank: int) -> list[str]:
        heights = opened.height - 1, opened.height, captured.height
        return [await fetch_code(network, "pending", bank, opened.id, f"at={at}") for at in heights]

    assert await list_codes(BANK) == ["NOT_FOUND", "OK", "OK"]
    assert await list_codes(SHOP) == ["FOREIGN_ACCOUNT", "OK", "FOREIGN_ACCOUNT"]
    # A stranger cannot tell a record that has just changed from an unused id.
    assert await list_codes(STRANGER) == ["FOREIGN_ACCOUNT"] * 3
    unused = await fetch_code(network, "pending", STRANGER, bytes(32), f"at={opened.height - 1}")
    assert unused == "FOREIGN_ACCOUNT"


async def test_rejected_duplicate_of_another_bank_is_reported_as_unknown(network):
    original = network.outcome(network.instruction())
    duplicate = network.outcome(network.instruction(7, id=original.id))
    assert duplicate.reason == RejectReason.ID_TAKEN.number
    query = f"body_id={duplicate.body_id.hex()}"
    assert await fetch_code(network, "receipt", BANK, original.id, query) == "OK"
    stranger = Principal("", frozenset({Scope.READ_OWN}), STRANGER)
    request = build_request(
        network, stranger, query, account=network.root(STRANGER).hex(), id="77" * 32
    )
    with pytest.raises(Refused) as refusal:
        await HANDLERS["receipt"](request)
    assert refusal.value.reason is RejectReason.NOT_FOUND


async def test_halt_reason_and_metrics_are_hidden_from_a_bank(network):
    request = build_request(network, Principal("", frozenset({Scope.READ_METRICS}), BANK))
    request.app[DEPENDENCIES].node.status = lambda: SimpleNamespace(
        halted="balance 12345 is negative"
    )
    with pytest.raises(Refused, match="halted: its operator can find the reason"):
        await status_handlers.get_liveness(request)
    with pytest.raises(Refused, match="belongs to no bank"):
        await status_handlers.get_metrics(request)
