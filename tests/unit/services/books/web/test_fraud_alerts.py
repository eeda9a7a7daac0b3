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
from tallystick.services.books.store.fraud_dispositions import verdicts
from tallystick.services.books.store.fraud_tables import NOTICES, DriftedFeature, Reason
from tallystick.services.books.web import fraud_alerts
from tallystick.wallet.core.outcomes import Rejected, Settled
from tallystick.wallet.errors import OutcomeUnknown
from tests.books.ledgers import ALDER, BIRCH
from tests.books.noticed import GATHERS, NEW_PAYEES, noticed_town
from tests.books.visitor import PagesStage, Seen, Visitor
from tests.sim.crypto import spend_key

STORY = noticed_town()
CASE = f"/waiting/{STORY.outcomes['waits'].digest.hex()}"
RECEIPT = SimpleNamespace(outcome=STORY.outcomes["settled later"])
OUTCOMES = {
    "settled": Settled(None, RECEIPT),
    "rejected": Rejected(None, RECEIPT, RejectReason.NOT_WAITING),
    "unknown": None,
}


@dataclass
class Nodes:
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
    return Nodes()


@pytest.fixture(scope="module")
def stage(nodes, tmp_path_factory):
    with PagesStage(tmp_path_factory.mktemp("noticing"), STORY.town, pays=nodes) as running:
        yield running


@pytest.fixture(autouse=True)
def noticed(stage):
    write(stage, STORY.write_notices)


@pytest.fixture(scope="module")
def officer(stage):
    return Visitor(stage).signed_in(stage.token("read:own submit compliance", ALDER, sub="<anna>"))


def write(stage, work, **more):
    stage.run(stage.database.write(work, **more))


def kept(stage):
    return stage.run(stage.database.read(verdicts))


def section(page):
    (html,) = re.findall(r'aria-labelledby="noticed">.*?</section>', page.html, re.DOTALL)
    return Seen(page.status, page.headers, html)


def scores(page):
    return [int(each) for each in re.findall(r"<b>(\d+)&nbsp;%", section(page).html)]


def judge(visitor, name, fraud, **more):
    return visitor.send(f"/payments/{STORY.place(name)}/verdict", fraud=fraud, **more)


def test_the_list_has_each_payers_payments_together_and_yesterdays_too(officer):
    page = officer.open("/compliance")
    assert "2 payments held for review; 6 open fraud alerts" in page.text
    assert scores(page) == [76, 87, 75, 80, 93, 91]
    assert f"<li>{NEW_PAYEES}</li>" in section(page).html
    assert page.html.count(GATHERS) == 1  # only one payee is the bank's own customer
    assert "Fraud score 12 % : 1 in 3 legitimate payments scores this high" in page.text


def test_a_verdict_moves_a_payment_behind_the_open_ones_and_can_be_changed(stage, officer):
    answer = judge(officer, "yesterday", "yes", back="/compliance")
    assert (answer.status, answer.headers["location"]) == (303, "/compliance#noticed")
    page = officer.open("/compliance")
    assert scores(page) == [87, 75, 80, 93, 91, 76]
    assert "5 open fraud alerts" in page.text
    assert re.search(r"Fraud <anna>, [\d:]+ Change to “Not fraud”", page.text)
    before = officer.open("/compliance?day=2026-01-05")
    assert "1 open fraud alert" in before.text
    judge(officer, "yesterday", "no")
    assert kept(stage) == [(STORY.place("yesterday").position, ALDER, False)]
    assert "Previous dispositions (1) Fraud <anna>" in officer.open("/compliance").text


def test_a_long_list_leads_on_to_the_earlier_ones(officer, monkeypatch):
    monkeypatch.setattr(fraud_alerts, "OPEN_MAX", 4)
    page = officer.open("/compliance")
    assert "4+ open fraud alerts" in page.text
    (on,) = section(page).links("/compliance")
    assert scores(officer.open(on.partition("#")[0])) == [76, 87]


def test_no_verdict_without_our_form_the_right_or_an_answer(stage, officer):
    reader = Visitor(stage).signed_in(stage.token("read:own submit", ALDER))
    payees_bank = Visitor(stage).signed_in(stage.token("read:own compliance", BIRCH))
    assert "/verdict" not in reader.open("/compliance").html
    assert judge(reader, "abroad", "yes").status == 403
    assert judge(payees_bank, "abroad", "yes").status == 404
    assert judge(officer, "abroad", "yes", mark="0" * 64).status == 403
    assert judge(officer, "abroad", "perhaps").status == 400
    assert judge(officer, "ordinary", "yes").status == 404
    assert kept(stage) == []
    away = judge(officer, "abroad", "no", back="//elsewhere.example")
    assert away.headers["location"] == "/#noticed"


