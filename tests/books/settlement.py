"""A test network in which every outcome of instructions, deals and controls occurs."""

from dataclasses import dataclass, field
from functools import cache
from typing import Any, Final

from tallystick.contracts.aml.measures import assessments, totals
from tallystick.contracts.aml.rule_outcome import HOLD, REJECT
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.payment_refs import encode_refund_reference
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
from tallystick.services.database.cursor import LedgerPosition
from tests.books.ledgers import ALDER, BIRCH, CEDAR, CENTRAL, AccountHolder, FakeLedger

CUSTOMER: Final = b"c" * 32
ORDER: Final = b"o" * 32
REQUEST: Final = b"r" * 32
DAY_MS: Final = 86_400_000
VISIBLE_ROW: Final = LimitRow(
    totals.SENT_AMOUNT.number, int(Period.WEEK), False, 4_444_44, REJECT, visible=True
)
HIDDEN_ROW: Final = LimitRow(totals.SENT_AMOUNT.number, 0, False, 777_77, HOLD)
SCREENING_ROW: Final = LimitRow(assessments.SCREENING.number, 0, False, 0, REJECT)


@dataclass
class SettlementScenario:
    """Alice and her second account bank with Alder, the shop and seller with Birch, and Carol with
    Cedar. `places` has the position of each named outcome.
    """

    fake_ledger: FakeLedger = field(default_factory=FakeLedger)
    places: dict[str, LedgerPosition] = field(default_factory=dict)

    def __post_init__(self) -> None:
        banks = ALDER, ALDER, ALDER, ALDER, BIRCH, BIRCH, CEDAR
        self.people = [self.fake_ledger.open(bank) for bank in banks]
        self.alice, self.second, self.attester, self.blocked, self.shop, self.seller, self.carol = (
            self.people
        )
        self.authority = self.fake_ledger.open(CENTRAL)

    def make_transaction(self, kind: Any, sender: AccountHolder, **fields: Any) -> bytes:
        """Return a signed transaction of any kind."""
        return self.fake_ledger.purse.sign(
            kind(**self.fake_ledger._next_common_fields(sender) | fields), sender.key
        )

    def seal(self, names: str, *transactions: bytes) -> list[Outcome]:
        """Order a block, and name its outcomes. A name that starts with ! must be a rejection."""
        outcomes = self.fake_ledger.seal(*transactions)
        for name, outcome in zip(names.split(), outcomes, strict=True):
            assert (outcome.status == Status.REJECTED) == name.startswith("!"), (
                name,
                outcome.reason,
            )
            self.places[name.lstrip("!")] = LedgerPosition(outcome.height, outcome.index)
        return outcomes

    def make_instruction(
        self,
        sender: AccountHolder,
        *legs: tuple[AccountHolder, AccountHolder, str, int],
        **overrides: Any,
    ) -> bytes:
        built_legs = tuple(
            Leg(debtor.account, creditor.account, asset, amount_minor)
            for debtor, creditor, asset, amount_minor in legs
        )
        return self.make_transaction(Instruction, sender, legs=built_legs, **overrides)

    def make_authorization(self, amount_minor: int, **overrides: Any) -> bytes:
        overrides |= {
            "capturer": self.shop.account,
            "settle_by_ms": self.fake_ledger.now_ms + DAY_MS,
        }
        return self.make_instruction(
            self.alice, (self.alice, self.shop, "USD", amount_minor), **overrides
        )

    def digest(self, raw: bytes) -> bytes:
        return self.fake_ledger.purse.digest(decode_canonical(raw))

    def make_resolve(
        self, sender: AccountHolder, raw: bytes, action: ResolveAction, amount_minor: int
    ) -> bytes:
        payment = decode_canonical(raw)
        payment_fields = {
            "payer": payment.account,
            "payment_id": payment.id,
            "payment": self.digest(raw),
        }
        return self.make_transaction(
            Resolve,
            sender,
            **payment_fields,
            action=int(action),
            asset="USD",
            amount_minor=amount_minor,
        )

    def make_policy_change(
        self, bank: Any, *limit_sets: LimitSet, roles: tuple[NewRole, ...] = ()
    ) -> bytes:
        fields = {"limits": (), "tiers": (), "assets": (), "roles": roles, "limit_sets": limit_sets}
        return self.make_transaction(
            ChangePolicy, self.fake_ledger.get_root_holder(bank), for_bank=bank != CENTRAL, **fields
        )

    def make_restriction(
        self, sender: AccountHolder, holder: AccountHolder, add: int, **overrides: Any
    ) -> bytes:
        fields = {"whole_customer": False, "by_authority": False, "reference": ZERO, "lift": 0}
        return self.make_transaction(
            Restrict, sender, holder=holder.account, add=int(add), **fields | overrides
        )


@cache
def shared_settlement_scenario() -> SettlementScenario:
    """Return the shared network. Callers must not add blocks to it."""
    return build_settlement_scenario()


def build_settlement_scenario(level: int = NEWEST) -> SettlementScenario:
    scenario = SettlementScenario(FakeLedger(level=level))
    network = scenario.fake_ledger
    funded = scenario.alice, scenario.second, scenario.carol, network.get_root_holder(CENTRAL)
    network.seal(
        *(
            network.make_issue(holder, 4_000_00, code)
            for holder in funded
            for code in ("USD", "EUR")
        )
    )
    _add_instructions(scenario)
    _add_deals(scenario)
    _add_controls(scenario)
    return scenario


