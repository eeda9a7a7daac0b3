"""Tests the books service's web pages in a real browser.

Covers each role, keyboard use, phones, dark mode, disabled scripts and live payments. Playwright
drives Debian's Chromium, which can reach only this machine. axe-core checks accessibility if
`./scripts/setup --all` has installed it.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from tests.books.ledgers import Everyday, everyday
from tests.books.visitor import PagesStage
from tests.verifier.conftest import chromium

__all__ = ["chromium"]

pytestmark = pytest.mark.campaign

AXE = Path(__file__).with_name("axe") / "node_modules" / "axe-core" / "axe.min.js"
PHONE = {"width": 320, "height": 640}
DESK = {"width": 1280, "height": 900}


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PagesStage]:
    with PagesStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


@pytest.fixture(scope="module")
def browser(chromium: str) -> Iterator[Browser]:
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(
            executable_path=chromium,
            args=["--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
        )
        yield launched
        launched.close()


def address(stage: PagesStage, path: str = "/") -> str:
    return f"https://127.0.0.1:{stage.edge.port}{path}"


@contextmanager
def signed_in(browser: Browser, stage: PagesStage, token: str, **how: Any) -> Iterator[Page]:
    """Yield a signed-in browser tab. On exit, assert that it contacted no other address and that
    the console is empty.
    """
    context = browser.new_context(**{"ignore_https_errors": True, "viewport": DESK} | how)
    tab = context.new_page()
    strange: list[str] = []

    def console(message: ConsoleMessage) -> None:
        if message.type in {"error", "warning"}:
            strange.append(f"{tab.url}: {message.text}")

    tab.on("console", console)
    tab.on("pageerror", lambda error: strange.append(f"{tab.url}: {error}"))
    tab.on(
        "request",
        lambda sent: None if sent.url.startswith(address(stage)) else strange.append(sent.url),
    )
    tab.goto(address(stage))
    tab.fill("#token", token)
    tab.click("main button")
    tab.wait_for_url(address(stage))
    yield tab
    context.close()
    assert strange == []


def paths_of(day: Everyday) -> list[str]:
    alice = f"/accounts/{day.alice.account.hex()}"
    places = [f"/payments/{height}-{index}" for height, index in day.places.values()]
    return [
        "/compliance",
        "/rules",
        "/?day=2026-01-05",
        "/accounts?asset=USD&day=2026-01-05",
        f"{alice}/statement/proofs?period=2026-01-05",
        "/payments",
        places[0],
        places[-1],
        "/accounts",
        alice,
        f"{alice}/history",
        f"{alice}/statement?period=2026-01-05",
        "/search?q=birch",
        "/",
    ]


def faults(tab: Page) -> list[str]:
    """Return the accessibility violations that axe-core finds on the page."""
    report = tab.evaluate(
        f"{AXE.read_text('utf-8')}; axe.run(document, {{resultTypes: ['violations']}})"
    )
    return [
        f"{tab.url}: {each['id']}: {node['html'][:200]}"
        for each in report["violations"]
        if each["impact"] in {"serious", "critical"}
        for node in each["nodes"]
    ]


@pytest.mark.parametrize(
    ("role", "scheme"), [("supervisor", "light"), ("bank", "dark"), ("customer", "light")]
)
def test_no_page_has_a_serious_fault_of_accessibility(
    browser: Browser, stage: PagesStage, day: Everyday, role: str, scheme: str
) -> None:
    if not AXE.is_file():
        pytest.skip("axe-core is not installed (./scripts/setup --all)")
    tokens = {
        "supervisor": stage.supervisor,
        "bank": stage.bank(day.alice),
        "customer": stage.customer(day.alice),
    }
    found = []
    with signed_in(browser, stage, tokens[role], color_scheme=scheme) as tab:
        for path in paths_of(day):
            if tab.request.get(address(stage, path)).ok:  # customers see only some payments
                tab.goto(address(stage, path))
                tab.evaluate(
                    "document.querySelectorAll('details').forEach((each) => (each.open = true))"
                )
                found += faults(tab)
    assert found == []


def test_an_officer_closes_a_case_on_a_phone(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    officer = stage.token("read:own compliance", day.alice.bank)
    with signed_in(browser, stage, officer, viewport=PHONE) as tab:
        tab.click("nav >> text=Cases")
        tab.fill("#new-account", day.alice.account.hex())
        tab.fill("#new-reason", "A branch reported unusual payments.")
        tab.click("button:text('Open case')")
        expect(tab.locator(".flow svg").first).to_be_visible()
        tab.check("text=Not suspicious")
        tab.fill("#reason", "The invoices match.")
        tab.click("button:text('Close case')")
        expect(tab.locator("button:text('Reopen case')")).to_be_visible()
        for path in ("/cases/1", "/cases?state=all", "/access-log?verify=yes"):
            tab.goto(address(stage, path))
            assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], path
            assert not AXE.is_file() or faults(tab) == []


def test_a_clerk_keeps_payees_on_a_phone(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    """Using the keyboard, the clerk adds a payee, finds it by IBAN, and sees its name next to a
    payment.
    """
    clerk = stage.token("submit read:own", day.carol.bank)
    with signed_in(browser, stage, clerk, viewport=PHONE) as tab:
        tab.goto(address(stage, "/payees"))
        tab.fill("#name", "Åsa & Söhne")
        tab.fill("#account", day.alice.account.hex())
        tab.fill("#iban", "de89 3704 0044 0532 0130 00")
        tab.press("#iban", "Enter")
        expect(tab.get_by_role("status")).to_contain_text("1 added")
        tab.fill("#text", "DE89370400440532013000")
        tab.press("#text", "Enter")
        tab.wait_for_url("**/payees/find")
        expect(tab.get_by_role("cell", name="Åsa & Söhne", exact=True)).to_be_visible()
        assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
        if AXE.is_file():
            assert faults(tab) == []
        tab.get_by_role("button", name="Remove Åsa & Söhne").click()
        expect(tab.get_by_role("status")).to_contain_text("Payee removed")


def test_nothing_scrolls_sideways_on_the_smallest_phone(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    with signed_in(browser, stage, stage.supervisor, viewport=PHONE) as tab:
        for path in paths_of(day):
            tab.goto(address(stage, path))
            tab.evaluate(
                "document.querySelectorAll('details').forEach((each) => (each.open = true))"
            )
            assert tab.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], path


def test_by_keyboard_alone_somebody_finds_why_his_payment_was_rejected(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    def tab_to(tab: Page, name: re.Pattern[str]) -> None:
        for _ in range(80):
            tab.keyboard.press("Tab")
            focused = tab.evaluate(
                "document.activeElement.textContent + ' ' + (document.activeElement.id || '')"
            )
            if name.search(focused):
                outline = tab.evaluate("getComputedStyle(document.activeElement).outlineStyle")
                assert outline == "solid", "nobody sees where he is"
                return
        raise AssertionError(f"no way to {name.pattern}")

    with signed_in(browser, stage, stage.bank(day.alice)) as tab:
        tab.goto(address(stage, f"/accounts/{day.alice.account.hex()}"))
        tab_to(tab, re.compile("Skip to content"))
        tab.keyboard.press("Enter")
        tab_to(tab, re.compile("cause-"))
        tab.keyboard.press("Enter")
        expect(tab.locator(".notice")).to_contain_text("Next step:")


def test_without_scripts_everything_is_there(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    with signed_in(browser, stage, stage.bank(day.alice), java_script_enabled=False) as tab:
        tab.goto(address(stage, f"/accounts/{day.alice.account.hex()}?asset=USD"))
        expect(tab.locator(".chart")).to_be_hidden()
        tab.get_by_text("View as table").click()
        expect(tab.locator("#day-figures")).to_be_visible()
        tab.fill("#find", "birch")
        tab.get_by_role("button", name="Search").click()
        expect(tab.locator("h1")).to_contain_text("Results for")


def test_a_payment_shows_while_the_page_is_open_but_not_under_somebodys_hands(
    browser: Browser, stage: PagesStage, day: Everyday
) -> None:
    town = day.town
    with signed_in(browser, stage, stage.bank(day.alice)) as tab:
        tab.goto(address(stage, f"/accounts/{day.alice.account.hex()}"))
        tab.locator("#who-paid").evaluate("(place) => getSelection().selectAllChildren(place)")
        town.seal(town.pays(day.bob, day.alice, 77_77))
        stage.take()
        height = f"{town.ledger.height}"
        expect(tab.locator("#as-of b").first).to_have_text(height, timeout=60_000)
        assert tab.get_by_text("+77.77").count() == 0
        tab.evaluate("getSelection().removeAllRanges()")
        expect(tab.get_by_text("+77.77").first).to_be_visible(timeout=60_000)


def test_a_page_whose_session_ends_becomes_the_sign_in_page_as_a_whole(
    browser: Browser, stage: PagesStage
) -> None:
    context = browser.new_context(ignore_https_errors=True)
    tab, now_ms = context.new_page(), stage.clock.ms
    tab.goto(address(stage, "/compliance"))
    tab.fill("#token", stage.supervisor)
    tab.click("main button")
    try:
        stage.clock.ms += 3_600_000
        tab.wait_for_url(re.compile("/sign-in"), timeout=60_000)
        assert tab.locator("main").count() == 1
        assert tab.locator("main table").count() == 0
    finally:
        stage.clock.ms = now_ms
        context.close()


def test_a_link_from_elsewhere_leads_to_the_page_itself(
    browser: Browser, stage: PagesStage
) -> None:
    """Browsers withhold a SameSite=Strict cookie when following a link from another site."""
    with signed_in(browser, stage, stage.supervisor) as tab:
        mail = tab.context.new_page()
        mail.goto(f"data:text/html,<a href='{address(stage, '/payments?asset=USD')}'>look</a>")
        mail.click("a")
        expect(mail.locator("h1")).to_have_text("Payments")
        assert mail.url == address(stage, "/payments?asset=USD")
