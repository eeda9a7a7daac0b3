"""Held payments on the pages and in the API: complete lists, later payments, turnover,
reviewers.
"""

import re
from dataclasses import dataclass, field

import pytest

from tallystick.network.wire.transactions import Ruling
from tallystick.services.books.api import schemas
from tallystick.services.books.web import compliance, payment_form
from tallystick.wallet.errors import Unreachable
from tests.books.ledgers import ALDER, CAP_MINOR
from tests.books.visitor import PagesStage, Visitor
from tests.books.waiting import waiting_town

DESK = bytes([7]) * 20


@dataclass
class Nodes:
    appointed: list[bytes] | None = field(default_factory=lambda: [DESK])

    async def reviewers(self, bank, token):
        if self.appointed is None:
            raise Unreachable("no node responds")
        return self.appointed


@pytest.fixture
def story():
    return waiting_town()


@pytest.fixture
def nodes():
    return Nodes()


@pytest.fixture
def stage(tmp_path, story, nodes):
    with PagesStage(tmp_path, story.town, pays=nodes) as running:
        yield running


@pytest.fixture
def officer(stage):
    return Visitor(stage).signed_in(stage.token("read:own submit", ALDER))


@pytest.fixture
def case(story):
    return f"/waiting/{story.began['waits'].digest.hex()}"


def hold(stage, story, count):
    town = story.town
    held = town.seal(*(town.may_wait(story.alice, story.bob, CAP_MINOR + 9) for _ in range(count)))
    stage.take()
    return [each.digest.hex() for each in held]


@pytest.mark.parametrize(("query", "total"), [("", 5), ("&since=2020-01-01", 4)])
def test_the_api_pages_through_every_case(stage, story, query, total):
    hold(stage, story, 4)
    token, found, after = stage.bank(story.alice), [], ""
    while True:
        page = stage.get(f"/v1/waiting?limit=2{query}{after}", token).document
        schemas.Cases.model_validate(page)
        assert (page["total"], bool(page["cases"])) == (total, True)
        found += [each["digest"] for each in page["cases"]]
        if page["next"] is None:
            break
        after = f"&after={page['next']}"
    whole = stage.get(f"/v1/waiting?limit=200{query}", token).document["cases"]
    assert (found, len(found)) == ([each["digest"] for each in whole], total)
    for bad in ("limit=0", "limit=201", "after=next"):
        assert stage.get(f"/v1/waiting?{bad}", token).status == 400


def test_the_page_counts_all_holds_and_links_to_the_rest(stage, story, officer, monkeypatch):
    monkeypatch.setattr(compliance, "CASES", 3)
    *_, last = hold(stage, story, 3)
    first = officer.open("/compliance")
    assert "4 payments held for review" in first.text
    for name, digest in (("held_after", last), ("ended_after", story.began["lapsed"].digest.hex())):
        assert digest not in first.html
        (link,) = first.links(f"/compliance?{name}=")
        second = officer.open(link.partition("#")[0])
        assert digest in second.html
        assert "4 payments held for review" in second.text
        assert "Unknown filter" not in second.text


def test_a_reviewer_sees_what_the_payer_sent_since_the_hold(stage, story, officer, case):
    town, alice = story.town, story.alice
    town.seal(*(town.pays(alice, story.bob, 1_090_00) for _ in range(3)))
    town.seal(town.pays(alice, story.officer, 5_00), town.pays(alice, story.bob, CAP_MINOR + 1))
    (later,) = hold(stage, story, 1)
    for path in (case, "/compliance"):
        text = officer.open(path).text
        assert "5 payments settled, 8,275.01 USD in total" in text  # includes the released hold
        assert "4 to this payee (8,270.01 USD)" in text
        assert "1 more payment held (5,000.09 USD)" in text
    assert "Sent since the hold Nothing" in officer.open(f"/waiting/{later}").text
    own = stage.get("/v1/waiting", stage.customer(alice)).document["cases"]
    assert [each["since_held"] for each in own] == [None, None]


def test_a_case_waits_for_the_decision_and_refreshes_itself(
    stage, story, officer, case, monkeypatch
):
    assert f'hx-get="{case}"' in officer.open(case).html
    town = story.town
    decision, _ = town.seal(town.decides(story.officer, story.began["waits"].digest, Ruling.LET_GO))
    with monkeypatch.context() as patch:
        patch.setattr("tallystick.services.books.api.block_waiters.WAIT_S", 0)
        assert officer.open(f"{case}?min_height={decision.height}").status == 503
    stage.take()
    assert "was released" in officer.open(case, HX_Request="true").text
    assert 'name="verdict"' not in officer.open(f"{case}?min_height={decision.height}").html
    assert "was released" in officer.open(f"{case}/send").text, "after a new sign-in"


def test_the_form_offers_the_appointed_reviewers_or_a_text_field(story, officer, nodes, case):
    offered = re.findall(r'<option value="(\w+)"', officer.open(case).html)
    assert offered == [story.officer.account.hex(), DESK.hex()]
    nodes.appointed = None
    assert '<input id="account"' in officer.open(case).html


@pytest.mark.parametrize("scope", ["read:all", "read:all submit", "read:own"])
def test_only_visitors_who_can_decide_get_the_form(stage, story, case, scope):
    visitor = Visitor(stage).signed_in(stage.token(scope, ALDER))
    page = visitor.open(case)
    assert (page.status, 'name="verdict"' in page.html) == (200, False)
    assert visitor.send(case, account=story.officer.account.hex(), verdict="deny").status == 403


def test_the_payer_is_typed_if_the_list_would_be_incomplete(officer, monkeypatch):
    assert '<select id="payer"' in officer.open("/pay").html
    monkeypatch.setattr(payment_form, "OFFERED_MAX", 1)
    assert '<input id="payer"' in officer.open("/pay").html


def test_turnover_counts_only_settled_payments(story, officer):
    path = f"/accounts/{story.alice.account.hex()}"
    page = officer.open(path)
    assert "100,008.00 5,000.01 +95,007.99" in page.text
    assert "90,007.94 plus 5,000.05 reserved" in re.sub("up to .* per payment ", "", page.text)
    day = re.search(r'name="day" type="date" value="([^"]+)"', page.html)[1]
    statement = officer.open(f"{path}/statement?period={day}").text.replace("\u2212", "-")
    assert "0.00 +100,008.00 -5,000.01 -5,000.05 90,007.94" in statement
    assert "Held payments also change the balance" in statement


@pytest.mark.parametrize("accept", ["text/html", "*/*"])
def test_a_request_link_with_an_encoded_hash_is_redirected(stage, accept):
    page = Visitor(stage).open("/pay%23TALLYSTICK:ABC%0D%0A234", Accept=accept)
    assert (page.status, page.headers["location"]) == (303, "/pay#TALLYSTICK:ABC%0D%0A234")
