"""An officer works on a case in the pages and the API, exports it, and is logged doing so."""

import csv
import io
import json
import re
import zipfile
from hashlib import sha256

import pytest
from typer.testing import CliRunner

from tallystick.cli.cases.commands import cases_app
from tallystick.common.errors import OperationalError
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.services.books.api.struct_models import derive_model
from tallystick.services.books.compliance.cases import documents as case_documents
from tallystick.services.books.compliance.cases import sheets as case_sheets
from tallystick.services.books.compliance.cases.export_verification import (
    read_export,
    verify_export,
)
from tallystick.services.compliance.alerts import raise_alerts
from tests.books.ledgers import ALDER, BIRCH
from tests.books.mule_scenario import LISTED_NAME, THRESHOLD, build_mule_scenario
from tests.books.page_client import PageClient, PagesHarness

CaseFile = derive_model(case_documents.CaseFile)
PageOfCaseSummaries = derive_model(case_documents.PageOfCaseSummaries)

SCENARIO = build_mule_scenario()
MARKUP = "=1+1 <script>alert(1)</script>"


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with PagesHarness(tmp_path_factory.mktemp("cases"), SCENARIO.fake_ledger) as running:
        running.run(
            running.database.write_durably(
                raise_alerts, [SCENARIO.make_fan_in_alert(0), SCENARIO.make_fan_in_alert()]
            )
        )
        running.run(
            running.database.write_durably(
                SCENARIO.store_sanctions_hit, running.vault, SCENARIO.mule.account
            )
        )
        yield running


@pytest.fixture(scope="module")
def token(harness):
    return harness.token("read:own compliance", ALDER, sub="anna.keller")


@pytest.fixture(scope="module")
def officer(harness, token):
    """An officer who has confirmed the hit in case 1 and closed it, as a user would."""
    page_client = PageClient(harness).sign_in(token)
    assert "1 open case" in page_client.open("/cases").text
    page = page_client.open("/cases/1")
    assert THRESHOLD in page.text
    assert LISTED_NAME in page.text
    assert "Received 8,600.00 USD" in page.text
    close_form = {"action": "decide", "outcome": "reported", "text": MARKUP}
    response = page_client.send("/cases/1", **close_form)
    assert (response.status, "every sanctions hit" in response.text) == (400, True)
    assert MARKUP in response.text  # the reason need not be typed again
    alert_id = re.search(r'name="alert" value="(\w+)"', page.html)[1]
    for form in (
        {"action": "assign", "me": "yes"},
        {"action": "set_deadline", "deadline": "1.6.2026", "text": "Waiting for Birch Bank."},
        {"action": "confirm_hit", "alert": alert_id, "text": "Same date of birth."},
        close_form,
    ):
        assert page_client.send("/cases/1", **form).status == 303
    return page_client


def read_access_log(harness, token, query=""):
    return harness.get(f"/v1/access-log?limit=200{query}", token).document["entries"]


def test_page_and_api_show_case_history(harness, token, officer):
    page = officer.open("/cases/1")
    assert "Deadline changed : 1 Jun 2026" in page.text
    assert MARKUP in page.text
    assert MARKUP not in page.html
    case = CaseFile.model_validate_json(harness.get("/v1/cases/1", token).body)
    assert (case.owner, case.outcome, case.history[-1].text) == ("anna.keller", "reported", MARKUP)
    body = harness.get("/v1/cases?outcome=reported", token).body
    assert PageOfCaseSummaries.model_validate_json(body).total == 1
    assert "1: Account" in officer.open("/cases?state=closed").text


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/cases/x", 404),
        ("/cases?state=x", 400),
        ("/cases?cursor=x", 400),
        ("/cases?owner=%00", 400),
        ("/cases?from=soon", 400),
        ("/case-exports/x", 404),
        ("/access-log?verify=1&head=x", 400),
    ],
)
def test_bad_input_is_refused(officer, path, status):
    assert officer.open(path).status == status


def test_cross_site_form_is_rejected(officer):
    assert officer.post("/cases/1", {"action": "reopen", "text": "forged"}).status == 403


def test_case_is_invisible_to_other_users(harness, officer):
    account, position = SCENARIO.mule.account.hex(), f"{SCENARIO.received[0].height}-0"
    other_tokens = harness.customer(SCENARIO.mule), harness.bank(SCENARIO.mule), harness.supervisor
    for token in (*other_tokens, harness.token("read:own compliance", BIRCH)):
        page_client = PageClient(harness).sign_in(token)
        for path in (
            "/",
            "/compliance",
            f"/accounts/{account}",
            f"/payments/{position}",
            "/cases/1",
        ):
            text = page_client.open(path).text
            assert not any(
                secret in text for secret in (THRESHOLD, LISTED_NAME, "Fan-in", "Reported")
            )
    assert (
        "Holds, restrictions and cases by bank"
        in PageClient(harness).sign_in(harness.supervisor).open("/").text
    )


