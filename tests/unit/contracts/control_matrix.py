"""Every action that moves or frees money or grants authority, against every control.

An action is a function that attempts it on a `Probe` and returns whether it had its effect. Its row
lists the controls that do not stop it, each with the reason. Every other control must stop it.
"""

from collections.abc import Callable
from typing import NamedTuple

from tallystick.contracts.aml.rule_outcome import HOLD
from tallystick.network.wire import transactions as kinds
from tallystick.network.wire.transactions import Ruling
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels.bound_grants import NO_DEBITS, GrantScenario, activate
from tests.vectors.levels.guarded_payments import BLOCK, REVIEW, SCREENING, with_one_key
from tests.vectors.levels.history_builder import ALDER, BIRCH
from tests.vectors.levels.instructions import CANCEL, CAPTURE, DENY, MAY_HOLD, RELEASE
from tests.vectors.levels.pauses import END, PAUSE, RESUME
from tests.vectors.levels.scenario import DAY_MS
from tests.vectors.levels.settlement import make_short_day

AMOUNT = 100
CONTROLS = LIMITS, HOLDS, RESTRICTIONS, SCREENS, SIGNING, NAMED, TWO, STATUS, DAY = (
    "limits",
    "holds",
    "restrictions",
    "screening",
    "signing limits",
    "named keys",
    "two approvers",
    "bank status",
    "business day",
)


class Probe(GrantScenario):
    """A ledger on which one control meets an action of Alder or its settlement account, Alice."""

    def __init__(self, control):
        super().__init__(9)
        self.control = control
        self.pending = None

    def enter(self, payment, *attestations):
        """Send a payment that is meant to become pending."""
        self.run(*attestations, payment)
        self.pending = payment
        return payment

    def hold_for_bank(self, payment):
        self.run(self.restrict(self.alder, self.alice, REVIEW), payment)
        self.pending = payment
        return payment

    def attempt(self, build=None, endorser=None):
        """Apply the control, run the transaction that `build` returns, and return its label."""
        self._apply_control(None if build is None else build().account)
        if build is None:
            return None
        transaction = build()
        before = []
        if self.control in (SIGNING, NAMED):
            transaction = with_one_key(transaction)
        if self.control == SCREENS and self.pending is None:
            before.append(self.assess(self.attester, transaction, screening_hit=True))
        if endorser is not None and self.control != TWO:
            before.append(self.endorse(endorser, transaction))
        return self.run(*before, transaction)[-1]

    def _apply_control(self, sender):
        if self.control == RESTRICTIONS:
            frozen = self.central if sender == self.central else self.alice
            self.expect(self.restrict(self.authority, frozen, NO_DEBITS, order=9))
        elif self.control == SCREENS and self.pending is not None:
            self.expect(
                self.pause(self.attester, self.pending, PAUSE, valid_until_ms=self.now_ms + 60_000)
            )
        elif self.control == SCREENS:
            self.expect(self.set_limits(self.alder, SCREENING, for_bank=True))
        elif self.control in (SIGNING, NAMED) and sender is not None:
            if self.account(sender).threshold == 1:
                self.expect(self.set_keys(sender, 70, 71))
            if self.control == NAMED:
                self.expect(
                    self.sign(kinds.SetLimitSigners, sender, keys=self.get_keys(sender)[1:])
                )
            limit = AMOUNT if self.control == NAMED else 1
            limits = (kinds.SigningLimit("EUR", limit, limit),)
            self.expect(self.sign(kinds.SetSigningLimits, sender, limits=limits))
        elif self.control == TWO:
            self.expect(self.appoint(two_above=0))
        elif self.control == STATUS:
            self.run(self.govern(ALDER, BankAction.SUSPEND))
        elif self.control == DAY:
            day = make_short_day(self, self.now_ms)
            self.expect(
                self.calendar(self.central, day, make_short_day(self, self.now_ms + DAY_MS, 1))
            )
            self.skip_to(day.close_ms)

    def pays(self, build=None, endorser=None, payee=None):
        """Return whether an attempt moves money to the payee."""
        before = self.balance(payee or self.bob)
        self.attempt(build, endorser)
        return self.balance(payee or self.bob) > before

    def frees(self, build=None, then=None):
        """Return whether an attempt ends the pending payment and leaves none of it blocked."""
        self.attempt(build)
        if then is not None:
            then()
        return self.final_label(self.pending) is not None and not self.blocks(self.alice)

    def settles(self, build, endorser=None):
        return self.attempt(build, endorser) == "SETTLED"

    def new_payment(self):
        return self.payment(self.alice, self.bob, AMOUNT, valid_until_ms=self.now_ms + 600_000)

    def new_hold(self):
        return self.split(self.alice, (self.bob, AMOUNT), options=MAY_HOLD)

    def new_authorization(self):
        return self.authorize(self.alice, self.bob, AMOUNT)

    def new_deal(self):
        legs = self.leg(self.alice, self.bob, AMOUNT), self.leg(self.bob, self.alice, 1, "JPY")
        return self.now_ms, legs, self.now_ms + DAY_MS


