"""The scenes that protocol level 4 adds to the golden history. Each states the outcomes it expects.

These scenes are frozen with their level. Put new tests in `tests/unit/contracts`.
"""

from tallystick.contracts.aml.rule_outcome import HOLD, REJECT, REPORT
from tallystick.network.proofs.governance_records import AUTHOR_NOTICE_MS
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.transactions import NO_ACCOUNT, Ruling, Subject
from tallystick.network.wire.transactions.controls import Period, RestrictionFlag
from tests.ledger_actions import limit_row
from tests.ledger_restrictions import list_restrictions
from tests.vectors.levels.history_builder import HOUR_MS, HistoryBuilder
from tests.vectors.levels.scenario import DAY_MS, Scenario

REVIEW, NO_DEBITS, NO_CREDITS, CLOSED, BLOCK = RestrictionFlag
HELD = "A_PERSON_DECIDES"
NOBODY = AccountId(b"\xee" * 20)


def policy_changes(play: HistoryBuilder) -> None:
    """Cover who may set rows and roles, invalid and stale sets, endorsements and notice."""
    s = Scenario(play)
    cap = limit_row("sent_amount", 100)
    s.expect(
        (s.set_limits(s.alice, cap), "NOT_PERMITTED"),
        (s.set_limits(s.alice, cap, for_bank=True), "NOT_PERMITTED"),
        (s.set_limits(s.reviewer, cap, holder=s.bob), "NOT_PERMITTED"),
        (s.set_limits(s.reviewer, cap, holder=s.reviewer), "NOT_PERMITTED"),
        (s.set_limits(s.reviewer, cap, holder=s.alder), "NOT_PERMITTED"),
        (s.set_limits(s.compliance, cap, asset="USD"), "UNKNOWN_ASSET"),
        (s.set_limits(s.compliance, limit_row("sent_count", 1)), "UNKNOWN_RULE"),
        (s.set_limits(s.compliance, limit_row("balance", 1, action=HOLD)), "UNKNOWN_RULE"),
        (s.set_limits(s.compliance, limit_row("screening", 1)), "UNKNOWN_RULE"),
        (s.set_limits(s.compliance, limit_row("fraud_score", 1, visible=True)), "UNKNOWN_RULE"),
        (s.set_limits(s.compliance, limit_row("balance", 1, if_missing=REJECT)), "UNKNOWN_RULE"),
        (
            s.set_limits(s.compliance, limit_row("balance", 1, action=REPORT, visible=True)),
            "UNKNOWN_RULE",
        ),
        s.set_limits(s.reviewer, cap, holder=s.alice),
        (s.set_limits(s.deputy, holder=s.alice), "STALE"),
        (s.transfer(s.alice, s.bob, 101), "DECLINED"),
        (s.assign_bank_role(s.reviewer, "limit-author", s.deputy), "NOT_PERMITTED"),
        (s.assign_bank_role(s.alder, "governor", s.deputy), "UNKNOWN_ROLE"),
        (s.assign_bank_role(s.alder, "limit-author", s.bob), "UNKNOWN_HOLDER"),
        s.assign_bank_role(s.alder, "limit-author", s.deputy),
        (s.assign_bank_role(s.alder, "limit-author", s.reviewer), "STALE"),
        (s.assign_role(s.governor, "compliance", NO_ACCOUNT), "UNKNOWN_HOLDER"),
        s.assign_role(s.governor, "limit-author", s.carol),
    )
    self_endorsed, by_bank, by_network = (
        s.set_limits(s.deputy, holder=s.alice),
        s.set_limits(s.reviewer, holder=s.alice),
        s.set_limits(s.compliance),
    )
    s.expect(
        (s.set_limits(s.reviewer, holder=s.alice), "ENDORSEMENT_MISSING"),
        s.endorse(s.deputy, self_endorsed),
        (self_endorsed, "ENDORSEMENT_MISSING"),
        (s.endorse(s.alice, by_bank), "NOT_APPROVED"),
        s.endorse(s.deputy, by_bank),
        by_bank,
        (s.set_limits(s.compliance, cap), "ENDORSEMENT_MISSING"),
        (s.change_rules({(1, "EUR"): 5}), "ENDORSEMENT_MISSING"),
        (s.set_tier(s.alice, 3), "ENDORSEMENT_MISSING"),
        s.endorse(s.carol, by_network),
        by_network,
        s.transfer(s.alice, s.bob, 101),
        s.link(s.alder, 9, s.reviewer, s.deputy),
        s.endorse(s.deputy, same_person_change := s.set_limits(s.reviewer, for_bank=True)),
        (same_person_change, "ENDORSEMENT_MISSING"),
        s.assign_bank_role(s.alder, "limit-author", NO_ACCOUNT),
        (s.set_limits(s.alder, for_bank=True), "ENDORSEMENT_MISSING"),
        s.endorse(s.deputy, in_notice := s.set_limits(s.alder, for_bank=True)),
        in_notice,
        s.rekey(s.carol, by=s.birch),
    )
    s.expect(
        s.endorse(s.central, locked_change := s.set_limits(s.compliance)),
        (s.endorse(s.carol, locked_change), "NOT_APPROVED"),
        (locked_change, "ENDORSEMENT_MISSING"),
    )
    s.skip_to(s.now_ms + AUTHOR_NOTICE_MS)
    s.expect(
        s.set_limits(s.alder, for_bank=True),
        s.endorse(s.carol, vacated := s.assign_role(s.governor, "limit-author", NO_ACCOUNT)),
        vacated,
        s.set_limits(s.compliance),
    )


