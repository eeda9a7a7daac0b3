"""The scenes of protocol level 7 for two-person rules, screening, seizures and legal orders."""

from typing import Any

from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.network.proofs.governance_records import AUTHOR_NOTICE_MS
from tallystick.network.wire.transactions import (
    NO_ACCOUNT,
    Payment,
    ReplaceKeys,
    Resolve,
    Ruling,
    Seize,
    Subject,
)
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tallystick.network.wire.transactions.instructions import ResolveAction
from tests.ledger_actions import limit_row
from tests.vectors.levels import controls
from tests.vectors.levels.history_builder import HistoryBuilder, public_keys
from tests.vectors.levels.scenario import DAY_MS, Scenario

REVIEW, NO_DEBITS, NO_CREDITS, CLOSED, BLOCK = RestrictionFlag
HELD, MISSING = "A_PERSON_DECIDES", "ENDORSEMENT_MISSING"


def set_keys(
    s: Scenario, holder: bytes, *keys: int, by: bytes = b"", **overrides: Any
) -> ReplaceKeys:
    """Return a replacement after which, by default, all of `keys` must sign."""
    fields = {"holder": holder, "keys": public_keys(*keys), "threshold": len(keys)}
    return s.sign(ReplaceKeys, by or holder, **(fields | overrides))


def recall(s: Scenario, sender: bytes, payment: Payment, **overrides: Any) -> Resolve:
    """Return the `Resolve` that denies a held `Payment`."""
    fields = {"payer": payment.account, "payment_id": payment.id, "payment": s.digest(payment)}
    money = {"asset": payment.asset, "amount_minor": payment.amount_minor}
    return s.sign(Resolve, sender, action=int(ResolveAction.DENY), **(fields | money | overrides))


def run_cosigned(s: Scenario, seizure: Seize) -> str:
    """Return the outcome of a seizure that its cosigner has endorsed."""
    return s.run(s.endorse(seizure.cosigner, seizure), seizure)[1]


def blocked_amounts(s: Scenario, holder: bytes) -> list[tuple[str, int]]:
    return sorted(
        (entry.asset, entry.amount_minor) for entry in s.read_controls(holder).restrictions
    )


def reviewer_approvals(play: HistoryBuilder) -> None:
    """Cover reviewers who replace keys to count as two people, in seizures and releases."""
    s = Scenario(play)
    s.expect(
        s.restrict(s.reviewer, s.alice, NO_DEBITS),
        s.restrict(s.reviewer, s.blocked, NO_DEBITS),
        s.restrict(s.reviewer, s.savings, REVIEW),
        s.appoint(two_above=0),
        set_keys(s, s.reviewer, 70, 71),
    )
    s.expect(
        (s.seize(s.reviewer, s.alice, s.blocked, 1), MISSING),
        s.seize(s.alder, s.alice, s.blocked, 1),
    )
    assert (
        run_cosigned(s, s.seize(s.reviewer, s.alice, s.blocked, 1, cosigner=s.deputy)) == "SETTLED"
    )
    stale_seizure = s.seize(s.reviewer, s.alice, s.blocked, 1, cosigner=s.deputy)
    s.expect(
        s.endorse(s.deputy, stale_seizure),
        s.rekey(s.deputy, 72, by=s.alder),
        (stale_seizure, MISSING),
        s.rekey(s.reviewer, 72, by=s.alder),
        (held := s.payment(s.savings, s.bob, 1), HELD),
    )
    for key in (73, 74):
        s.expect(s.rekey(s.deputy, key))
    assert run_cosigned(s, s.seize(s.reviewer, s.alice, s.blocked, 1, cosigner=s.deputy)) == MISSING
    s.expect(
        s.decide(s.reviewer, held, Ruling.LET_GO),
        (s.decide(s.deputy, held, Ruling.LET_GO), "SECOND_PERSON"),
        s.rekey(s.deputy, 74, by=s.alder),
        s.decide(s.deputy, held, Ruling.LET_GO),
    )
    assert s.final_label(held) == "SETTLED"
    s.expect(s.rekey(s.savings, 72, by=s.alder))
    s.expect(s.rekey(s.savings, 75))
    s.expect((own_payment := s.payment(s.savings, s.bob, 2), HELD))
    s.expect(
        (s.decide(s.reviewer, own_payment, Ruling.LET_GO), "OWN_PAYMENT"),
        s.decide(s.deputy, own_payment, Ruling.LET_GO),
        s.link(s.alder, 21, s.deputy, s.savings),
        s.decide(s.alder, own_payment, Ruling.LET_GO),
    )
    assert s.final_label(own_payment) is None
    s.expect(s.decide(s.savings, own_payment, Ruling.CANCEL))