def decide(ruling, sender="reviewer"):
    def act(p):
        held = p.hold_for_bank(p.new_payment())
        outcome = p.pays if ruling == Ruling.LET_GO else p.frees
        return outcome(lambda: p.decide(getattr(p, sender), held, ruling))

    return act


def resolve(action, sender="reviewer"):
    def act(p):
        is_authorization = action in (CAPTURE, ResolveAction.VOID)
        pending = (
            p.enter(p.new_authorization()) if is_authorization else p.hold_for_bank(p.new_hold())
        )
        outcome = p.pays if action in (CAPTURE, RELEASE) else p.frees
        return outcome(lambda: p.resolve(getattr(p, sender), pending, action))

    return act


def match_deal(p):
    terms = p.new_deal()
    p.enter(p.commit(p.alice, *terms))
    return p.pays(lambda: p.commit(p.bob, *terms))


def net_queue(p):
    queued = p.enter(p.queue(p.alice, p.bob, AMOUNT, earliest_ms=p.now_ms + 100_000))
    p.attempt()
    p.skip_to(queued.earliest_ms)
    p.run()
    return p.final_label(queued) == "SETTLED"


def resume(p):
    p.expect(p.set_limits(p.alder, SCREENING, holder=p.alice))
    held = p.new_hold()
    p.enter(held, p.flag(held))
    return p.pays(lambda: p.pause(p.attester, held, RESUME, valid_until_ms=p.now_ms + 90_000))


def attest_late(subject, value, role=None):
    def act(p):
        measure = "fraud_score" if subject == kinds.Subject.SCORE else "screening"
        row = limit_row(measure, 5_000 if measure == "fraud_score" else 0, if_missing=HOLD)
        p.expect(p.set_limits(p.alder, row, holder=p.alice))
        if role is not None:
            p.expect(p.assign_role(p.governor, role, p.carol))
        held = p.enter(p.new_hold())
        return p.pays(lambda: p.attest(p.carol if role else p.attester, held, subject, value))

    return act


def end(p):
    held = p.hold_for_bank(p.new_hold())
    p.attempt(lambda: p.pause(p.attester, held, END, valid_until_ms=p.now_ms + 90_000))
    return p.final_label(held) is not None and (p.control != SCREENS or not p.blocks(p.alice))


def expire(p):
    held = p.hold_for_bank(p.new_payment())
    return p.frees(then=lambda: (p.skip_to(held.valid_until_ms + 120_000), p.sweep()))


def seize(p):
    p.expect(
        p.restrict(p.alder, p.blocked, NO_DEBITS),
        p.restrict(p.alder, p.alice, BLOCK, amount_minor=AMOUNT),
    )
    return p.pays(
        lambda: p.seize(p.reviewer, p.alice, p.blocked, AMOUNT, cosigner=p.deputy),
        p.deputy,
        p.blocked,
    )


