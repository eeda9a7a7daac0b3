"""An instant payment that is late, or lacks its acceptance, stays blocked."""

import pytest

from tallystick.services.iso.delivery.lost_messages import BREACH_REASON
from tallystick.services.iso.delivery.received_offers import ReceivedOffers
from tallystick.services.iso.store.offer_state import Offer
from tallystick.services.iso.store.offer_store import add_offers
from tests.books import receiving_bank
from tests.books.ledgers import ALDER, BIRCH
from tests.books.receiving_bank import AMOUNT_MINOR, open_receiving_bank, route_hubs_return
from tests.unit.network.iso20022.samples import UETR
from tests.unit.services.iso.instant_samples import build_instant


def receive_late(gateway, monkeypatch, **changes):
    now_ms = gateway.ledger.now_ms
    with monkeypatch.context() as patch:
        patch.setattr(
            receiving_bank, "sample_document", lambda: build_instant(UETR, now_ms - 8_000)
        )
        incoming = gateway.announce("Henrike Aldous")
    offer = Offer(incoming.message.key, incoming.uetr, now_ms, now_ms - 7_000)._replace(**changes)
    gateway.run(gateway.database.write(add_offers, [offer]))
    gateway.scenario.seal("received", incoming.raw)
    for _ in range(3):
        gateway.work()
        assert route_hubs_return(gateway, incoming) == "PDNG"
        gateway.run(gateway.search.recover())
    assert gateway.read_blocked_minor(incoming.raw) == AMOUNT_MINOR
    return incoming, f"Payment {incoming.uetr}"


def test_officers_return_or_release_it_and_the_hub_never_books_it(tmp_path, monkeypatch):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.run(gateway.search.start())
        returned, name = receive_late(gateway, monkeypatch)
        assert BREACH_REASON in gateway.bank.sign_in().open(gateway.bank.find_hit(name)[0]).text
        gateway.bank.decide(name, "confirm_hit")
        gateway.fund_return()
        gateway.decide_payment(name, "return_payment")
        gateway.work(4)
        assert gateway.read_return(returned)
        assert gateway.pay_return(returned)

        released, name = receive_late(gateway, monkeypatch)
        gateway.bank.decide(name, "clear_hit")
        gateway.work(4)
        assert gateway.read_blocked_minor(released.raw) == 0
        assert route_hubs_return(gateway, released) == gateway.birch.account
        assert not any(map(gateway.is_delivered, (returned, released)))


@pytest.mark.parametrize("is_released", [False, True])
def test_proof_of_acceptance_delivers_unless_credited_by_hand(tmp_path, monkeypatch, is_released):
    with open_receiving_bank(tmp_path) as gateway:
        gateway.run(gateway.search.start())
        now_ms = gateway.ledger.now_ms
        unanswered = {"deadline_ms": now_ms + 8_000, "answered_ms": None}
        incoming, name = receive_late(gateway, monkeypatch, **unanswered)
        if is_released:
            gateway.bank.decide(name, "clear_hit")
        gateway.work(4)
        parts = gateway.database, gateway.vault, ALDER, gateway.outbox, gateway.screening.gate
        offers = ReceivedOffers(*parts, None, lambda: gateway.ledger.now_ms, True)
        proofs = {(incoming.id, incoming.message.root): now_ms}
        gateway.run(gateway.database.write(offers.restore, BIRCH, proofs))
        gateway.run(gateway.search.recover())
        gateway.work(4)
        assert gateway.read_blocked_minor(incoming.raw) == 0
        assert gateway.is_delivered(incoming) is not is_released
