"""A test network with five held payments: one released, one denied, one cancelled, one
expired and one still held.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewLimit, Ruling
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, AccountHolder, FakeLedger

MANUAL_REVIEW_RULE = 2
"""The number of the rule that sets the maximum amount for manual review."""


@dataclass(frozen=True, slots=True)
class HeldPaymentScenario:
    """The test network, its account holders, and the first and last outcome of each held
    payment.
    """

    fake_ledger: FakeLedger
    alice: AccountHolder
    """A customer of Alder Bank whose payments all exceed her limit."""
    bob: AccountHolder
    officer: AccountHolder
    """Alder Bank's root account."""
    began: dict[str, Outcome]
    """The initial outcomes, keyed by how each payment ended (released, denied, cancelled, lapsed),
    plus one that is still held.
    """
    ended: dict[str, Outcome]


def people_decide(network: FakeLedger, limit_minor: int = 10**9) -> None:
    """Allow manual review of customers' USD payments up to `limit_minor`."""
    (outcome,) = network.seal(
        network.changes(limits=(NewLimit(MANUAL_REVIEW_RULE, "USD", 2, limit_minor, 0, ZERO),))
    )
    assert outcome.status == 1


def build_held_payment_scenario(
    on_step: Callable[[FakeLedger], None] = lambda _: None,
    level: int = NEWEST,
) -> HeldPaymentScenario:
    """Return a network in which one held payment ends in each way, the last by expiry.

    `on_step` is called before any payment is held, while all are held, and at the end.
    """
    network = FakeLedger(level=level)
    alice, bob = network.open(ALDER), network.open(BIRCH)
    reviewer = network.get_root_holder(ALDER)
    network.seal(network.make_issue(alice, 100_000_00))
    people_decide(network)
    on_step(network)
    names = ("released", "denied", "cancelled", "lapsed", "waits")
    payments = [
        network.make_holdable_payment(
            alice, bob, CAP_MINOR + number, valid_for_ms=120_000 if name == "lapsed" else 0
        )
        for number, name in enumerate(names, 1)
    ]
    initial_outcomes = dict(zip(names, network.seal(*payments), strict=True))
    on_step(network)
    final_outcomes: dict[str, Outcome] = {}
    _, final_outcomes["released"] = network.seal(
        network.make_decision(reviewer, initial_outcomes["released"].digest, Ruling.LET_GO)
    )
    outcomes = network.seal(
        network.make_decision(reviewer, initial_outcomes["denied"].digest, Ruling.DENY),
        network.make_transfer(bob, alice, 7_00),
        network.make_decision(alice, initial_outcomes["cancelled"].digest, Ruling.CANCEL),
    )
    final_outcomes["denied"], final_outcomes["cancelled"] = outcomes[3:]
    network.now_ms += 300_000
    while "lapsed" not in final_outcomes:
        for outcome in network.seal():
            final_outcomes["lapsed"] = outcome
    network.seal(network.make_transfer(bob, alice, 1_00))
    on_step(network)
    return HeldPaymentScenario(network, alice, bob, reviewer, initial_outcomes, final_outcomes)
