"""Change files with limit rows: units, merging, fraud score settings and invalid files."""

from pathlib import Path

import pytest

from tallystick.cli.bootstrap.network_init import NetworkPlan, found
from tallystick.contracts.aml.explanations import describe_row, explain_control
from tallystick.contracts.aml.measures import MEASURES
from tallystick.contracts.aml.profile import MISSING
from tallystick.network.proofs.aml_findings import Finding2
from tallystick.network.proofs.control_records import StoredLimitSet, set_digest
from tallystick.network.proofs.governance_records import SCORES_OFF, Limit, ScoreRule
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.transactions import NO_ACCOUNT
from tallystick.network.wire.transactions.controls import LimitRow, Period
from tallystick.wallet.cli.control_reports import STARTER
from tallystick.wallet.core.avoidable_rules import avoidable_rules, closing_file
from tallystick.wallet.core.change_description import GovernanceState
from tallystick.wallet.core.change_file import read_entries
from tallystick.wallet.core.control_builder import customer_pseudonym
from tallystick.wallet.core.rule_plan import RulePlanner
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.transport.network_file import load_genesis

REPORT, HOLD, REJECT = 1, 2, 3
KEY = ("USD", 1, NO_ACCOUNT)
MONTHLY = LimitRow(1, Period.MONTH, False, 2_500_00, REJECT)
EMPTY = GovernanceState()


@pytest.fixture(scope="module")
def genesis(tmp_path_factory: pytest.TempPathFactory) -> Genesis:
    folder: Path = tmp_path_factory.mktemp("rules") / "net"
    found(NetworkPlan(folder, members=1), 1_700_000_000_000)
    return load_genesis(folder / "genesis.json")


def rule(table: str = "rule", **fields: str | None) -> str:
    """Return a table of seven lines, with the threshold in line 6."""
    usual = {"asset": "USD", "tier": "1", "measure": "amount sent", "per": "month"}
    given = usual | {"threshold": "2,500.00", "action": "reject"} | fields
    return f"[[{table}]]\n" + "".join(f'{k} = "{v}"\n' for k, v in given.items() if v is not None)


def planner(genesis: Genesis, text: str) -> RulePlanner:
    return RulePlanner(genesis, Terms.of(genesis), read_entries(text.encode()))


def rows(genesis: Genesis, text: str, now: GovernanceState = EMPTY) -> tuple[LimitRow, ...]:
    (only,) = planner(genesis, text).limit_sets(now)
    assert only.replaces == set_digest(now.limit_sets.get(KEY))
    return only.rows


def having(*standing: LimitRow) -> GovernanceState:
    return GovernanceState(limit_sets={KEY: StoredLimitSet(standing, 5, 0, b"", b"")})


@pytest.mark.parametrize(
    ("fields", "row"),
    [
        ({}, MONTHLY),
        ({"measure": "Sent_Amount", "per": "31 Days", "threshold": "2.500,00 USD"}, MONTHLY),
        (
            {"measure": "number of payments received", "threshold": "1,000", "scope": "customer"},
            LimitRow(4, Period.MONTH, True, 1_000, REJECT),
        ),
        (
            {"measure": "balance", "per": None, "visible": "yes"},
            LimitRow(5, 0, False, 2_500_00, REJECT, visible=True),
        ),
        (
            {"measure": "fraud score", "per": None, "threshold": "72.5 %", "if_missing": "hold"},
            LimitRow(6, 0, False, 7_250, REJECT, HOLD, 200),
        ),
        (
            {"measure": "screening", "per": None, "threshold": None, "if_missing": "allow", "wait": "2 s"},
            LimitRow(7, 0, False, 0, REJECT, 0, 2_000),
        ),
    ],
)  # fmt: skip
def test_a_rule_is_read_in_its_measures_unit(
    genesis: Genesis, fields: dict[str, str | None], row: LimitRow
) -> None:
    assert rows(genesis, rule(**fields)) == (row,)


def test_a_rule_replaces_only_its_own_row(genesis: Genesis) -> None:
    cap, higher = LimitRow(5, 0, False, 9, REJECT), LimitRow(1, Period.MONTH, False, 10**9, REJECT)
    assert rows(genesis, rule(), having(higher, cap)) == (MONTHLY, cap)
    assert rows(genesis, rule() + "remove = true\n", having(higher, cap)) == (cap,)