def authority_approvals(play: HistoryBuilder) -> None:
    """Cover the keys and the cosigners that count for the freeze authority."""
    s = Scenario(play)

    def seize(sender: bytes, **overrides: Any) -> Seize:
        return s.seize(sender, s.alice, s.carol, 1, order=1, **overrides)

    s.expect(s.restrict(s.authority, s.alice, NO_DEBITS, order=1), set_keys(s, s.authority, 70, 71))
    s.expect(
        (seize(s.authority), MISSING),
        s.assign_role(s.governor, "freeze-authority", s.authority),
        seize(s.authority),
        set_keys(s, s.authority, 70, 72),
    )
    s.expect((seize(s.authority), MISSING))
    assert run_cosigned(s, seize(s.authority, cosigner=s.central)) == "SETTLED"
    s.expect(s.assign_role(s.governor, "freeze-authority", s.alder), seize(s.alder))
    s.expect(set_keys(s, s.alder, 2, 73))
    assert run_cosigned(s, seize(s.alder, cosigner=s.reviewer)) == MISSING
    assert run_cosigned(s, seize(s.alder, cosigner=s.governor)) == "SETTLED"
    s.expect(set_keys(s, s.alder, 2, 9), s.assign_role(s.governor, "freeze-authority", NO_ACCOUNT))


def hosted_roles(play: HistoryBuilder) -> None:
    """Cover a bank that replaces the keys of the network's role holders."""
    s = Scenario(play)
    s.expect(
        s.assign_role(s.governor, "screening", s.savings),
        (s.rekey(s.savings, by=s.alder), "NOT_PERMITTED"),
        s.assign_role(s.governor, "limit-author", s.alice),
        (s.rekey(s.alice, by=s.alder), "NOT_PERMITTED"),
    )
    notice_from_ms = s.now_ms
    s.expect(
        s.assign_role(s.governor, "limit-author", NO_ACCOUNT),
        s.assign_role(s.governor, "screening", NO_ACCOUNT),
    )
    s.skip_to(notice_from_ms + AUTHOR_NOTICE_MS - 1_000)
    s.expect(s.rekey(s.alice, by=s.alder), (s.set_limits(s.compliance), MISSING))
    s.expect(s.set_limits(s.compliance), s.rekey(s.savings, by=s.alder))


def network_screening(play: HistoryBuilder) -> None:
    """Cover whose screening result counts for the network's rows and for a bank's."""
    s = Scenario(play)

    def pay(code: str, results: dict[bytes, bool], **options: Any) -> None:
        payment = s.payment(s.alice, s.bob, 5)
        attestations = [
            s.assess(service, payment, screening_hit=is_hit, **options)
            for service, is_hit in results.items()
        ]
        s.expect(*attestations, (payment, code))

    required = limit_row("screening", 0, if_missing=REJECT)
    s.expect(
        s.assign_role(s.governor, "score", NO_ACCOUNT),
        s.set_limits(s.compliance, required, limit_row("fraud_score", 7_000, action=HOLD)),
    )
    pay("SETTLED", {s.attester: False})
    s.expect(s.assign_role(s.governor, "screening", s.carol))
    pay("DECLINED", {s.attester: False})
    assert not s.read_controls(s.alice).restrictions
    pay("SETTLED", {s.carol: False})
    pay(HELD, {s.attester: False, s.carol: False}, score=7_000)
    pay("DECLINED", {s.attester: True, s.carol: False})
    pay("DECLINED", {s.attester: True})
    pay("DECLINED", {s.attester: False, s.carol: True})
    assert blocked_amounts(s, s.alice) == [("EUR", 5)]
    older = s.transfer(s.alice, s.bob, 7)
    s.expect(s.attest(s.carol, older, Subject.SCREENING), older)
    s.expect(
        s.set_limits(s.compliance),
        s.set_limits(s.alder, required, limit_row("monitoring", 0, action=HOLD), for_bank=True),
    )
    pay("SETTLED", {s.attester: False})
    pay(HELD, {s.attester: False}, monitoring_hold=True)
    s.expect(
        s.set_limits(s.alder, for_bank=True), s.assign_role(s.governor, "screening", NO_ACCOUNT)
    )


