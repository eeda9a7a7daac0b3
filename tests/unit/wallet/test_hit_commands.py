"""`tallystick hits` has the permissions, mandatory reason and access log of the case pages."""

import json

import pytest
from typer.testing import CliRunner

from tallystick.services.books.store.alerts import (
    AlertDetails,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.wallet.cli import hits
from tallystick.wallet.cli.wallet_factory import WalletOptions
from tallystick.wallet.client import Wallet
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import OPENINGS_MAX
from tests.books.investigated import LISTED_NAME, mule_town
from tests.books.ledgers import ALDER, BIRCH
from tests.books.stage import BooksStage
from tests.unit.wallet.test_history import network_of

STORY = mule_town()


@pytest.fixture
def stage(tmp_path, monkeypatch):
    """Case 1 has a rule's alert, and one hit with two alerts. Case 2 has another hit."""
    with BooksStage(tmp_path, STORY.town) as it:
        keep, account = it.database.keep, STORY.mule.account
        it.run(keep(raise_alerts, [STORY.fan_in()]))
        it.hit = it.run(keep(STORY.raise_hit, it.vault, account)).hex()
        details = AlertDetails((), (("Entry", "1"),) * OPENINGS_MAX, LISTED_NAME, it.hit)
        later_ms = STORY.town.now_ms + 1
        again = NewAlert(
            AlertSource.SANCTIONS, ALDER, "2", "eu", later_ms, account, details=details
        )
        it.run(keep(raise_alerts, [again], it.vault))
        it.other = it.run(keep(STORY.raise_hit, it.vault, None)).hex()
        it.officer = it.token("read:own compliance", ALDER, sub="anna.keller")

        def wallet(options, *, key):
            return Wallet(network_of(it), None, None, options.token())

        def command(*words, token=it.officer):
            (tmp_path / "token").write_text(token)
            result = CliRunner().invoke(
                hits.app, [*words, "--token-file", str(tmp_path / "token")], catch_exceptions=False
            )
            return result.exit_code, result.output

        monkeypatch.setattr(WalletOptions, "wallet", wallet)
        it.command = command
        yield it


def states(stage, *options):
    listed = json.loads(stage.command("list", "--json", *options)[1])["hits"]
    return [(each["case"], each["state"], len(each["alerts"])) for each in listed]


def test_an_officer_reviews_and_decides_hits(stage):
    run, hit = stage.command, stage.hit[:12]
    assert states(stage) == [(1, "open", 2), (2, "open", 1)]
    code, table = run("list", "--limit", "1")
    assert (code, hit in table, stage.other[:12] in table) == (0, True, False)
    assert "more than 1 hits" in table
    assert run("confirm", "1", hit.upper(), "--reason", "Same birth date.\x1b[2J")[0] == 0
    assert states(stage) == [(2, "open", 1)]
    code, refusal = run("clear", "1", hit, "--reason", "A namesake.")
    assert (code, "already confirmed" in refusal) == (2, True)
    assert run("confirm", "1", hit, "--reason", "Again.")[0] == 4
    assert run("clear", "1", hit, "--reason", "A namesake.", "--reverse")[0] == 0
    assert states(stage, "--all") == [(2, "open", 1), (1, "cleared", 2)]
    shown = run("show", "1", hit)[1]
    for text in (
        LISTED_NAME,
        "Born: 1971",
        r"confirmed by anna.keller: Same birth date.\x1b[2J",
        "cleared by anna.keller: A namesake.",
    ):
        assert text in shown
    log = stage.get("/v1/access-log?user=anna.keller", stage.officer).document["entries"]
    decisions = [each["subject"].split()[-1] for each in log if each["action"] == "decision"]
    assert decisions == ["hit_cleared", "hit_confirmed"]
    assert "/v1/cases/1" in [each["subject"] for each in log if each["action"] == "view"]


def test_a_decision_needs_a_reason_and_an_officer_of_the_bank(stage):
    run, hit, reason = stage.command, stage.hit, ("--reason", "A namesake.")
    assert states(stage) == [(1, "open", 2), (2, "open", 1)]
    assert run("clear", "1", hit)[0] == run("clear", "1", hit, "--reason", " \u200b")[0] == 2
    assert "at least 6 hex digits" in run("clear", "1", hit[:2], *reason)[1]
    assert "case 2 has no hit" in run("clear", "2", hit, *reason)[1]
    birch = stage.token("read:own compliance", BIRCH)
    assert run("list", token=birch) == (0, "no open hits\n")
    assert "has no case 1" in run("clear", "1", hit, *reason, token=birch)[1]
    for token in (
        stage.bank(STORY.mule),
        stage.token("read:all compliance"),
        stage.token("read:accounts compliance", accounts=[STORY.mule.account.hex()]),
    ):
        for words in (("list",), ("show", "1", hit), ("clear", "1", hit, *reason)):
            code, output = run(*words, token=token)
            assert (code, LISTED_NAME in output) == (4, False)
    assert states(stage) == [(1, "open", 2), (2, "open", 1)]


def test_a_decision_whose_response_is_lost_is_reported_as_unknown(stage, monkeypatch):
    call = Endpoints.call

    async def lose_response(self, endpoint, method, path, **options):
        answer = await call(self, endpoint, method, path, **options)
        if method == "POST":
            raise Silent(endpoint.name, "the connection was closed", sent=True)
        return answer

    assert len(states(stage)) == 2
    monkeypatch.setattr(Endpoints, "call", lose_response)
    code, output = stage.command("clear", "2", stage.other, "--reason", "A namesake.", "--json")
    assert (code, json.loads(output)["error"]["code"]) == (3, "DECISION_UNKNOWN")
    assert states(stage) == [(1, "open", 2)]