NINE = "".join(
    rule(measure=measure, per=per, threshold="5")
    for measure in ("amount sent", "sent count", "received count")
    for per in ("hour", "day", "week")
)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (rule(measure="amount snet"), "line 4: .*did you mean"),
        (rule(per=None), "line 1: .*needs per"),
        (rule(per="year"), "line 5: per must be one of"),
        (rule(threshold="1.250"), "line 6: "),
        (rule(measure="sent count", threshold="2.5"), "line 6: .*whole number"),
        (rule(measure="amount received", action="hold"), "line 1: .*cannot hold"),
        (rule(action="hold", visible="yes"), "line 1: only a limit that rejects"),
        (rule(measure="screening", per=None, threshold=None), "line 1: .*needs if_missing"),
        (rule() + rule(), "line 8: this rule already appears in line 1"),
        (rule() + rule(per="day", threshold="3,000.00"), "line 13: .*can never apply.*line 1"),
        (rule() + rule(action="hold"), "line 13: .*can never apply"),
        (rule(remove="yes"), "line 8: there is no rule"),
        (NINE, "line 57: .*at most 8 rules"),
        (rule("bank_rule", account="11" * 20), "line 1: .*either tier or account"),
        (rule() + rule("bank_rule"), "line 8: .*split the file"),
        (
            "".join(rule("bank_rule", tier=None, account=f"{n:040x}") for n in range(1, 34)),
            "line 225: .*at most 32",
        ),
    ],
    ids=lambda each: each[:20],
)
def test_an_invalid_file_is_refused_with_its_line(
    genesis: Genesis, text: str, message: str
) -> None:
    planned = planner(genesis, text)
    with pytest.raises(Refused, match=message):
        _ = planned.for_bank, planned.limit_sets(EMPTY)


def test_the_printed_file_turns_an_avoidable_rule_into_a_row(genesis: Genesis) -> None:
    older = Limit(28, 1, 0, "USD", 1, ScoreRule(50, True, True, 20).limit)
    off = Limit(28, 1, 0, "USD", 2, SCORES_OFF)
    now = GovernanceState(9, (older, off), limit_sets=having(MONTHLY).limit_sets)
    text = closing_file(avoidable_rules(now.limits, now.height))
    assert rows(genesis, text, now) == (MONTHLY, LimitRow(6, 0, False, 50, HOLD, HOLD, 20))
    assert [each.limit_minor for each in planner(genesis, text).parts(now).limits] == [SCORES_OFF]


def test_omitted_score_settings_keep_their_values(genesis: Genesis) -> None:
    now = having(LimitRow(6, 0, False, 8_000, HOLD, REJECT, 900), MONTHLY)
    limit = '[[limit]]\nasset = "USD"\ntier = 1\n'
    noted = LimitRow(6, 0, False, 8_000, REPORT, REJECT, 900)
    assert rows(genesis, limit + 'high_score = "note"', now) == (MONTHLY, noted)
    assert rows(genesis, limit + 'fraud_score = "off"', now) == (MONTHLY,)


def test_the_starter_policy_is_valid(genesis: Genesis) -> None:
    sets = planner(genesis, STARTER.read_text("utf-8")).limit_sets(EMPTY)
    assert [(each.tier, len(each.rows)) for each in sets] == [(0, 2), (1, 2), (2, 3)]


def test_every_measure_can_be_described() -> None:
    for measure in MEASURES.values():
        row = LimitRow(measure.number, measure.periods[-1], False, 0, REJECT)
        assert measure.noun in describe_row(row, str)
    weekly = Finding2(251, 1, REJECT, 0, 7 * 86_400, 12, 10, 0)
    assert explain_control(weekly, str) == (
        "Bank rule: the amount sent per customer in 7 days is 12, against a threshold of 10: "
        "rejected."
    )
    assert "no result" in str(explain_control(Finding2(106, 1, HOLD, 2, 0, MISSING, 1, 0), str))


def test_a_pseudonym_depends_on_the_key_but_not_on_typing() -> None:
    key = bytes(range(32))
    assert customer_pseudonym(key, " c-10\u00a042\u200b") == customer_pseudonym(key, "C-1042")
    assert customer_pseudonym(key, "042") != customer_pseudonym(key, "42")
    assert customer_pseudonym(bytes(32), "42") != customer_pseudonym(key, "42")