def seizure_limits(play: HistoryBuilder) -> None:
    """Cover the network's rows for the account that a bank seizes into."""
    s = Scenario(play)
    rows = (
        limit_row("balance", 300),
        limit_row("received_amount", 200, Period.DAY),
        limit_row("received_amount", 150, action=REPORT),
    )
    s.expect(
        s.set_limits(s.compliance, *rows),
        s.set_limits(s.alder, limit_row("balance", 1), holder=s.blocked),
        s.restrict(s.alder, s.alice, NO_DEBITS),
        s.restrict(s.alder, s.blocked, CLOSED),
        s.restrict(s.alder, s.attester, NO_DEBITS),
        s.link(s.alder, 22, s.attester),
        (s.seize(s.alder, s.alice, s.attester, 1), "NOT_A_BLOCKED_ACCOUNT"),
        s.seize(s.alder, s.alice, s.blocked, 200),
        (s.seize(s.alder, s.alice, s.blocked, 1), "SEIZURE_OVER_LIMIT"),
    )
    assert [finding.outcome for finding in s.read_controls(s.blocked).incoming] == [REPORT, REJECT]
    s.skip_to(s.now_ms + 2 * DAY_MS)
    s.expect(
        (s.seize(s.alder, s.alice, s.blocked, 101), "SEIZURE_OVER_LIMIT"),
        s.seize(s.alder, s.alice, s.blocked, 100),
        s.restrict(s.authority, s.alice, NO_DEBITS, order=1),
    )
    ordered_seizure = s.seize(s.authority, s.alice, s.blocked, 5_000, order=1, cosigner=s.central)
    assert run_cosigned(s, ordered_seizure) == "SETTLED"
    s.expect(s.set_limits(s.compliance))


def orders_per_asset(play: HistoryBuilder) -> None:
    """Cover one order that blocks two assets, and the limit on the number of restrictions."""
    s = Scenario(play)
    s.expect(
        s.restrict(s.authority, s.bob, BLOCK, order=1, amount_minor=9_000),
        s.restrict(s.authority, s.bob, BLOCK, order=1, asset="JPY", amount_minor=8_000),
        (s.transfer(s.bob, s.alice, 1_001), "DECLINED"),
        (s.transfer(s.bob, s.alice, 2_001, asset="JPY"), "DECLINED"),
        s.restrict(s.authority, s.bob, BLOCK | NO_CREDITS, order=1, amount_minor=500),
    )
    assert blocked_amounts(s, s.bob) == [("EUR", 500), ("JPY", 8_000)]
    for amount, code in ((501, "NO_RESTRICTION"), (500, "SETTLED")):
        assert (
            run_cosigned(
                s, s.seize(s.authority, s.bob, s.carol, amount, order=1, cosigner=s.central)
            )
            == code
        )
    assert blocked_amounts(s, s.bob) == [("", 0), ("JPY", 8_000)]
    s.expect(
        s.restrict(s.authority, s.bob, BLOCK, order=1, amount_minor=1),
        s.restrict(s.authority, s.bob, lift=BLOCK, order=1),
        s.transfer(s.bob, s.alice, 9_000, asset="JPY"),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        s.restrict(s.authority, s.bob, lift=NO_CREDITS, order=1),
        *(
            s.restrict(s.birch, s.bob, REVIEW, reference=bytes([index]) * 32)
            for index in range(1, 17)
        ),
        s.restrict(s.birch, s.bob, BLOCK, amount_minor=1),
        (s.restrict(s.birch, s.bob, BLOCK, asset="JPY", amount_minor=1), "TOO_MANY_RESTRICTIONS"),
        s.restrict(s.birch, s.bob, NO_DEBITS),
    )


