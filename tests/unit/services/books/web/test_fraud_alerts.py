"""An officer reviews fraud alerts and records dispositions. Customers never see them."""

import re
from dataclasses import dataclass
from html import unescape
from types import SimpleNamespace

import pytest
from eth_account import Account
from eth_account.messages import encode_typed_data
from msgspec import json
from sqlalchemy import delete, update

from tallystick.network.proofs.governance_records import ScoreRule
from tallystick.network.wire.digest import ZERO
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import NewLimit
from tallystick.services.books.compliance.fraud_alerts import pages as fraud_alerts
from tallystick.services.database.store.fraud_dispositions import list_dispositions
from tallystick.services.database.tables.fraud import NOTICES, DriftedFeature, Reason
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.errors import OutcomeUnknown
from tests.books.fraud_alert_scenario import MANY_PAYERS, NEW_PAYEES, build_fraud_alert_scenario
from tests.books.ledgers import ALDER, BIRCH
from tests.books.page_client import PageClient, PageResponse, PagesHarness
from tests.sim.crypto import derive_spend_key

SCENARIO = build_fraud_alert_scenario()
CASE_PATH = f"/waiting/{SCENARIO.outcomes['waits'].digest.hex()}"
RECEIPT = SimpleNamespace(outcome=SCENARIO.outcomes["settled later"])
OUTCOMES = {
    "settled": Settled(None, RECEIPT),
    "rejected": Rejected(None, RECEIPT, RejectReason.NOT_WAITING),
    "unknown": None,
}


@dataclass
class FakeNodes:
    """Fake nodes that return `outcome` for each decision, or lose the response if it is None."""

    outcome: object = None

    async def reviewers(self, bank: int, token: str) -> list[bytes]:
        return []

    async def send(self, signed, token):
        if self.outcome is None:
            raise OutcomeUnknown("No final answer: waited 30 s", signed.reference)
        return self.outcome


@pytest.fixture(scope="module")
def nodes():
    return FakeNodes()


@pytest.fixture(scope="module")
def harness(nodes, tmp_path_factory):
    with PagesHarness(
        tmp_path_factory.mktemp("noticing"), SCENARIO.fake_ledger, submitter=nodes
    ) as running:
        yield running


@pytest.fixture(autouse=True)
def fraud_notices(harness):
    write_database(harness, SCENARIO.write_alerts)


@pytest.fixture(scope="module")
def officer(harness):
    return PageClient(harness).sign_in(
        harness.token("read:own submit compliance", ALDER, sub="<anna>")
    )


def write_database(harness, work, **kwargs):
    harness.run(harness.database.write(work, **kwargs))


def read_verdicts(harness):
    return harness.run(harness.database.read(list_dispositions))


def extract_alerts_section(page):
    (html,) = re.findall(r'aria-labelledby="noticed">.*?</section>', page.html, re.DOTALL)
    return PageResponse(page.status, page.headers, html)


def extract_scores(page):
    return [
        int(score) for score in re.findall(r"<b>(\d+)&nbsp;%", extract_alerts_section(page).html)
    ]


def submit_verdict(page_client, name, fraud, **kwargs):
    return page_client.send(
        f"/payments/{SCENARIO.get_position(name)}/verdict", fraud=fraud, **kwargs
    )


def test_alert_list_groups_by_payer_and_includes_yesterday(officer):
    page = officer.open("/compliance")
    assert "2 payments held for review; 6 open fraud alerts" in page.text
    assert extract_scores(page) == [76, 87, 75, 80, 93, 91]
    assert f"<li>{NEW_PAYEES}</li>" in extract_alerts_section(page).html
    assert page.html.count(MANY_PAYERS) == 1  # only one payee is the bank's own customer
    assert "Fraud score 12 % : 1 in 3 legitimate payments scores this high" in page.text