def issue(p):
    p.expect(
        p.change_asset(p.governor, "EUR", issuer=ALDER),
        p.assign_bank_role(p.alder, "issuer", p.alice),
    )
    return p.pays(
        lambda: p.sign(kinds.Issue, p.alice, creditor=p.bob, asset="EUR", amount_minor=AMOUNT)
    )


def redeem(p):
    p.expect(
        p.change_asset(p.governor, "EUR", issuer=ALDER),
        p.assign_bank_role(p.alder, "issuer", p.alice),
    )
    return p.settles(lambda: p.sign(kinds.Redeem, p.alice, asset="EUR", amount_minor=AMOUNT))


def lift_block(p):
    p.expect(p.restrict(p.reviewer, p.savings, BLOCK, amount_minor=AMOUNT))
    return p.settles(lambda: p.restrict(p.reviewer, p.savings, lift=BLOCK))


def unlink(p):
    p.expect(p.link(p.reviewer, 1, p.savings))
    return p.settles(lambda: p.unlink(p.reviewer, p.savings), p.deputy)


def change_limits(p):
    p.expect(p.assign_bank_role(p.alder, "limit-author", p.deputy))
    return p.settles(lambda: p.set_limits(p.reviewer, for_bank=True), p.deputy)


def extend_day(p):
    day = p.day(1)
    p.expect(p.change_asset(p.governor, "EUR", issuer=ALDER), p.calendar(p.governor, day))
    return p.settles(lambda: p.extend(p.reviewer, day, 1_000, cosigner=p.deputy), p.deputy)


def recover(final_action):
    """Recover Alder's root keys over its objection, which needs its endorser."""

    def act(p):
        p.expect(p.appoint_endorser(p.alder, p.birch), p.act(p.alder, BankAction.OBJECT))
        p.expect(p.govern(ALDER, BankAction.SUSPEND), p.propose(ALDER))
        if final_action == BankAction.ENDORSE_KEYS:
            if p.control == STATUS:
                p.expect(p.govern(BIRCH, BankAction.SUSPEND))
            return p.settles(lambda: p.endorse_keys(p.birch, ALDER))
        if p.control != TWO:
            p.expect(p.endorse_keys(p.birch, ALDER))
        p.wait_for_delay()
        return p.settles(lambda: p.complete(ALDER))

    return act


def undo(action, first_action):
    def act(p):
        p.expect(p.govern(ALDER, first_action))
        return p.settles(lambda: p.govern(ALDER, action))

    return act


def sends(build):
    return lambda p: p.settles(lambda: build(p))


class Row(NamedTuple):
    """An action, and why each control that does not stop it need not."""

    attempt: Callable[[Probe], bool]
    exempt: dict[str, str]


def returns_money(attempt, **further):
    reason = (
        "Money that returns to its payer is never refused, and stays under the payer's controls."
    )
    exempt = dict.fromkeys((LIMITS, HOLDS, RESTRICTIONS, STATUS, DAY), reason)
    exempt[TWO] = "Ending a payment pays nobody, so one person may."
    return Row(attempt, exempt | {name.replace("_", " "): text for name, text in further.items()})


def grants(attempt, *, two=None, status=None):
    reason = "It moves no money. The payments that it enables meet this control."
    exempt = dict.fromkeys((LIMITS, HOLDS, RESTRICTIONS, SCREENS, DAY), reason)
    return Row(
        attempt, exempt | {key: text for key, text in ((TWO, two), (STATUS, status)) if text}
    )