def _add_instructions(scenario: SettlementScenario) -> None:
    network, alice, shop, seller = (
        scenario.fake_ledger,
        scenario.alice,
        scenario.shop,
        scenario.seller,
    )
    legs = (alice, seller, "USD", 90_00), (alice, shop, "USD", 10_00), (alice, shop, "EUR", 5_00)
    scenario.seal("split", scenario.make_instruction(alice, *legs))
    refund_root = encode_refund_reference(scenario.places["split"].height, 0, bytes(12))
    scenario.seal(
        "refund", network.make_transfer(shop, alice, 2_00, "EUR", payload_root=refund_root)
    )
    many_legs = [
        (alice, payee, code, 1)
        for payee in (*scenario.people[1:], scenario.authority, network.get_root_holder(ALDER))
        for code in ("USD", "EUR")
    ]
    scenario.seal("wide", scenario.make_instruction(alice, *many_legs))
    scenario.seal(
        "!unfunded",
        scenario.make_instruction(seller, (seller, shop, "USD", 999_00), (seller, shop, "EUR", 1)),
    )
    captured, voided = scenario.make_authorization(120_00), scenario.make_authorization(7_00)
    scenario.seal("authorized open", captured, scenario.make_authorization(33_00, request=REQUEST))
    scenario.seal(
        "capture captured", scenario.make_resolve(shop, captured, ResolveAction.CAPTURE, 95_00)
    )
    scenario.seal(
        "brief void !voided", voided, scenario.make_resolve(shop, voided, ResolveAction.VOID, 7_00)
    )
    scenario.seal(
        "redeemed",
        scenario.make_transaction(
            Redeem, network.get_root_holder(CENTRAL), asset="USD", amount_minor=500_00
        ),
    )


def _add_deals(scenario: SettlementScenario) -> None:
    alice, carol = scenario.alice, scenario.carol
    deadline = {"settle_by_ms": scenario.fake_ledger.now_ms + DAY_MS}
    legs = (carol, alice, "EUR", 50_00), (alice, carol, "USD", 55_00)
    sides = [
        scenario.make_instruction(sender, *legs, request=b"1" * 32, **deadline)
        for sender in (alice, carol)
    ]
    scenario.seal("first_side second_side matched", *sides)
    scenario.seal("offer", scenario.make_instruction(carol, *legs, request=b"2" * 32, **deadline))
    mismatched_legs = legs[0], (alice, carol, "USD", 54_99)
    scenario.seal(
        "!differs",
        scenario.make_instruction(alice, *mismatched_legs, request=b"2" * 32, **deadline),
    )


def _add_controls(scenario: SettlementScenario) -> None:
    network, alice, shop, alder = (
        scenario.fake_ledger,
        scenario.alice,
        scenario.shop,
        scenario.fake_ledger.get_root_holder(ALDER),
    )
    limit_set = LimitSet("USD", 2, NO_ACCOUNT, (VISIBLE_ROW, HIDDEN_ROW, SCREENING_ROW), ZERO)
    attester = NewRole("attester", scenario.attester.account, 0, ZERO)
    authority = NewRole("freeze-authority", scenario.authority.account, 0, ZERO)
    scenario.seal(
        "rows authority",
        scenario.make_policy_change(ALDER, limit_set, roles=(attester,)),
        scenario.make_policy_change(CENTRAL, roles=(authority,)),
    )
    holders = tuple(sorted((alice.account, scenario.second.account)))
    scenario.seal(
        "linked", scenario.make_transaction(LinkCustomer, alder, customer=CUSTOMER, holders=holders)
    )
    hold_options = {
        "options": int(InstructionOption.MAY_HOLD),
        "settle_by_ms": network.now_ms + DAY_MS,
    }
    held = scenario.make_instruction(
        alice, (alice, shop, "USD", 700_00), (alice, scenario.seller, "USD", 100_00), **hold_options
    )
    scenario.seal("held !declined", held, network.make_transfer(alice, shop, 800_00))
    screened_payment = scenario.make_instruction(
        alice, (alice, scenario.carol, "USD", 60_00), (alice, scenario.carol, "EUR", 9_00)
    )
    assessment_fields = {
        "subject": int(Subject.ASSESSMENT),
        "value": Assessment(None, True).value,
        "basis": ZERO,
    }
    scenario.seal(
        "assessed",
        scenario.make_transaction(
            Attest, scenario.attester, id=scenario.digest(screened_payment), **assessment_fields
        ),
    )
    scenario.seal("!hit", screened_payment)
    order = {"by_authority": True, "reference": ORDER, "asset": "USD", "amount_minor": 300_00}
    scenario.seal(
        "ordered",
        scenario.make_restriction(scenario.authority, alice, RestrictionFlag.BLOCK_AMOUNT, **order),
    )
    seizure_fields = {
        "holder": alice.account,
        "creditor": scenario.carol.account,
        **order,
        "amount_minor": 100_00,
    }
    scenario.seal(
        "!unendorsed", scenario.make_transaction(Seize, scenario.authority, **seizure_fields)
    )
    seizure = scenario.make_transaction(
        Seize,
        scenario.authority,
        **seizure_fields,
        cosigner=network.get_root_holder(CENTRAL).account,
    )
    endorsement_fields = {"subject": int(Subject.ENDORSEMENT), "value": 1, "basis": ZERO}
    scenario.seal(
        "endorsed",
        scenario.make_transaction(
            Attest,
            network.get_root_holder(CENTRAL),
            id=scenario.digest(seizure),
            **endorsement_fields,
        ),
    )
    scenario.seal("seized", seizure)
    scenario.seal(
        "closed",
        scenario.make_restriction(
            network.get_root_holder(BIRCH), scenario.seller, RestrictionFlag.NO_CREDITS
        ),
    )
    scenario.seal("!bounced", network.make_transfer(alice, scenario.seller, 1_00))
    scenario.seal(
        "flagged",
        scenario.make_restriction(
            alder, scenario.second, RestrictionFlag.REVIEW, whole_customer=True
        ),
    )
