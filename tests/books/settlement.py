"""A test network at protocol level 5 in which every new kind of outcome occurs."""

from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

from tallystick.contracts.aml.measures import assessments, totals
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.network.proofs.payment_refs import refund_name
from tallystick.network.proofs.receipts import Outcome, Status
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Attest,
    ChangePolicy,
    Instruction,
    Leg,
    LinkCustomer,
    NewRole,
    Redeem,
    Resolve,
    Restrict,
    Seize,
    Subject,
)
from tallystick.network.wire.transactions.codec import decode_canonical
from tallystick.network.wire.transactions.controls import (
    Assessment,
    LimitRow,
    LimitSet,
    Period,
    RestrictionFlag,
)
from tallystick.network.wire.transactions.instructions import InstructionOption, ResolveAction
from tallystick.services.books.cursor import Place
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, Holder, Town

CUSTOMER: Final = b"c" * 32
ORDER: Final = b"o" * 32
REQUEST: Final = b"r" * 32
DAY_MS: Final = 86_400_000
VISIBLE: Final = LimitRow(
    totals.SENT_AMOUNT.number, int(Period.WEEK), False, 4_444_44, REJECT, visible=True
)
HIDDEN: Final = LimitRow(totals.SENT_AMOUNT.number, 0, False, 777_77, HOLD)
SCREENED: Final = LimitRow(assessments.SCREENING.number, 0, False, 0, REJECT)


@dataclass
class SettlementTown:
    """Alice and her second account bank with Alder, the shop and seller with Birch, and Carol with
    Cedar. `places` has the position of each named outcome.
    """

    town: Town = field(default_factory=Town)
    places: dict[str, Place] = field(default_factory=dict)

    def __post_init__(self) -> None:
        banks = ALDER, ALDER, ALDER, ALDER, BIRCH, BIRCH, CEDAR
        self.people = [self.town.open(bank) for bank in banks]
        self.alice, self.second, self.attester, self.blocked, self.shop, self.seller, self.carol = (
            self.people
        )
        self.authority = self.town.open(CENTRAL)

    def signed(self, kind: Any, sender: Holder, **fields: Any) -> bytes:
        """Return a signed transaction of any kind."""
        return self.town.purse.sign(kind(**self.town._common(sender) | fields), sender.key)

    def seal(self, names: str, *raws: bytes) -> list[Outcome]:
        """Order a block, and name its outcomes. A name that starts with ! must be a rejection."""
        outcomes = self.town.seal(*raws)
        for name, outcome in zip(names.split(), outcomes, strict=True):
            assert (outcome.status == Status.REJECTED) == name.startswith("!"), (
                name,
                outcome.reason,
            )
            self.places[name.lstrip("!")] = Place(outcome.height, outcome.index)
        return outcomes

    def instruction(
        self, sender: Holder, *legs: tuple[Holder, Holder, str, int], **more: Any
    ) -> bytes:
        made = tuple(Leg(a.account, b.account, asset, minor) for a, b, asset, minor in legs)
        return self.signed(Instruction, sender, legs=made, **more)

    def authorizes(self, minor: int, **more: Any) -> bytes:
        more |= {"capturer": self.shop.account, "settle_by_ms": self.town.now_ms + DAY_MS}
        return self.instruction(self.alice, (self.alice, self.shop, "USD", minor), **more)

    def digest(self, raw: bytes) -> bytes:
        return self.town.purse.digest(decode_canonical(raw))

    def resolves(self, sender: Holder, raw: bytes, action: ResolveAction, minor: int) -> bytes:
        payment = decode_canonical(raw)
        named = {"payer": payment.account, "payment_id": payment.id, "payment": self.digest(raw)}
        return self.signed(
            Resolve, sender, **named, action=int(action), asset="USD", amount_minor=minor
        )

    def policy(self, bank: Any, *sets: LimitSet, roles: tuple[NewRole, ...] = ()) -> bytes:
        lists = {"limits": (), "tiers": (), "assets": (), "roles": roles, "limit_sets": sets}
        return self.signed(ChangePolicy, self.town.root(bank), for_bank=bank != CENTRAL, **lists)

    def restricts(self, sender: Holder, holder: Holder, add: int, **more: Any) -> bytes:
        fields = {"whole_customer": False, "by_authority": False, "reference": ZERO, "lift": 0}
        return self.signed(Restrict, sender, holder=holder.account, add=int(add), **fields | more)


@cache
def settlement_town() -> SettlementTown:
    """Return the shared network. Callers must not add blocks to it."""
    made = SettlementTown()
    town = made.town
    for level in range(2, 6):
        town.raise_level(level)
    funded = made.alice, made.second, made.carol, town.root(CENTRAL)
    town.seal(*(town.issues(each, 4_000_00, code) for each in funded for code in ("USD", "EUR")))
    _instructions(made)
    _deals(made)
    _controls(made)
    return made


