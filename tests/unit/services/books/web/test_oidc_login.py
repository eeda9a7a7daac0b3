"""Tests the checks for signing in and out through a bank's identity provider."""

import asyncio
import threading
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from aiohttp import web

from tallystick.server.auth import oidc_discovery
from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage, Seen, Visitor
from tests.issuing import FakeIssuer, issuing_beside

PEOPLE = ("[issuer.people]", 'client = "books"', 'secret = "books.secret"', 'amr = ["otp"]')


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FakeIssuer]:
    with issuing_beside(tmp_path_factory.mktemp("issuer")) as running:
        yield running


@pytest.fixture(scope="module")
def stage(
    day: Everyday, issuer: FakeIssuer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[PagesStage]:
    folder = tmp_path_factory.mktemp("books")
    (folder / "books.secret").write_text("s3cret\n")
    entry = issuer.entry(*PEOPLE, name="Bank & Söhne", participant=day.alice.bank)
    (folder / "issuers.toml").write_text(entry)
    with PagesStage(folder, day.town, issuers=folder / "issuers.toml") as running:
        yield running


def begun(visitor: Visitor, next_: str = "/") -> dict[str, str]:
    """Follow the link on the sign-in page and return the parameters of the authorization
    request.
    """
    (link,) = visitor.open(f"/sign-in?{urlencode({'next': next_})}").links("/sign-in/with/")
    sent = visitor.open(link)
    assert sent.status == 303, sent.text
    return dict(parse_qsl(urlsplit(sent.headers["location"]).query))


def come_back(
    visitor: Visitor, issuer: FakeIssuer, asked: dict[str, str], **claims: object
) -> Seen:
    """Return from a successful sign-in at the identity provider, with these claims in both
    tokens.
    """

    def tokens() -> web.Response:
        who = {"exp": visitor.stage.clock.ms // 1000 + 600, "preferred_username": "alex"}
        id_token = {"aud": "books", "nonce": asked["nonce"], "amr": ["pwd", "otp"]}
        access = {"aud": visitor.stage.chain, "scope": "submit read:own"}
        return web.json_response(
            {
                "access_token": issuer.token(**who | access),
                "id_token": issuer.token(**who | id_token | claims),
                "expires_in": 600,
            }
        )

    issuer.answer["/token"] = tokens
    return visitor.open(f"/sign-in/back?{urlencode({'code': 'c0de', 'state': asked['state']})}")


def test_somebody_arrives_at_the_page_that_he_wanted_as_his_bank_and_goes_out_at_both(
    stage: PagesStage, issuer: FakeIssuer, day: Everyday
) -> None:
    visitor = Visitor(stage)
    asked = begun(visitor, "/payments?state=rejected")
    page = come_back(visitor, issuer, asked)
    assert 'content="0;url=/payments?state=rejected"' in page.html
    form = issuer.forms[-1]
    challenge = urlsafe_b64encode(sha256(form["code_verifier"].encode()).digest()).decode()
    assert challenge.rstrip("=") == asked["code_challenge"]
    assert form["redirect_uri"] == asked["redirect_uri"]
    listed = visitor.open("/payments")
    assert "alex" in listed.text
    assert "/pay" in listed.links("/pay"), "nodes take his payments under the same token"
    assert visitor.open(f"/accounts/{day.alice.account.hex()}").status == 200
    out = visitor.send("/sign-out")
    assert f"{issuer.url}/sign-out?client_id=books" in out.html
    assert "id_token_hint" in out.html
    assert visitor.open("/payments").status == 303


@pytest.mark.parametrize(
    ("claims", "why"),
    [
        ({"amr": ["pwd"]}, "second factor is required"),
        ({"amr": None}, "second factor is required"),
        ({"nonce": "another"}, "belongs to a different sign-in"),
        ({"aud": "payments"}, "wrong issuer or audience, or has expired"),
        ({"aud": ["books", "payments"]}, "wrong issuer or audience, or has expired"),
        ({"iss": "https://evil.example"}, "wrong issuer or audience, or has expired"),
        ({"exp": 1}, "wrong issuer or audience, or has expired"),
    ],
)
def test_an_answer_that_proves_too_little_lets_nobody_in(
    stage: PagesStage, issuer: FakeIssuer, claims: dict[str, object], why: str
) -> None:
    visitor = Visitor(stage)
    page = come_back(visitor, issuer, begun(visitor), **claims)
    assert page.status == 400
    assert why in page.text
    assert visitor.open("/").status == 303


def test_an_answer_to_another_browser_is_none(stage: PagesStage, issuer: FakeIssuer) -> None:
    asked = begun(Visitor(stage))
    assert "started in another browser" in come_back(Visitor(stage), issuer, asked).text
    ours = Visitor(stage)
    begun(ours)
    assert "started in another browser" in come_back(ours, issuer, asked).text


def test_a_sign_in_that_was_begun_long_ago_begins_anew(
    stage: PagesStage, issuer: FakeIssuer
) -> None:
    visitor = Visitor(stage)
    asked = begun(visitor)
    stage.clock.ms += 15 * 60_000
    try:
        assert "has expired" in come_back(visitor, issuer, asked).text
    finally:
        stage.clock.ms -= 15 * 60_000


def test_who_refuses_at_his_issuer_is_told_so_and_its_words_stay_text(
    stage: PagesStage, issuer: FakeIssuer
) -> None:
    visitor = Visitor(stage)
    asked = begun(visitor)
    said = {"error": "<b>access_denied</b>", "state": asked["state"]}
    page = visitor.open(f"/sign-in/back?{urlencode(said)}")
    assert "Bank & Söhne did not sign you in (<b>access_denied</b>)" in page.text
    assert "<b>access_denied" not in page.html


@pytest.mark.parametrize("next_", ["https://evil.example", "//evil.example", "/\\evil.example"])
def test_nobody_is_led_to_another_site(stage: PagesStage, issuer: FakeIssuer, next_: str) -> None:
    visitor = Visitor(stage)
    assert 'content="0;url=/"' in come_back(visitor, issuer, begun(visitor, next_)).html


def test_a_silent_issuer_is_a_sentence_and_the_token_s_form_stays(
    stage: PagesStage, issuer: FakeIssuer
) -> None:
    visitor = Visitor(stage)
    asked = begun(visitor)
    come_back(visitor, issuer, asked)
    issuer.answer["/token"] = lambda: web.Response(status=500)
    visitor = Visitor(stage)
    asked = begun(visitor)
    page = visitor.open(f"/sign-in/back?{urlencode({'code': 'c', 'state': asked['state']})}")
    assert "is not responding correctly" in page.text
    assert "Paste your token" in page.text


def test_nobody_is_led_to_an_issuer_that_has_not_answered_in_full(
    day: Everyday, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A busy server may have the discovery document seconds before the key request succeeds or
    times out.
    """
    monkeypatch.setattr(oidc_discovery, "WAIT_S", 0.2)
    (tmp_path / "books.secret").write_text("s3cret")
    with issuing_beside(tmp_path) as issuer:
        entry = issuer.entry(*PEOPLE, participant=day.alice.bank)
        (tmp_path / "issuers.toml").write_text(entry)
        asked, answers = threading.Event(), threading.Event()

        async def late() -> web.Response:
            asked.set()
            await asyncio.to_thread(answers.wait)
            return web.Response(status=503)

        issuer.answer["/keys"] = late
        try:
            with PagesStage(tmp_path, day.town, issuers=tmp_path / "issuers.toml") as stage:
                asked.wait()
                assert "is not responding" in Visitor(stage).open("/sign-in/with/bank-b").text
        finally:
            answers.set()


def test_nobody_is_led_to_an_issuer_that_is_silent_and_a_crowd_asks_it_once(
    day: Everyday, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for pause in ("AGAIN_S", "UNREACHABLE_RETRY_S"):  # longer than all requests can take
        monkeypatch.setattr(oidc_discovery, pause, 3_600.0)
    (tmp_path / "books.secret").write_text("s3cret")
    with issuing_beside(tmp_path) as issuer:
        entry = issuer.entry(*PEOPLE, participant=day.alice.bank)
        (tmp_path / "issuers.toml").write_text(entry)
        issuer.answer["/keys"] = lambda: web.Response(status=503)
        with PagesStage(tmp_path, day.town, issuers=tmp_path / "issuers.toml") as stage:
            pages = [Visitor(stage).open("/sign-in/with/bank-b") for _ in range(5)]
        assert {page.status for page in pages} == {400}
        assert "bank-b is not responding correctly" in pages[-1].text
        assert issuer.asked.count("/keys") == 1


def test_an_issuer_that_nobody_named_is_not_there(stage: PagesStage) -> None:
    assert "Unknown identity provider" in Visitor(stage).open("/sign-in/with/evil").text


def test_the_way_s_cookie_is_no_session(stage: PagesStage) -> None:
    visitor = Visitor(stage)
    begun(visitor)
    visitor.cookies["__Host-books"] = visitor.cookies["__Host-books-way"]
    assert visitor.open("/payments").status == 303


@pytest.mark.parametrize(
    "change", [lambda entry: "", lambda entry: entry.replace('"read:own"', '"read:all"')]
)
def test_a_session_ends_when_its_issuer_is_gone_or_may_give_something_else(
    day: Everyday, tmp_path: Path, change: Callable[[str], str]
) -> None:
    """This holds even if the key file or another identity provider has a key with the same id."""
    (tmp_path / "books.secret").write_text("s3cret")
    (tmp_path / "other").mkdir()
    with issuing_beside(tmp_path) as issuer, issuing_beside(tmp_path / "other") as other:
        entry = issuer.entry(*PEOPLE, participant=day.alice.bank)
        beside = other.entry(name="other", participant=day.alice.bank)
        (tmp_path / "issuers.toml").write_text(entry + beside)
        with PagesStage(tmp_path, day.town, issuers=tmp_path / "issuers.toml") as stage:
            stage.credentials.tokens.replace_keys({"first": None})
            visitor = Visitor(stage)
            come_back(visitor, issuer, begun(visitor))
            assert visitor.open("/payments").status == 200
            (tmp_path / "issuers.toml").write_text(change(entry) + beside)
            stage.run(stage.credentials.look())
            assert visitor.open("/payments").status == 303