_NO_REVIEW = {TWO: "Dual approval applies to a reviewer's release, and no reviewer is needed."}
_REVIEW = {HOLDS: "This is the review that the hold asks for."}
_NO_SENDER = "No account signs it. The payment met its payer's signing limits when it was sent."
_ONE_KEY = "One key may cancel a held or queued payment."
_SUPPLY = {
    **dict.fromkeys((LIMITS, HOLDS), "The supply cap limits it, and the payee's rows apply."),
    SCREENS: "It has no payer to screen.",
    TWO: "The issuer's account has its own threshold.",
    DAY: "The central bank must be able to supply liquidity at any time.",
}
_GOVERNOR = "The governor's account has its own threshold, and every bank sees the change."
_ROOT = "The root account has its own threshold."
_REPAIR = "A suspended bank must be able to replace its keys and delegates."
_OWN_BANK = "It concerns a suspended bank by design, and the governor's bank cannot be suspended."
_NOTICE = "One person may, but what they introduce counts as that person for 7 days."

MATRIX = {
    "Transfer": Row(lambda p: p.pays(lambda: p.transfer(p.alice, p.bob, AMOUNT)), _NO_REVIEW),
    "Payment": Row(lambda p: p.pays(p.new_payment), _NO_REVIEW),
    "Instruction": Row(lambda p: p.pays(p.new_hold), _NO_REVIEW),
    "Instruction.CAPTURE": Row(
        lambda p: p.attempt(p.new_authorization) == "AWAITING_CAPTURE", _NO_REVIEW
    ),
    "Instruction.COUNTERPARTY": Row(match_deal, _NO_REVIEW),
    "Instruction.QUEUED": Row(
        lambda p: p.pays(lambda: p.queue(p.alice, p.bob, AMOUNT)), _NO_REVIEW
    ),
    "Decide.LET_GO": Row(decide(Ruling.LET_GO), _REVIEW),
    "Resolve.RELEASE": Row(resolve(RELEASE), _REVIEW),
    "Resolve.CAPTURE": Row(
        resolve(CAPTURE, "bob"), _NO_REVIEW | {STATUS: "The payee has relied on the authorization."}
    ),
    "Attest.PAUSE.RESUME": Row(resume, _NO_REVIEW | {SCREENS: "This is the decision on the hit."}),
    "Attest.ASSESSMENT": Row(attest_late(kinds.Subject.ASSESSMENT, 1 << 16), _NO_REVIEW),
    "Attest.SCREENING": Row(attest_late(kinds.Subject.SCREENING, 0, "screening"), _NO_REVIEW),
    "Attest.SCORE": Row(attest_late(kinds.Subject.SCORE, 0, "score"), _NO_REVIEW),
    "Cause.FUNDED": Row(net_queue, _NO_REVIEW | {SIGNING: _NO_SENDER, NAMED: _NO_SENDER}),
    "Issue": Row(issue, _SUPPLY),
    "Redeem": Row(redeem, _SUPPLY),
    "Seize": Row(
        seize,
        {
            **dict.fromkeys(
                (LIMITS, HOLDS, SCREENS), "The holder's rules would prevent a lawful seizure."
            ),
            DAY: "A bank's seizure stays in the bank, and an order cannot wait for the next day.",
        },
    ),
    "Decide.DENY": returns_money(decide(Ruling.DENY)),
    "Decide.CANCEL": returns_money(decide(Ruling.CANCEL, "alice"), signing_limits=_ONE_KEY),
    "Resolve.DENY": returns_money(resolve(DENY)),
    "Resolve.CANCEL": returns_money(resolve(CANCEL, "alice"), signing_limits=_ONE_KEY),
    "Resolve.VOID": returns_money(resolve(ResolveAction.VOID, "bob")),
    "Attest.PAUSE.END": returns_money(end),
    "Cause.LAPSED": returns_money(expire, signing_limits=_NO_SENDER, named_keys=_NO_SENDER),
    "Restrict": grants(lift_block),
    "LinkCustomer": grants(sends(lambda p: p.link(p.reviewer, 1, p.alice, p.savings))),
    "UnlinkCustomer": grants(unlink),
    "SetLimitSigners": grants(
        sends(lambda p: p.sign(kinds.SetLimitSigners, p.alder, keys=())),
        two="It needs the account's threshold of two or more.",
        status=_REPAIR,
    ),
    "OpenAccount": grants(sends(lambda p: p.opening(p.alder)), two="A new account has no rights."),
    "ReplaceKeys": grants(sends(lambda p: p.set_keys(p.reviewer, 72, by=p.alder)), two=_NOTICE),
    "Appoint": grants(sends(lambda p: p.appoint()), two=_NOTICE, status=_REPAIR),
    "SetSigningLimits": grants(
        sends(lambda p: p.sign(kinds.SetSigningLimits, p.alder, limits=())),
        two="It needs the account's threshold of two or more.",
        status=_REPAIR,
    ),
    "ChangePolicy": grants(change_limits),
    "Change": grants(
        sends(lambda p: p.assign_role(p.governor, "compliance", p.savings)), two=_GOVERNOR
    ),
    "ChangeAsset": grants(
        sends(lambda p: p.change_asset(p.governor, "EUR", issuer=ALDER)), two=_GOVERNOR
    ),
    "ChangeMembers": grants(sends(lambda p: p.add_validator(30, ALDER)), two=_GOVERNOR),
    "ActivateSpare": grants(sends(lambda p: activate(p, ALDER, 0x51)), two=_ROOT),
    "SetCalendar": grants(
        sends(lambda p: p.calendar(p.governor, p.day(3))),
        two="It cannot change a day that has opened.",
        status="The governor's bank cannot be suspended.",
    ),
    "ExtendDay": grants(extend_day),
    "ChangeBank.ADMIT": grants(sends(lambda p: p.admission(90)), two=_GOVERNOR, status=_OWN_BANK),
    "ChangeBank.REINSTATE": grants(
        undo(BankAction.REINSTATE, BankAction.SUSPEND), two=_GOVERNOR, status=_OWN_BANK
    ),
    "ChangeBank.CANCEL_LEAVING": grants(
        undo(BankAction.CANCEL_LEAVING, BankAction.START_LEAVING), two=_GOVERNOR, status=_OWN_BANK
    ),
    "ChangeBank.APPOINT_ENDORSER": grants(
        sends(lambda p: p.appoint_endorser(p.alder, p.birch)),
        two="Replacing an endorser takes 7 days.",
    ),
    "ChangeBank.ENDORSE_KEYS": grants(
        recover(BankAction.ENDORSE_KEYS), two="The endorser is the second approver."
    ),
    "ChangeBank.COMPLETE_RECOVERY": grants(recover(BankAction.COMPLETE_RECOVERY), status=_OWN_BANK),
}

