"""Signing in and out of the web pages: session expiry, cross-site forms, and real-world token
input.
"""

from collections.abc import Iterator

import pytest

from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage, Visitor


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


def test_whoever_is_not_signed_in_comes_back_to_the_page_that_he_wanted(stage: PagesStage) -> None:
    visitor = Visitor(stage)
    sent = visitor.open("/payments?state=rejected")
    assert (sent.status, sent.headers["location"]) == (
        303,
        "/sign-in?next=%2Fpayments%3Fstate%3Drejected",
    )
    answer = visitor.send("/sign-in", token=stage.supervisor, next="/payments?state=rejected")
    assert answer.headers["location"] == "/payments?state=rejected"
    assert visitor.open("/payments?state=rejected").status == 200
    assert visitor.open("/sign-in").headers["location"] == "/"


@pytest.mark.parametrize(
    "next_", ["https://evil.example", "//evil.example", "/\\evil.example", "/sign-out", "/a\nb"]
)
def test_signing_in_leads_to_no_other_site(stage: PagesStage, next_: str) -> None:
    answer = Visitor(stage).send("/sign-in", token=stage.supervisor, next=next_)
    assert answer.headers["location"] == "/"


def test_a_session_is_a_cookie_for_this_host_alone(stage: PagesStage) -> None:
    answer = Visitor(stage).send("/sign-in", token=stage.supervisor)
    name, *rules = (part.strip() for part in answer.headers["set-cookie"].split(";"))
    assert name.startswith("__Host-books=")
    assert {"HttpOnly", "Secure", "SameSite=Strict", "Path=/", "Max-Age=3600"} == set(rules)
    assert stage.supervisor not in answer.headers["set-cookie"]


@pytest.mark.parametrize("form", ["{}", "Bearer {}", "  {}\r\n", "\ufeff{}"])
def test_tokens_are_taken_as_people_paste_them(stage: PagesStage, form: str) -> None:
    broken = form.format(stage.supervisor[:70] + "\n" + stage.supervisor[70:])
    assert Visitor(stage).send("/sign-in", token=broken).status == 303


def test_a_token_comes_as_a_file_too(stage: PagesStage) -> None:
    visitor = Visitor(stage)
    mark = visitor.open("/sign-in").html.partition('name="mark" value="')[2].partition('"')[0]
    for content in (stage.supervisor.encode() + b"\r\n", stage.supervisor.encode("utf-16")):
        parts = {"mark": mark.encode(), "token": b"", "next": b"/payments", "file": content}
        answer = visitor.upload("/sign-in", parts)
        assert (answer.status, answer.headers.get("location")) == (303, "/payments"), answer.text


@pytest.mark.parametrize(
    ("token", "sentence"),
    [
        ("", "Paste a token or choose a token file."),
        (
            "not a token",
            "starts with eyJ. Check that you copied all of it.",
        ),
        ("x" * 9_000, "The token is longer than 8000 bytes."),
    ],
)
def test_what_is_no_token_is_told_so(stage: PagesStage, token: str, sentence: str) -> None:
    page = Visitor(stage).send("/sign-in", token=token)
    assert (page.status, sentence in page.text) == (400, True)


@pytest.mark.control("PCI 6.2.4", "forms are protected against cross-site request forgery")
def test_a_form_of_another_site_changes_nothing(stage: PagesStage) -> None:
    visitor = Visitor(stage).signed_in(stage.supervisor)
    visitor.post("/sign-out", {"mark": "0" * 64})
    assert visitor.open("/payments").status == 200
    stranger = Visitor(stage)
    stranger.open("/sign-in")
    refused = stranger.post("/sign-in", {"token": stage.supervisor, "mark": "0" * 64})
    assert (refused.status, "did not come from this site" in refused.text) == (400, True)


def test_signing_out_forgets_the_session(stage: PagesStage) -> None:
    visitor = Visitor(stage).signed_in(stage.supervisor)
    assert visitor.send("/sign-out").headers["location"] == "/sign-in"
    assert visitor.open("/").status == 303


@pytest.mark.control("PCI 8.2.8", "a session expires with the token that opened it")
def test_a_session_ends_with_its_token_and_a_part_that_renews_itself_moves_the_whole_page(
    stage: PagesStage,
) -> None:
    visitor, now_ms = Visitor(stage).signed_in(stage.supervisor), stage.clock.ms
    try:
        stage.clock.ms += 3_600_000
        part = visitor.open("/compliance", HX_Request="true")
        assert (part.status, part.html) == (401, "")
        assert part.headers["hx-redirect"] == "/sign-in?next=%2Fcompliance"
        assert visitor.open("/compliance").status == 303
    finally:
        stage.clock.ms = now_ms


def test_a_link_in_a_mail_opens_although_browsers_hold_the_cookie_back(stage: PagesStage) -> None:
    page = Visitor(stage).open("/payments?asset=USD", Sec_Fetch_Site="cross-site")
    assert page.status == 200
    assert '<meta http-equiv="refresh" content="0;url=/payments?asset=USD">' in page.html


def test_a_session_ends_when_the_key_that_vouched_for_it_is_removed(
    day: Everyday, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as stage:
        visitor = Visitor(stage).signed_in(stage.supervisor)
        assert stage.credentials.tokens is not None
        stage.credentials.tokens.replace_keys({})
        assert visitor.open("/").status == 303