def _instructions(made: SettlementTown) -> None:
    town, alice, shop, seller = made.town, made.alice, made.shop, made.seller
    legs = (alice, seller, "USD", 90_00), (alice, shop, "USD", 10_00), (alice, shop, "EUR", 5_00)
    made.seal("split", made.instruction(alice, *legs))
    name = refund_name(made.places["split"].height, 0, bytes(12))
    made.seal("refund", town.pays(shop, alice, 2_00, "EUR", payload_root=name))
    wide = [
        (alice, each, code, 1)
        for each in (*made.people[1:], made.authority, town.root(ALDER))
        for code in ("USD", "EUR")
    ]
    made.seal("wide", made.instruction(alice, *wide))
    made.seal(
        "!unfunded",
        made.instruction(seller, (seller, shop, "USD", 999_00), (seller, shop, "EUR", 1)),
    )
    first, voided = made.authorizes(120_00), made.authorizes(7_00)
    made.seal("authorized open", first, made.authorizes(33_00, request=REQUEST))
    made.seal("capture captured", made.resolves(shop, first, ResolveAction.CAPTURE, 95_00))
    made.seal("brief void !voided", voided, made.resolves(shop, voided, ResolveAction.VOID, 7_00))
    made.seal("redeemed", made.signed(Redeem, town.root(CENTRAL), asset="USD", amount_minor=500_00))


def _deals(made: SettlementTown) -> None:
    alice, carol = made.alice, made.carol
    until = {"settle_by_ms": made.town.now_ms + DAY_MS}
    legs = (carol, alice, "EUR", 50_00), (alice, carol, "USD", 55_00)
    sides = [made.instruction(each, *legs, request=b"1" * 32, **until) for each in (alice, carol)]
    made.seal("first_side second_side matched", *sides)
    made.seal("offer", made.instruction(carol, *legs, request=b"2" * 32, **until))
    other = legs[0], (alice, carol, "USD", 54_99)
    made.seal("!differs", made.instruction(alice, *other, request=b"2" * 32, **until))


def _controls(made: SettlementTown) -> None:
    town, alice, shop, alder = made.town, made.alice, made.shop, made.town.root(ALDER)
    rows = LimitSet("USD", 2, NO_ACCOUNT, (VISIBLE, HIDDEN, SCREENED), ZERO)
    attester = NewRole("attester", made.attester.account, 0, ZERO)
    authority = NewRole("freeze-authority", made.authority.account, 0, ZERO)
    made.seal(
        "rows authority",
        made.policy(ALDER, rows, roles=(attester,)),
        made.policy(CENTRAL, roles=(authority,)),
    )
    holders = tuple(sorted((alice.account, made.second.account)))
    made.seal("linked", made.signed(LinkCustomer, alder, customer=CUSTOMER, holders=holders))
    waits = {"options": int(InstructionOption.MAY_HOLD), "settle_by_ms": town.now_ms + DAY_MS}
    held = made.instruction(
        alice, (alice, shop, "USD", 700_00), (alice, made.seller, "USD", 100_00), **waits
    )
    made.seal("held !declined", held, town.pays(alice, shop, 800_00))
    hit = made.instruction(
        alice, (alice, made.carol, "USD", 60_00), (alice, made.carol, "EUR", 9_00)
    )
    assessed = {
        "subject": int(Subject.ASSESSMENT),
        "value": Assessment(None, True).value,
        "basis": ZERO,
    }
    made.seal("assessed", made.signed(Attest, made.attester, id=made.digest(hit), **assessed))
    made.seal("!hit", hit)
    order = {"by_authority": True, "reference": ORDER, "asset": "USD", "amount_minor": 300_00}
    made.seal(
        "ordered", made.restricts(made.authority, alice, RestrictionFlag.BLOCK_AMOUNT, **order)
    )
    seizure = {
        "holder": alice.account,
        "creditor": made.carol.account,
        **order,
        "amount_minor": 100_00,
    }
    made.seal("!unendorsed", made.signed(Seize, made.authority, **seizure))
    seize = made.signed(Seize, made.authority, **seizure, cosigner=town.root(CENTRAL).account)
    endorsed = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
    made.seal(
        "endorsed", made.signed(Attest, town.root(CENTRAL), id=made.digest(seize), **endorsed)
    )
    made.seal("seized", seize)
    made.seal("closed", made.restricts(town.root(BIRCH), made.seller, RestrictionFlag.NO_CREDITS))
    made.seal("!bounced", town.pays(alice, made.seller, 1_00))
    made.seal(
        "flagged", made.restricts(alder, made.second, RestrictionFlag.REVIEW, whole_customer=True)
    )