def test_reviewed_alert_sorts_after_open_ones_and_verdict_can_be_changed(harness, officer):
    response = submit_verdict(officer, "yesterday", "yes", back="/compliance")
    assert (response.status, response.headers["location"]) == (303, "/compliance#noticed")
    page = officer.open("/compliance")
    assert extract_scores(page) == [87, 75, 80, 93, 91, 76]
    assert "5 open fraud alerts" in page.text
    assert re.search(r"Fraud <anna>, [\d:]+ Change to “Not fraud”", page.text)
    previous_day_page = officer.open("/compliance?day=2026-01-05")
    assert "1 open fraud alert" in previous_day_page.text
    submit_verdict(officer, "yesterday", "no")
    assert read_verdicts(harness) == [(SCENARIO.get_position("yesterday").position, ALDER, False)]
    assert "Previous dispositions (1) Fraud <anna>" in officer.open("/compliance").text


def test_long_alert_list_links_to_earlier_alerts(officer, monkeypatch):
    monkeypatch.setattr(fraud_alerts, "OPEN_MAX", 4)
    page = officer.open("/compliance")
    assert "4+ open fraud alerts" in page.text
    (next_link,) = extract_alerts_section(page).links("/compliance")
    assert extract_scores(officer.open(next_link.partition("#")[0])) == [76, 87]


def test_verdict_requires_form_token_permission_and_valid_value(harness, officer):
    reader = PageClient(harness).sign_in(harness.token("read:own submit", ALDER))
    payee_bank_visitor = PageClient(harness).sign_in(harness.token("read:own compliance", BIRCH))
    assert "/verdict" not in reader.open("/compliance").html
    assert submit_verdict(reader, "abroad", "yes").status == 403
    assert submit_verdict(payee_bank_visitor, "abroad", "yes").status == 404
    assert submit_verdict(officer, "abroad", "yes", mark="0" * 64).status == 403
    assert submit_verdict(officer, "abroad", "perhaps").status == 400
    assert submit_verdict(officer, "ordinary", "yes").status == 404
    assert read_verdicts(harness) == []
    offsite_response = submit_verdict(officer, "abroad", "no", back="//elsewhere.example")
    assert offsite_response.headers["location"] == "/#noticed"


@pytest.mark.parametrize("who", ["payer", "payee", "payee's bank"])
def test_no_page_shows_fraud_data_to_customer_or_payee_bank(harness, who):
    write_database(
        harness,
        lambda connection: connection.execute(delete(NOTICES).where(NOTICES.c.bank == BIRCH)),
    )
    tokens = {"payer": harness.customer(SCENARIO.alice), "payee": harness.customer(SCENARIO.bob)}
    page_client = PageClient(harness).sign_in(tokens.get(who) or harness.bank(SCENARIO.bob))
    payment_paths = [
        f"/payments/{SCENARIO.get_position(name)}" for name in ("abroad", "waits", "settled later")
    ]
    for path in ("/compliance", CASE_PATH, "/payments/file?format=csv", *payment_paths):
        assert not re.search("(?i)fraud|score|new payees", page_client.open(path).text), path


@pytest.mark.parametrize(("name", "score"), [("abroad", 87), ("let go", 80), ("settled later", 80)])
def test_payment_page_shows_score_and_accepts_verdict(officer, name, score):
    path = f"/payments/{SCENARIO.get_position(name)}"
    assert submit_verdict(officer, name, "yes").headers["location"] == f"{path}#noticed"
    page = officer.open(path)
    assert (extract_scores(page), NEW_PAYEES in page.text) == ([score], True)
    assert "Fraud <anna>" in page.text


def test_score_rule_values_are_never_formatted_as_money(tmp_path):
    scenario = build_fraud_alert_scenario()
    fake_ledger, rule = scenario.fake_ledger, ScoreRule(8_000, none_waits=True)
    fake_ledger.seal(fake_ledger.changes(limits=(NewLimit(28, "USD", 2, rule.limit, 0, ZERO),)))
    (held,) = fake_ledger.seal(
        fake_ledger.make_holdable_payment(scenario.alice, scenario.bob, 7_00)
    )
    with PagesHarness(tmp_path, fake_ledger) as harness:
        reader = PageClient(harness).sign_in(harness.supervisor)
        paths = (
            f"/payments/{held.height}-{held.index}",
            f"/waiting/{held.digest.hex()}",
            "/compliance",
        )
        texts = [reader.open(path).text for path in paths]
    assert "R28 Hold no score 80 %" in texts[0]
    for text in texts:
        assert "No fraud score was provided" in text
        assert not re.search(r"\b(100\.01|80\.00)\b", text)