def hits_per_asset(play: HistoryBuilder) -> None:
    """Cover a screening hit on a payment in two assets, from a customer's and a pooled account."""
    s = Scenario(play)
    s.expect(s.issue(s.alice, 900, "JPY"), s.issue(s.savings, 900, "JPY"))
    s.expect(s.assign_bank_role(s.alder, "settlement-account", s.savings))
    for payer in (s.alice, s.savings):
        s.expect(
            *(
                s.set_limits(s.alder, limit_row("screening", 0), holder=payer, asset=asset)
                for asset in ("EUR", "JPY")
            )
        )
        split = s.split(payer, (s.blocked, 100), (s.blocked, 200, "JPY"))
        s.expect(
            s.assess(s.attester, split, screening_hit=True),
            (split, "DECLINED"),
            s.transfer(payer, s.blocked, 1),
        )
        assert blocked_amounts(s, payer) == [("EUR", 100), ("JPY", 200)]
    larger = s.transfer(s.alice, s.blocked, 300, asset="JPY")
    s.expect(s.assess(s.attester, larger, screening_hit=True), (larger, "DECLINED"))
    assert blocked_amounts(s, s.alice) == [("EUR", 100), ("JPY", 300)]
    s.expect(
        s.restrict(s.alder, s.savings, lift=BLOCK, reference=s.digest(split)),
        s.assign_bank_role(s.alder, "settlement-account", NO_ACCOUNT),
    )
    assert not blocked_amounts(s, s.savings)


def reserved_funds(play: HistoryBuilder) -> None:
    """Cover the freeze authority's denial of a hold, an authorization and a side of a deal."""
    s = Scenario(play)
    legs = s.leg(s.alice, s.bob, 3_000), s.leg(s.bob, s.alice, 1, "JPY")
    s.expect(
        (authorized := s.authorize(s.alice, s.bob, 4_000), "AWAITING_CAPTURE"),
        (side := s.commit(s.alice, 77, legs, s.now_ms + DAY_MS), "AWAITING_COUNTERPARTY"),
        s.restrict(s.alder, s.alice, REVIEW | NO_CREDITS),
        (held := s.payment(s.alice, s.bob, 2_000), HELD),
    )
    s.expect(
        (recall(s, s.authority, held), "NOT_PENDING"),
        s.restrict(s.authority, s.alice, BLOCK, order=1, amount_minor=1_000),
        s.restrict(s.authority, s.alice, BLOCK, order=1, asset="JPY", amount_minor=5),
        (s.resolve(s.authority, authorized, ResolveAction.DENY), "NOT_PENDING"),
        s.restrict(s.authority, s.alice, BLOCK, order=1, amount_minor=10_000),
        (s.resolve(s.authority, authorized, ResolveAction.VOID), "NOT_PENDING"),
        (recall(s, s.bob, held), "NOT_PENDING"),
        (recall(s, s.authority, held, amount_minor=1), "PAYMENT_DIFFERS"),
        recall(s, s.authority, held),
        (recall(s, s.authority, held), "NOT_PENDING"),
        s.resolve(s.authority, authorized, ResolveAction.DENY),
        s.resolve(s.authority, side, ResolveAction.DENY),
    )
    assert [s.final_label(payment) for payment in (held, authorized, side)] == ["DENIED"] * 3
    seizure = s.seize(s.authority, s.alice, s.carol, 10_000, order=1, cosigner=s.central)
    assert run_cosigned(s, seizure) == "SETTLED"


def refusals_by_two_banks(play: HistoryBuilder) -> None:
    """Cover a split that two payees' banks refuse. Each gets one finding."""
    s = Scenario(play)
    s.expect(
        s.set_limits(s.birch, limit_row("received_amount", 100), holder=s.bob),
        s.set_limits(s.birch, limit_row("received_amount", 100), holder=s.carol),
        s.set_limits(s.alder, limit_row("received_amount", 1), holder=s.savings),
    )
    s.expect((s.split(s.alice, (s.bob, 101), (s.carol, 101), (s.savings, 2)), "DECLINED"))
    totals = [s.read_controls(payee).incoming_total for payee in (s.bob, s.carol, s.savings)]
    assert totals == [1, 0, 1]


NEW_SCENES = (
    reviewer_approvals,
    authority_approvals,
    hosted_roles,
    network_screening,
    seizure_limits,
    orders_per_asset,
    hits_per_asset,
    reserved_funds,
    refusals_by_two_banks,
)
SCENES = (*(scene for scene in controls.SCENES if scene is not controls.assessments), *NEW_SCENES)
"""The scenes of level 4 whose outcomes are unchanged, followed by the new ones."""