_RESTRICTS = "It only restricts."
_PREPARES = "It only prepares another action of the matrix, which meets the controls."
INERT = {
    "Instruction.REVIEW": _PREPARES,
    "Attest.PAUSE.PAUSE": _RESTRICTS,
    "Attest.ENDORSEMENT": _PREPARES,
    "Attest.TRAVEL_RULE": "No rule reads it.",
    "Attest.DUE_DILIGENCE": "No rule reads it.",
    "ReplaceSeed": "It changes only what blinds an account's records.",
    "RaiseLevel": "It needs the readiness of more than a quorum, and runs no other rule.",
    "LiftEpochLimit": _PREPARES,
    "Cause.DAY_CLOSED": "A queued payment has reserved nothing, so its rejection frees nothing.",
    **dict.fromkeys(
        (f"ManageQueue.{name}" for name in ("SET_PRIORITY", "MOVE_TO_FRONT", "MOVE_TO_END")),
        _PREPARES,
    ),
    **dict.fromkeys(
        (f"ChangeBank.{name}" for name in ("PROPOSE_KEYS", "WITHDRAW_OBJECTION")), _PREPARES
    ),
    **dict.fromkeys(
        (
            f"ChangeBank.{name}"
            for name in (
                "SUSPEND",
                "START_LEAVING",
                "COMPLETE_LEAVING",
                "WITHDRAW_PROPOSAL",
                "OBJECT",
            )
        ),
        _RESTRICTS,
    ),
}
"""The actions that neither move nor free money nor grant authority, with the reason."""