def test_alert_reason_is_html_escaped(harness, officer):
    reasons = json.encode([Reason("<b>bold</b>")])
    write_database(
        harness, lambda connection: connection.execute(update(NOTICES).values(reasons=reasons))
    )
    assert "<li>&lt;b&gt;bold&lt;/b&gt;</li>" in officer.open("/compliance").html


def test_pages_omit_fraud_if_service_never_ran(harness, officer):
    write_database(harness, lambda connection: connection.execute(delete(NOTICES)))
    for path in ("/compliance", CASE_PATH):
        assert not re.search("(?i)fraud|model|score", officer.open(path).text)


@pytest.mark.parametrize(
    ("health", "words", "warns"),
    [
        ({}, "Scored by the approved model 553590e1acd1", False),
        ({"is_approved": False, "shadow": "9c" * 32}, "No trained model is approved", False),
        ({"is_score_drift": True, "odd_per_mille": 87}, "1,000 payments, 87 score 50 %", True),
        (
            {"drifted": (DriftedFeature("a", "the amounts", 40),)},
            "Largest changes: the amounts.",
            True,
        ),
        ({"ago_ms": 61_000}, "has not reported since", True),
        ({"height": 3}, "is far behind", True),
    ],
)
def test_only_current_day_page_shows_fraud_service_health(harness, officer, health, words, warns):
    write_database(harness, SCENARIO.write_health, **health)
    page = officer.open("/compliance")
    content = page.html.partition("<main")[2]
    assert (words in page.text, 'class="notice wait"' in content) == (True, warns)
    assert words not in officer.open("/compliance?day=2026-01-05").text


def test_only_high_score_case_asks_for_fraud_verdict(officer):
    high_score_page, low_score_page = (
        officer.open(CASE_PATH),
        officer.open(f"/waiting/{SCENARIO.outcomes['waits, low'].digest.hex()}"),
    )
    assert (extract_scores(high_score_page), 'type="radio"' in high_score_page.html) == ([93], True)
    assert (extract_scores(low_score_page), 'type="radio"' in low_score_page.html) == ([12], False)
    root = SCENARIO.fake_ledger.get_root_holder(ALDER).account.hex()
    conflict_response = officer.send(CASE_PATH, account=root, verdict="let-go", fraud="yes")
    assert (conflict_response.status, "that you marked as fraud" in conflict_response.text) == (
        400,
        True,
    )


@pytest.mark.parametrize(
    ("ends", "fraud", "status", "said"),
    [
        ("settled", "yes", 303, [True]),
        ("settled", "", 303, []),
        ("unknown", "no", 202, [False]),
        ("rejected", "yes", 409, []),
    ],
)
def test_verdict_is_stored_unless_decision_is_rejected(
    harness, officer, nodes, ends, fraud, status, said
):
    nodes.outcome = OUTCOMES[ends]
    root = SCENARIO.fake_ledger.get_root_holder(ALDER).account.hex()
    page = officer.send(CASE_PATH, account=root, verdict="deny", fraud=fraud)
    assert read_verdicts(harness) == []
    typed_data = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
    signed = Account.from_key(derive_spend_key(ALDER).secret).sign_message(
        encode_typed_data(full_message=typed_data)
    )
    hidden_fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
    form = hidden_fields | {"signature": f"0x{bytes(signed.signature).hex()}"}
    assert officer.send(f"{CASE_PATH}/send", **form, again="yes").status == status
    assert read_verdicts(harness) == [], "a resend would overwrite a later verdict"
    assert officer.send(f"{CASE_PATH}/send", **form).status == status
    assert read_verdicts(harness) == [
        (SCENARIO.get_position("waits").position, ALDER, is_fraud) for is_fraud in said
    ]
