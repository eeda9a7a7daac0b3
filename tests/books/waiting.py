"""A test network at protocol level 3 with five held payments: one released, one denied, one
cancelled, one expired and one still held.
"""

from collections.abc import Callable
from dataclasses import dataclass

from msgspec.structs import replace

from tallystick.network.proofs.receipts import Outcome
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import NewLimit, Ruling
from tests.books.ledgers import ALDER, BIRCH, CAP_MINOR, CENTRAL, Holder, Town, town_genesis

PEOPLE = 2
"""The number of the rule that sets the maximum amount for manual review."""


@dataclass(frozen=True, slots=True)
class WaitingTown:
    """The test network, its account holders, and the first and last outcome of each held
    payment.
    """

    town: Town
    alice: Holder
    """A customer of Alder Bank whose payments all exceed her limit."""
    bob: Holder
    officer: Holder
    """Alder Bank's root account."""
    began: dict[str, Outcome]
    """The initial outcomes, keyed by how each payment ended (released, denied, cancelled, lapsed),
    plus one that is still held.
    """
    ended: dict[str, Outcome]


def people_decide(town: Town, limit_minor: int = 10**9) -> None:
    """Upgrade the network to protocol level 3, and allow manual review of customers' USD payments
    up to `limit_minor`.
    """
    town.raise_level(2)
    town.raise_level(3)
    (outcome,) = town.seal(town.changes(limits=(NewLimit(PEOPLE, "USD", 2, limit_minor, 0, ZERO),)))
    assert outcome.status == 1


def waiting_town(look: Callable[[Town], None] = lambda _: None) -> WaitingTown:
    """Return a network in which one held payment ends in each way, the last by expiry.

    `look` is called before any payment is held, while all are held, and at the end.
    """
    town = Town(replace(town_genesis(), governor=CENTRAL))
    alice, bob = town.open(ALDER), town.open(BIRCH)
    officer = town.root(ALDER)
    town.seal(town.issues(alice, 100_000_00))
    people_decide(town)
    look(town)
    names = ("released", "denied", "cancelled", "lapsed", "waits")
    payments = [
        town.may_wait(alice, bob, CAP_MINOR + at, for_ms=120_000 if name == "lapsed" else 0)
        for at, name in enumerate(names, 1)
    ]
    began = dict(zip(names, town.seal(*payments), strict=True))
    look(town)
    ended: dict[str, Outcome] = {}
    _, ended["released"] = town.seal(town.decides(officer, began["released"].digest, Ruling.LET_GO))
    outcomes = town.seal(
        town.decides(officer, began["denied"].digest, Ruling.DENY),
        town.pays(bob, alice, 7_00),
        town.decides(alice, began["cancelled"].digest, Ruling.CANCEL),
    )
    ended["denied"], ended["cancelled"] = outcomes[3:]
    town.now_ms += 300_000
    while "lapsed" not in ended:
        for outcome in town.seal():
            ended["lapsed"] = outcome
    town.seal(town.pays(bob, alice, 1_00))
    look(town)
    return WaitingTown(town, alice, bob, officer, began, ended)