def totals(play: HistoryBuilder) -> None:
    """Cover every period and action of the payer's rows, per account and per customer."""
    s = Scenario(play)
    s.skip_to((s.now_ms // DAY_MS + 1) * DAY_MS)
    start_ms = s.now_ms
    s.expect(
        s.set_limits(
            s.compliance,
            limit_row("sent_amount", 50, action=REPORT),
            limit_row("sent_amount", 300, Period.HOUR, HOLD),
            limit_row("sent_amount", 900, Period.DAY, per_customer=True, visible=True),
        ),
        s.set_limits(s.reviewer, limit_row("sent_count", 8, Period.WEEK), for_bank=True),
        s.set_limits(
            s.reviewer,
            limit_row("sent_amount", 1_800, Period.MONTH, per_customer=True),
            holder=s.alice,
        ),
        s.transfer(s.alice, s.bob, 200),
        s.transfer(s.savings, s.bob, 300),
        (s.link(s.reviewer, 1, s.alice, s.bob), "NOT_PERMITTED"),
        (s.link(s.alder, 1, s.alder), "NOT_PERMITTED"),
        s.link(s.reviewer, 1, s.alice, s.savings),
        (s.link(s.reviewer, 2, s.savings), "ALREADY_LINKED"),
        s.link(s.reviewer, 1, s.savings),
        (s.transfer(s.alice, s.bob, 101), "DECLINED"),
        (held := s.payment(s.alice, s.bob, 300), HELD),
        s.payment(s.alice, s.bob, 100),
        (s.payment(s.savings, s.bob, 1), "LIMIT_EXCEEDED"),
    )
    s.expect(s.decide(s.reviewer, held, Ruling.LET_GO))
    for after_ms, amount, code in (
        (25 * HOUR_MS - 1, 1, "LIMIT_EXCEEDED"),
        (25 * HOUR_MS, 300, "SETTLED"),
        (26 * HOUR_MS + 299_999, 1, "DECLINED"),
        (26 * HOUR_MS + 300_000, 300, "SETTLED"),
        (8 * DAY_MS, 300, "SETTLED"),
        (32 * DAY_MS - 1, 1, "DECLINED"),
        (32 * DAY_MS, 1, "SETTLED"),
    ):
        s.skip_to(start_ms + after_ms)
        s.expect((s.transfer(s.alice, s.bob, amount), code))
    s.expect(
        *(s.transfer(s.alice, s.bob, 1) for _ in range(7)),
        (s.transfer(s.alice, s.bob, 1), "DECLINED"),
        s.set_limits(s.compliance),
        s.set_limits(s.reviewer, for_bank=True),
    )
    accounts = s.open(*[s.alder] * 31)
    s.expect(
        (s.link(s.alder, 1, *accounts), "TOO_MANY_ACCOUNTS"), s.link(s.alder, 1, *accounts[1:])
    )


def incoming(play: HistoryBuilder) -> None:
    """Cover the payee's rows for payments, issuance and releases, with reserved funds."""
    s = Scenario(play)
    s.expect(
        s.link(s.birch, 2, s.bob, s.carol),
        s.set_limits(
            s.birch,
            limit_row("received_amount", 40, action=REPORT),
            limit_row("received_amount", 300, Period.DAY),
            limit_row("received_count", 4, Period.HOUR, per_customer=True),
            holder=s.carol,
        ),
        s.set_limits(s.birch, limit_row("balance", 10_400, per_customer=True), for_bank=True),
        s.transfer(s.alice, s.carol, 200),
        (s.transfer(s.alice, s.carol, 10_000), "INSUFFICIENT_FUNDS"),
        (s.transfer(s.alice, s.carol, 101), "DECLINED"),
        (s.issue(s.carol, 101), "DECLINED"),
        s.issue(s.bob, 150),
        s.restrict(s.birch, s.bob, REVIEW),
        (outgoing := s.payment(s.bob, s.alice, 5_000), HELD),
        (s.transfer(s.alice, s.bob, 51), "DECLINED"),
        s.transfer(s.alice, s.bob, 50),
        s.transfer(s.carol, s.bob, 200),
        (s.transfer(s.alice, s.carol, 1), "DECLINED"),
        s.restrict(s.alder, s.alice, REVIEW),
        (late_payment := s.payment(s.alice, s.bob, 1), HELD),
    )
    s.expect(
        s.decide(s.bob, outgoing, Ruling.CANCEL),
        s.decide(s.reviewer, late_payment, Ruling.LET_GO),
        s.set_limits(s.birch, limit_row("balance", 5, per_customer=True), for_bank=True),
    )
    assert (s.final_label(outgoing), s.final_label(late_payment)) == ("CANCELLED", "DECLINED")
    s.expect(s.set_limits(s.birch, for_bank=True))


def assessments(play: HistoryBuilder) -> None:
    """Cover scores, screening and monitoring from both kinds of service, and screening hits."""
    s = Scenario(play)

    def assess_and_pay(
        amount: int, code: str, *assessors: tuple[bytes, dict[str, int]], payee: bytes = s.bob
    ) -> None:
        payment = s.payment(s.alice, payee, amount)
        s.expect(
            *(s.assess(service, payment, **assessment) for service, assessment in assessors),
            (payment, code),
        )

    clean = {"score": 0, "screening_hit": False, "monitoring_hold": False}
    s.expect(
        s.assign_role(s.governor, "score", s.carol),
        s.assign_role(s.governor, "screening", s.authority),
        s.set_limits(
            s.compliance,
            limit_row("fraud_score", 7_000, action=HOLD, if_missing=REPORT, wait_ms=50),
            limit_row("screening", 0, if_missing=REJECT),
        ),
        s.set_limits(
            s.alder,
            limit_row("monitoring", 0, action=HOLD, if_missing=HOLD),
            limit_row("fraud_score", 9_000),
            for_bank=True,
        ),
    )
    assess_and_pay(1, "DECLINED")
    assess_and_pay(2, HELD, (s.authority, {"screening_hit": False}))
    assess_and_pay(3, "SETTLED", (s.attester, clean | {"score": 8_999}))
    assess_and_pay(4, "DECLINED", (s.attester, clean | {"score": 9_000}))
    assess_and_pay(5, HELD, (s.attester, clean), (s.carol, {"score": 7_000}))
    assess_and_pay(6, HELD, (s.attester, clean | {"monitoring_hold": True}))
    older = s.transfer(s.alice, s.bob, 7)
    s.expect(
        (s.assess(s.bob, older), "NOT_APPROVED"),
        s.assess(s.attester, older, monitoring_hold=False),
        s.attest(s.carol, older, Subject.SCORE, 6_999),
        s.attest(s.authority, older, Subject.SCREENING),
        older,
        s.assign_role(s.governor, "score", NO_ACCOUNT),
    )
    assess_and_pay(8, HELD, (s.attester, clean | {"score": 7_000}))
    assess_and_pay(600, "DECLINED", (s.attester, clean), (s.authority, {"screening_hit": True}))
    assess_and_pay(9_000, "DECLINED", (s.attester, clean | {"screening_hit": True}))
    assess_and_pay(
        20_000, "INSUFFICIENT_FUNDS", (s.attester, {"screening_hit": True}), payee=s.carol
    )
    assess_and_pay(1, "DECLINED", (s.attester, clean))
    first, second = (restriction.reference for restriction in s.read_controls(s.alice).restrictions)
    s.expect(
        s.restrict(s.reviewer, s.alice, lift=BLOCK, reference=second),
        s.restrict(s.reviewer, s.blocked, NO_DEBITS),
        (s.seize(s.alder, s.alice, s.blocked, 9_001, reference=first), "NO_RESTRICTION"),
        s.seize(s.alder, s.alice, s.blocked, 9_000, reference=first),
    )
    assess_and_pay(1, "SETTLED", (s.attester, clean))
    s.expect(
        *(
            s.restrict(s.alder, s.alice, NO_CREDITS, reference=bytes([index]) * 32)
            for index in range(1, 17)
        )
    )
    assess_and_pay(1, "DECLINED", (s.attester, clean | {"screening_hit": True}))
    assess_and_pay(1, "DECLINED", (s.attester, clean))
    s.expect(
        (s.restrict(s.alder, s.alice, REVIEW, reference=b"\x77" * 32), "TOO_MANY_RESTRICTIONS"),
        s.restrict(s.authority, s.alice, REVIEW, order=1),
        s.set_limits(s.compliance),
        s.set_limits(s.alder, for_bank=True),
        s.assign_role(s.governor, "screening", NO_ACCOUNT),
    )


def pooled_accounts(play: HistoryBuilder) -> None:
    """Cover screening hits on a bank's root and settlement accounts, which pay for customers."""
    s = Scenario(play)
    screened = limit_row("screening", 0)
    s.expect(
        s.issue(s.alder, 1_000),
        s.assign_bank_role(s.alder, "settlement-account", s.savings),
        s.set_limits(s.alder, screened, holder=s.savings),
        s.set_limits(s.alder, screened, holder=s.alder),
        s.restrict(s.alder, s.blocked, NO_DEBITS),
    )
    for payer, count in ((s.alder, 2), (s.savings, 17)):
        hits = [s.transfer(payer, s.bob, 10) for _ in range(count)]
        s.expect(
            *(s.assess(s.attester, hit, screening_hit=True) for hit in hits),
            *((hit, "DECLINED") for hit in hits),
            s.transfer(payer, s.bob, 10),
        )
        restrictions = list_restrictions(s.builder.ledger.records, payer)
        references = [restriction.reference for restriction in restrictions]
        assert references == [s.digest(hit) for hit in hits[: s.pick(17, 16)]]
        s.expect(
            s.restrict(s.alder, payer, lift=BLOCK, reference=references[0]),
            s.seize(s.alder, payer, s.blocked, 10, reference=references[1]),
        )
    s.expect(
        s.assign_bank_role(s.alder, "settlement-account", NO_ACCOUNT),
        s.set_limits(s.alder, holder=s.alder),
    )


def restrictions(play: HistoryBuilder) -> None:
    """Cover each flag, the freeze authority's orders, and restrictions on held payments."""
    s = Scenario(play)
    s.expect(
        (s.restrict(s.alice, s.savings, CLOSED), "NOT_PERMITTED"),
        (s.restrict(s.birch, s.alice, CLOSED), "NOT_PERMITTED"),
        (s.restrict(s.alder, s.alder, CLOSED), "NOT_PERMITTED"),
        (s.restrict(s.alder, s.alder, lift=BLOCK), "NO_RESTRICTION"),
        (s.restrict(s.alder, s.alice, CLOSED, order=1), "NOT_PERMITTED"),
        (s.restrict(s.authority, NOBODY, CLOSED, order=1), "UNKNOWN_HOLDER"),
        (s.restrict(s.alder, s.alice, CLOSED, whole_customer=True), "NO_CUSTOMER"),
        (s.restrict(s.alder, s.alice, BLOCK, asset="USD", amount_minor=1), "UNKNOWN_ASSET"),
        s.link(s.alder, 3, s.alice, s.savings, s.deputy),
        (s.restrict(s.deputy, s.alice, CLOSED), "NOT_PERMITTED"),
        s.restrict(s.reviewer, s.alice, REVIEW, whole_customer=True),
        (s.transfer(s.savings, s.bob, 1), "DECLINED"),
        (stopped := s.payment(s.savings, s.bob, 1), HELD),
        (released := s.payment(s.alice, s.bob, 2), HELD),
        (overdue := s.payment(s.alice, s.bob, 3), HELD),
        (swept := s.payment(s.alice, s.bob, 4), HELD),
    )
    s.expect(
        s.restrict(s.reviewer, s.savings, NO_DEBITS),
        s.decide(s.reviewer, stopped, Ruling.LET_GO),
        (s.decide(s.deputy, released, Ruling.LET_GO), "OWN_PAYMENT"),
        s.decide(s.reviewer, released, Ruling.LET_GO),
        s.transfer(s.bob, s.savings, 1),
        s.restrict(s.reviewer, s.savings, NO_CREDITS, lift=NO_DEBITS),
        (s.transfer(s.bob, s.savings, 1), "DECLINED"),
        s.restrict(s.reviewer, s.alice, lift=REVIEW, whole_customer=True),
        s.transfer(s.savings, s.bob, 1),
        s.restrict(s.authority, s.savings, CLOSED, order=1),
        (s.restrict(s.alder, s.savings, lift=CLOSED, reference=b"\x01" * 32), "NO_RESTRICTION"),
        (s.transfer(s.savings, s.bob, 1), "DECLINED"),
        (s.issue(s.savings, 1), "DECLINED"),
        s.restrict(s.authority, s.alice, BLOCK, order=2, amount_minor=9_990),
        (s.transfer(s.alice, s.bob, 2), "DECLINED"),
        s.transfer(s.alice, s.bob, 1),
        s.restrict(s.authority, s.birch, NO_DEBITS, order=3),
        (s.issue(s.bob, 1, "JPY"), "DECLINED"),
        s.restrict(s.authority, s.birch, lift=NO_DEBITS, order=3),
        (s.rekey(s.authority, by=s.central), "NOT_PERMITTED"),
    )
    s.skip_to(overdue.valid_until_ms + 1)
    s.expect(
        (s.decide(s.reviewer, overdue, Ruling.LET_GO), "NOT_WAITING"),
        s.decide(s.alice, overdue, Ruling.CANCEL),
    )
    s.skip_to(s.now_ms + 120_000)
    s.sweep()
    outcomes = [s.final_label(payment) for payment in (stopped, released, overdue, swept)]
    assert outcomes == ["DECLINED", "SETTLED", "NOBODY_DECIDED", "NOBODY_DECIDED"]


def seizures(play: HistoryBuilder) -> None:
    """Cover seizures by a bank and by the freeze authority, with every rejection reason."""
    s = Scenario(play)
    cosigned = s.seize(s.reviewer, s.alice, s.blocked, 100, cosigner=s.deputy)
    ordered_seizure = s.seize(s.authority, s.alice, s.carol, 9_000, order=1, cosigner=s.central)
    s.expect(
        (s.seize(s.birch, s.alice, s.blocked, 1), "NOT_PERMITTED"),
        (s.seize(s.authority, NOBODY, s.blocked, 1, order=1), "UNKNOWN_HOLDER"),
        (s.seize(s.reviewer, s.alice, s.blocked, 1), "ENDORSEMENT_MISSING"),
        (s.seize(s.reviewer, s.alice, s.blocked, 1, cosigner=s.deputy), "ENDORSEMENT_MISSING"),
        (s.seize(s.alder, s.alice, s.blocked, 1, asset="USD"), "UNKNOWN_ASSET"),
        (s.seize(s.alder, s.alice, NOBODY, 1), "UNKNOWN_CREDITOR"),
        (s.seize(s.alder, s.alice, s.alice, 1), "SAME_ACCOUNT"),
        (s.seize(s.alder, s.alice, s.blocked, 1), "NO_RESTRICTION"),
        s.restrict(s.reviewer, s.alice, NO_DEBITS),
        (s.seize(s.alder, s.alice, s.blocked, 10_001), "INSUFFICIENT_FUNDS"),
        (s.seize(s.alder, s.alice, s.blocked, 1), "NOT_A_BLOCKED_ACCOUNT"),
        s.restrict(s.birch, s.carol, NO_DEBITS),
        (s.seize(s.alder, s.alice, s.carol, 1), "NOT_A_BLOCKED_ACCOUNT"),
        s.restrict(s.authority, s.savings, CLOSED, order=3),
        (s.seize(s.alder, s.alice, s.savings, 1), "UNDER_ORDER"),
        s.restrict(s.reviewer, s.blocked, CLOSED),
        s.endorse(s.deputy, cosigned),
        cosigned,
        s.restrict(s.authority, s.alice, BLOCK, order=1, amount_minor=9_500),
        (s.seize(s.alder, s.alice, s.blocked, 401), "UNDER_ORDER"),
        s.seize(s.alder, s.alice, s.blocked, 400),
        s.endorse(s.central, ordered_seizure),
        ordered_seizure,
    )
    assert [restriction.amount_minor for restriction in s.read_controls(s.alice).restrictions] == [
        0,
        500,
    ]
    assert [s.balance(account) for account in (s.alice, s.blocked, s.carol)] == [500, 500, 9_000]


SCENES = (policy_changes, totals, incoming, assessments, pooled_accounts, restrictions, seizures)