def test_access_log_records_sign_ins_views_and_decisions(harness, token, officer):
    for path in ("/cases/1", "/cases/1", "/search?q=Velkasz", "/queue"):
        officer.open(path, HX_Request="true")
    harness.get("/v1/payees", token)
    entries = [
        (entry["action"], entry["subject"])
        for entry in read_access_log(harness, token, "&user=anna.keller")
    ]
    assert entries[-1] == ("sign_in", "access token")
    assert entries.count(("view", "/cases/1")) == 1
    assert {("view", "/search"), ("view", "/queue"), ("view", "/v1/payees")} <= set(entries)
    assert ("decision", "case 1 event 9: decided") in entries
    assert "entries are consistent" in officer.open("/access-log?verify=yes").text
    birch_entries = read_access_log(harness, harness.token("read:own compliance", BIRCH))
    assert "anna.keller" not in {entry["user"] for entry in birch_entries}


def test_case_is_withheld_if_view_cannot_be_logged(harness, token, officer, monkeypatch):
    async def fail(*_):
        raise OperationalError("the primary is down")

    monkeypatch.setattr(harness.database, "write_durably", fail)
    page_client = PageClient(harness).sign_in(
        harness.token("read:own compliance", ALDER, sub="bo.lind")
    )
    statuses = [
        page_client.open(path).status for path in ("/cases/1", "/cases/1/export", "/payments")
    ]
    assert statuses == [503, 503, 200]


def test_alerts_and_decisions_export_as_spreadsheets(officer, monkeypatch):
    monkeypatch.setattr(case_sheets, "PAGE_ROWS", 1)

    def download_rows(name):
        content = officer.download(f"/case-exports/{name}?format=csv&decimal=point")
        return list(csv.DictReader(io.StringIO(content.decode("utf-8-sig"))))

    assert [(row["amount"], row["hit"]) for row in download_rows("alerts")] == [
        ("100.00", ""),
        ("800.00", ""),
        ("5100.00", "confirmed"),
    ]
    assert [row["reason"] for row in download_rows("decisions")] == [
        "Same date of birth.",
        "'" + MARKUP,
    ]
    assert officer.download("/case-exports/decisions").startswith(b"PK")


def test_export_verifies_offline_unless_modified(harness, token, officer, tmp_path):
    archive, genesis = tmp_path / "case.zip", tmp_path / "genesis.json"
    archive.write_bytes(officer.download("/cases/1/export"))
    genesis.write_bytes(genesis_to_json(SCENARIO.fake_ledger.genesis))
    digest = read_access_log(harness, token, "&action=export")[0]["digest"]
    with zipfile.ZipFile(archive) as zip_file:
        zip_file.extractall(tmp_path)
    (tmp_path / "case-1" / ".DS_Store").write_bytes(b"")
    for export in (archive, tmp_path / "case-1"):
        result = CliRunner().invoke(
            cases_app, ["verify", str(export), "-g", str(genesis), "--digest", digest]
        )
        assert (result.exit_code, "11 payments match" in result.output) == (0, True), result.output
    assert (
        CliRunner().invoke(cases_app, ["verify", str(genesis), "-g", str(genesis)]).exit_code == 1
    )

    files = read_export(archive)

    def get_failure(changed, digest="", *, rehash=True):
        manifest = json.loads(files["manifest.json"])
        if rehash:
            manifest["files"] |= {name: sha256(data).hexdigest() for name, data in changed.items()}
        forged = files | changed | {"manifest.json": json.dumps(manifest).encode()}
        result = verify_export(forged, SCENARIO.fake_ledger.genesis, digest)
        return None if result.ok else result.checks[-1].sentence

    first_receipt, second_receipt = sorted(name for name in files if name.startswith("receipts/"))[
        :2
    ]
    edited_note = {"case.json": files["case.json"].replace(b"Same date", b"Some date")}
    assert "case.json was changed" in get_failure(edited_note, rehash=False)
    assert get_failure(edited_note) is None
    assert "the digest is" in get_failure(edited_note, digest)
    assert "extra.txt was added" in get_failure({"extra.txt": b""}, rehash=False)
    assert "amount_minor" in get_failure(
        {"case.json": files["case.json"].replace(b'"80000"', b'"8"')}
    )
    assert "differs" in get_failure({first_receipt: files[second_receipt]})
    assert "cannot be read" in get_failure({first_receipt: b"{}"})