@pytest.mark.parametrize("who", ["payer", "payee", "payee's bank"])
def test_no_page_tells_a_customer_or_the_payees_bank(stage, who):
    write(stage, lambda c: c.execute(delete(NOTICES).where(NOTICES.c.bank == BIRCH)))
    tokens = {"payer": stage.customer(STORY.alice), "payee": stage.customer(STORY.bob)}
    visitor = Visitor(stage).signed_in(tokens.get(who) or stage.bank(STORY.bob))
    payments = [f"/payments/{STORY.place(name)}" for name in ("abroad", "waits", "settled later")]
    for path in ("/compliance", CASE, "/payments/file?format=csv", *payments):
        assert not re.search("(?i)fraud|score|new payees", visitor.open(path).text), path


@pytest.mark.parametrize(("name", "score"), [("abroad", 87), ("let go", 80), ("settled later", 80)])
def test_a_payments_own_page_has_its_score_and_takes_a_verdict(officer, name, score):
    path = f"/payments/{STORY.place(name)}"
    assert judge(officer, name, "yes").headers["location"] == f"{path}#noticed"
    page = officer.open(path)
    assert (scores(page), NEW_PAYEES in page.text) == ([score], True)
    assert "Fraud <anna>" in page.text


def test_what_the_rule_on_scores_saw_is_never_written_as_money(tmp_path):
    story = noticed_town()
    town, rule = story.town, ScoreRule(8_000, none_waits=True)
    town.seal(town.changes(limits=(NewLimit(28, "USD", 2, rule.limit, 0, ZERO),)))
    (held,) = town.seal(town.may_wait(story.alice, story.bob, 7_00))
    with PagesStage(tmp_path, town) as stage:
        reader = Visitor(stage).signed_in(stage.supervisor)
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


def test_a_reason_stays_text(stage, officer):
    reasons = json.encode([Reason("<b>bold</b>")])
    write(stage, lambda connection: connection.execute(update(NOTICES).values(reasons=reasons)))
    assert "<li>&lt;b&gt;bold&lt;/b&gt;</li>" in officer.open("/compliance").html


def test_where_no_service_ever_ran_the_page_says_nothing_of_one(stage, officer):
    write(stage, lambda connection: connection.execute(delete(NOTICES)))
    for path in ("/compliance", CASE):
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
def test_the_page_says_how_the_service_goes_today(stage, officer, health, words, warns):
    write(stage, STORY.write_health, **health)
    page = officer.open("/compliance")
    assert (words in page.text, 'class="notice wait"' in page.html) == (True, warns)
    assert words not in officer.open("/compliance?day=2026-01-05").text


def test_only_a_case_with_a_high_notice_asks_about_fraud_in_its_decision(officer):
    high, low = (
        officer.open(CASE),
        officer.open(f"/waiting/{STORY.outcomes['waits, low'].digest.hex()}"),
    )
    assert (scores(high), 'type="radio"' in high.html) == ([93], True)
    assert (scores(low), 'type="radio"' in low.html) == ([12], False)
    root = STORY.town.root(ALDER).account.hex()
    slip = officer.send(CASE, account=root, verdict="let-go", fraud="yes")
    assert (slip.status, "that you marked as fraud" in slip.text) == (400, True)


@pytest.mark.parametrize(
    ("ends", "fraud", "status", "said"),
    [
        ("settled", "yes", 303, [True]),
        ("settled", "", 303, []),
        ("unknown", "no", 202, [False]),
        ("rejected", "yes", 409, []),
    ],
)
def test_a_verdict_is_kept_with_a_decision_that_may_count(
    stage, officer, nodes, ends, fraud, status, said
):
    nodes.outcome = OUTCOMES[ends]
    root = STORY.town.root(ALDER).account.hex()
    page = officer.send(CASE, account=root, verdict="deny", fraud=fraud)
    assert kept(stage) == []
    typed = json.decode(unescape(re.findall(r'data-typed="([^"]+)"', page.html)[0]))
    signed = Account.from_key(spend_key(ALDER).secret).sign_message(
        encode_typed_data(full_message=typed)
    )
    hidden = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page.html))
    answer = officer.send(
        f"{CASE}/send", **hidden | {"signature": f"0x{bytes(signed.signature).hex()}"}
    )
    assert answer.status == status
    assert kept(stage) == [(STORY.place("waits").position, ALDER, each) for each in said]
