"""`tallystick hits` has the permissions, mandatory reason and access log of the case pages."""

import json

import pytest
from sqlalchemy import delete
from typer.testing import CliRunner

from tallystick.cli.hits import batches
from tallystick.cli.hits import commands as hits
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.services.compliance.alerts import (
    AlertDetails,
    AlertSource,
    NewAlert,
    raise_alerts,
)
from tallystick.services.compliance.restores.account_stops import (
    AccountStop,
    derive_placeholder_id,
    report_lost_stop,
)
from tallystick.services.compliance.screening.hits import ListMatch
from tallystick.services.database.tables.screening import LOG
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.endpoints import Endpoints, Silent
from tallystick.wallet.transport.responses import BRACKETS_MAX
from tests.books.harness import BooksHarness
from tests.books.ledgers import ALDER, BIRCH
from tests.books.mule_scenario import LISTED_NAME, build_mule_scenario
from tests.books.reviewers import REVIEWERS, start_log
from tests.unit.wallet.books_network import build_network_file

STORY = build_mule_scenario()
MATCHES = (ListMatch("eu", "4711", b"1", "VELKAS, Dorian", 91, (), ()),)


@pytest.fixture
def harness(tmp_path, monkeypatch):
    """Case 1 has a rule's alert, and one hit with two alerts. Case 2 has another hit."""
    with BooksHarness(tmp_path, STORY.fake_ledger) as harness:
        write_durably, account = harness.database.write_durably, STORY.mule.account
        harness.run(write_durably(raise_alerts, [STORY.make_fan_in_alert()]))
        harness.hit = harness.run(
            write_durably(STORY.store_sanctions_hit, harness.vault, account, MATCHES)
        ).hex()
        details = AlertDetails((), (("Entry", "1"),) * BRACKETS_MAX, LISTED_NAME, harness.hit)
        later_ms = STORY.fake_ledger.now_ms + 1
        second_alert = NewAlert(
            AlertSource.SANCTIONS, ALDER, "2", "eu", later_ms, account, details=details
        )
        harness.run(write_durably(raise_alerts, [second_alert], harness.vault))
        harness.other = harness.run(
            write_durably(STORY.store_sanctions_hit, harness.vault, None, MATCHES)
        ).hex()
        harness.officer = harness.token("read:own compliance", ALDER, sub="anna.keller")

        def build_wallet(options, *, key):
            return Wallet(build_network_file(harness), None, None, options.token())

        def run_command(*args, token=harness.officer, reviewer="anna.keller"):
            harness.signer = REVIEWERS[reviewer]
            (tmp_path / "token").write_text(token)
            result = CliRunner().invoke(
                hits.app, [*args, "--token-file", str(tmp_path / "token")], catch_exceptions=False
            )
            return result.exit_code, result.output

        monkeypatch.setattr(WalletOptions, "create_wallet", build_wallet)
        for module in hits, batches:
            monkeypatch.setattr(module, "load_reviewer_key", lambda _: harness.signer)
        harness.run(write_durably(start_log, harness.vault, ALDER))
        harness.command = run_command
        yield harness


def list_hit_states(harness, *options):
    hit_rows = json.loads(harness.command("list", "--json", *options)[1])["hits"]
    return [(hit["case"], hit["state"], len(hit["alerts"])) for hit in hit_rows]


def test_officer_can_list_confirm_and_clear_hits(harness):
    run, hit = harness.command, harness.hit[:12]
    assert list_hit_states(harness) == [(1, "open", 2), (2, "open", 1)]
    code, table = run("list", "--limit", "1")
    assert (code, hit in table, harness.other[:12] in table) == (0, True, False)
    assert "more than 1 hits" in table
    assert run("confirm", "1", hit.upper(), "--reason", "Same birth date.\x1b[2J")[0] == 0
    assert list_hit_states(harness) == [(2, "open", 1)]
    code, refusal = run("clear", "1", hit, "--reason", "A namesake.")
    assert (code, "already confirmed" in refusal) == (2, True)
    assert run("confirm", "1", hit, "--reason", "Again.")[0] == 4
    for reviewer in reversed(REVIEWERS):
        reversal = "clear", "1", hit, "--reason", "A namesake.", "--reverse"
        assert run(*reversal, reviewer=reviewer)[0] == 0
    assert list_hit_states(harness, "--all") == [(2, "open", 1), (1, "cleared", 2)]
    output = run("show", "1", hit)[1]
    for text in (
        LISTED_NAME,
        "Born: 1971",
        r"confirmed by anna.keller: Same birth date.\x1b[2J",
        "cleared by anna.keller: A namesake.",
    ):
        assert text in output
    log = harness.get("/v1/access-log?user=anna.keller", harness.officer).document["entries"]
    decisions = [entry["subject"].split()[-1] for entry in log if entry["action"] == "decision"]
    assert decisions == ["hit_cleared", "clear_approved", "hit_confirmed"]
    assert "/v1/cases/1" in [entry["subject"] for entry in log if entry["action"] == "view"]


@pytest.mark.parametrize("is_lost_freeze", [False, True])
def test_decision_promises_only_what_its_own_hit_does(harness, is_lost_freeze):
    hit = harness.hit
    if is_lost_freeze:
        stop = AccountStop(derive_placeholder_id(b"marker"), ALDER, STORY.fake_ledger.now_ms)
        report = report_lost_stop, harness.vault, stop, stop.found_ms
        harness.run(harness.database.write_durably(*report))
        hit = stop.hit.hex()
    rows = json.loads(harness.command("list", "--json")[1])["hits"]
    (case,) = (str(row["case"]) for row in rows if row["id"] == hit)
    decision = case, hit, "--reason", "Checked."
    assert "Payments that match this hit are stopped" in harness.command("confirm", *decision)[1]
    for reviewer in REVIEWERS:
        _, output = harness.command("clear", *decision, "--reverse", reviewer=reviewer)
    assert "This hit no longer stops payments." in output
    assert "Another hit, a freeze, or lists that must be imported can still stop them." in output


def test_batch_shows_every_hit_and_asks_before_it_decides(harness):
    run, ids, reason = harness.command, (harness.hit[:12], harness.other), ("--reason", "Checked.")
    code, table = run("queue", "--sort", "weakest")
    assert (code, ids[0] in table, "2 of 2 open hits" in table) == (0, True, True)
    code, output = run("clear-batch", *ids, *reason)
    assert (code != 0, output.count(f"{LISTED_NAME} (case")) == (True, 2)
    birch = harness.token("read:own compliance", BIRCH)
    assert "no open hit" in run("clear-batch", *ids, *reason, "--yes", token=birch)[1]
    assert "Hits confirmed: 1." in run("confirm-batch", ids[0], *reason, "--yes")[1]
    assert "no open hit" in run("clear-batch", *ids, *reason, "--yes")[1]
    clearance = "clear-batch", ids[1], *reason, "--yes"
    assert "second officer clears them: 1." in run(*clearance)[1]
    assert "Hits cleared: 1." in run(*clearance, reviewer="ben.okafor")[1]
    assert list_hit_states(harness, "--all") == [(2, "cleared", 1), (1, "confirmed", 2)]


def test_decision_requires_reason_and_bank_officer(harness):
    run, hit, reason = harness.command, harness.hit, ("--reason", "A namesake.")
    assert list_hit_states(harness) == [(1, "open", 2), (2, "open", 1)]
    assert run("clear", "1", hit)[0] == run("clear", "1", hit, "--reason", " \u200b")[0] == 2
    assert "at least 6 hex digits" in run("clear", "1", hit[:2], *reason)[1]
    assert "case 2 has no hit" in run("clear", "2", hit, *reason)[1]
    birch = harness.token("read:own compliance", BIRCH)
    assert run("list", token=birch) == (0, "no open hits\n")
    assert "has no case 1" in run("clear", "1", hit, *reason, token=birch)[1]
    for token in (
        harness.bank(STORY.mule),
        harness.token("read:all compliance"),
        harness.token("read:accounts compliance", accounts=[STORY.mule.account.hex()]),
    ):
        for args in (("list",), ("show", "1", hit), ("clear", "1", hit, *reason)):
            code, output = run(*args, token=token)
            assert (code, LISTED_NAME in output) == (4, False)
    assert list_hit_states(harness) == [(1, "open", 2), (2, "open", 1)]


def test_clearance_without_a_log_names_the_remedy(harness):
    harness.run(harness.database.write(lambda store: store.execute(delete(LOG)).rowcount))
    assert len(list_hit_states(harness)) == 2
    for command in ("clear", "2", harness.other), ("clear-batch", harness.other, "--yes"):
        code, output = harness.command(*command, "--reason", "A namesake.")
        assert (code, "set-reviewers" in output) == (4, True)
    assert len(list_hit_states(harness)) == 2


def test_lost_decision_response_is_reported_as_unknown(harness, monkeypatch):
    real_call = Endpoints.call

    async def lose_response(self, endpoint, method, path, **options):
        response = await real_call(self, endpoint, method, path, **options)
        if method == "POST":
            raise Silent(endpoint.name, "the connection was closed", sent=True)
        return response

    assert len(list_hit_states(harness)) == 2
    monkeypatch.setattr(Endpoints, "call", lose_response)
    code, output = harness.command("confirm", "2", harness.other, "--reason", "Listed.", "--json")
    assert (code, json.loads(output)["error"]["code"]) == (3, "DECISION_UNKNOWN")
    assert list_hit_states(harness) == [(1, "open", 2)]


def test_decision_is_signed_with_the_named_officers_keystore(tmp_path, monkeypatch):
    monkeypatch.setattr("tallystick.wallet.keys.external.open_signer", lambda path, _: path)
    options = WalletOptions(network=tmp_path, name="olga-berg")
    with pytest.raises(BadFile, match="must be signed"):
        hits.load_reviewer_key(options)
    keystore = tmp_path / "wallets" / "olga-berg.keystore.json"
    keystore.parent.mkdir()
    keystore.touch()
    assert hits.load_reviewer_key(options) == keystore
