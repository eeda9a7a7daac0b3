"""Staff work from their first page to the end, with only their own token and keystore.

They follow links and press buttons. Nobody types an address or an id, or changes a signer.
"""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
from playwright.sync_api import expect

from localnet.network import BOOKS
from localnet.payment_hub import Status
from localnet.waiting import wait_until
from tests.e2e.browser import DESKTOP, browser, chromium
from tests.production.cases import hold_back, read_blocked_minor, wait_for_case, wait_until_blocked

__all__ = ["chromium"]  # fixtures


class Desk:
    """One person's browser tab."""

    def __init__(self, tab, person, screenshots):
        self.tab, self.person, self.screenshots = tab, person, screenshots
        tab.goto(person.bank.party.get_endpoint(BOOKS)[0])
        tab.fill("#token", person.token)
        self.press("Sign in")

    def follow(self, element):
        """Click, and wait for the next page, which loads in place while the key is unlocked."""
        self.tab.wait_for_load_state()
        self.tab.evaluate("document.querySelector('main').dataset.left = ''")
        element.click()
        self.tab.wait_for_selector("main:not([data-left]) ~ footer")

    def press(self, name):
        self.follow(self.tab.get_by_role("button", name=name))

    def open(self, name):
        self.follow(self.tab.get_by_role("link", name=name).first)

    def sees(self, text, screenshot=""):
        expect(self.tab.locator("main")).to_contain_text(text)
        if screenshot:
            self.tab.screenshot(path=self.screenshots / f"{screenshot}.png", full_page=True)

    def open_case(self, number, task="", screenshot=""):
        self.open("Tallystick")
        expect(self.tab.locator("#tabs [href='/cases']")).to_contain_text("waiting for you")
        self.sees("Waiting for you", screenshot)
        link = self.tab.locator(f"a[href='/cases/{number}']")
        if task:
            expect(self.tab.get_by_role("row").filter(has=link)).to_contain_text(task)
        elif not link.count():  # other tests have left older cases
            self.open("more under Cases")
        self.follow(link)

    def decide_hit(self, button):
        self.tab.get_by_label("Reason for your decision on this hit").fill("Checked the register.")
        self.press(button)

    def sign(self, *, unlocks=False):
        if unlocks:
            self.tab.get_by_label("Keystore file").set_input_files(self.person.keystore)
            self.tab.get_by_label("Keystore password").fill(self.person.password_file.read_text())
            self.tab.get_by_label("Keep my key unlocked").check()
        expect(self.tab.locator("#said")).to_be_empty()
        self.press("Sign and")

    def close_case(self, number, outcome):
        self.tab.get_by_label(outcome).check()
        self.tab.get_by_label("Reason (required)").fill("The evidence is in the history.")
        self.press("Close case")
        self.sees("Reopen case")
        self.open("Tallystick")
        expect(self.tab.locator(f"a[href='/cases/{number}']")).to_have_count(0)


@pytest.fixture
def sit_down(production, chromium, tmp_path):
    """The browser ends with each test, because its event loop rules out a `BlockingWallet`."""
    errors = []
    with ExitStack() as stack:
        launched = stack.enter_context(contextmanager(browser.__wrapped__)(chromium))

        def open_desk(person):
            context = launched.new_context(ignore_https_errors=True, viewport=DESKTOP)
            tab = stack.enter_context(context).new_page()
            tab.on("pageerror", lambda error: errors.append(error.message))
            return Desk(tab, person, tmp_path)

        yield open_desk
    assert errors == []


def fetch_seized_minor(bank):
    with ThreadPoolExecutor(1) as pool:  # Playwright's event loop runs in this thread
        return pool.submit(bank.fetch_balance_minor, account=bank.accounts["blocked"]).result()


def test_officers_clear_one_sanctions_hit_and_seize_the_money_of_another(production, sit_down):
    other, bank = production.banks
    blocked_minor = read_blocked_minor(bank)
    olga, omar = sit_down(bank.staff["olga"]), sit_down(bank.staff["omar"])

    order, hit = hold_back(other, bank, "410.00")
    olga.open_case(hit.case)
    olga.press("Assign to me")
    olga.sees(order.creditor.name, "sanctions-case")
    olga.decide_hit("Clear and release")
    olga.sees(bank.listed_name, "clearing-confirmation")
    olga.sign(unlocks=True)
    omar.open_case(hit.case, "Needs your signature", "officer-home")
    omar.decide_hit("Clear as second officer")
    omar.sign(unlocks=True)
    bank.hub.wait_for_incoming(order)
    wait_until_blocked(bank, blocked_minor)
    outcome = wait_until(
        lambda: olga.person.fetch(f"/v1/cases/{hit.case}")["outcome"], "the case is still open"
    )
    assert outcome == "false_positive"

    order, hit = hold_back(other, bank, "520.00")
    seized_minor = fetch_seized_minor(bank)
    olga.open_case(hit.case)
    olga.press("Assign to me")
    olga.decide_hit("Confirm and block")
    olga.press("Confirm the hit")
    olga.open("Continue its seizure")
    olga.sees("Blocked funds", "seizure-form")
    olga.tab.get_by_label("Reason for the seizure").fill("Regulation 269/2014.")
    olga.press("Prepare the seizure")
    olga.press("Endorse the seizure")
    olga.sees(re.compile("520.00 EUR.*Settlement account.*Blocked funds.*Olga Berg", re.DOTALL))
    olga.sign()
    omar.open_case(hit.case, "Needs your signature")
    omar.open("Continue its seizure")
    omar.press("Sign the seizure")
    omar.sees("Seize 520.00 EUR", "seizure-confirmation")
    omar.sign()
    omar.sees("520.00 EUR was seized")
    omar.open("Return to the case")
    omar.close_case(hit.case, "Sanctions match")
    assert fetch_seized_minor(bank) == seized_minor + 520_00
    assert read_blocked_minor(bank) == blocked_minor
    assert bank.hub.find_messages("received", order.uetr) == []


def test_officer_investigates_and_reports_structuring(production, sit_down):
    bank, other = production.banks
    debtor, creditor = bank.hub.new_customer("Leopold Haas"), other.hub.new_customer("Ines Duarte")
    for amount in ("8100.00", "8200.00", "8300.00"):
        assert bank.hub.pay(debtor, creditor, amount)[1] == Status("ACSC")
    number = wait_for_case(bank, debtor.name)["number"]
    olga = sit_down(bank.staff["olga"])
    olga.open_case(number)
    olga.press("Assign to me")
    olga.sees(re.compile("Leopold Haas.*structuring.*Ines Duarte", re.DOTALL), "structuring-case")
    olga.follow(olga.tab.locator("main a[href^='/customers/']").first)
    olga.sees("24,600.00", "customer")
    olga.open_case(number)
    olga.close_case(number, "Reported to the authorities")
    assert bank.staff["omar"].fetch(f"/v1/cases/{number}")["outcome"] == "reported"


def test_approver_finds_a_large_payment_on_the_first_page(production, sit_down):
    bank, other = production.banks
    ben = sit_down(bank.staff["ben"])
    order = bank.hub.send(bank.hub.new_customer(), other.hub.new_customer(), "10250.00")
    ben.sees("Pay 10,250.00 EUR", "approver-home")
    expect(ben.tab.locator("#tabs [href='/approvals']")).to_contain_text("waiting for you")
    ben.open("Pay 10,250.00 EUR")
    ben.sees(order.creditor.name, "approval")
    ben.sees("may already have the message")
    ben.sign(unlocks=True)
    assert bank.hub.wait_for_status(order) == Status("ACSC")

    ben.follow(ben.tab.get_by_role("link", name="Pay", exact=True))
    ben.tab.fill("#payee", other.name)
    ben.tab.fill("#amount", "900,000,000,000.00")
    ben.press("Review payment")
    ben.sees("exceeds the network's limit", "payment-form")
    ben.tab.fill("#amount", "20,000.00")
    ben.press("Review payment")
    ben.sees(re.compile(f"{bank.settlement_account}.*{other.settlement_account}", re.DOTALL))
    ben.press("Back")
    expect(ben.tab.locator("#payee")).to_have_value(other.name)


def test_reviewer_releases_a_held_payment_from_the_first_page(production, sit_down):
    bank, other = production.banks
    omar = sit_down(bank.staff["omar"])
    order = bank.hub.send(bank.get_limited_customer("hold"), other.hub.new_customer(), "1200.00")
    omar.sees("Release or deny")
    omar.open("1,200.00 EUR to")
    omar.sees("is held for review", "held-payment")
    omar.tab.get_by_label("Reason").fill("The customer confirmed it by telephone.")
    omar.press("Release")
    names = f"{order.debtor.name}.*{order.creditor.name}.*Omar Lindt"
    omar.sees(re.compile(names, re.DOTALL), "release-confirmation")
    omar.sign(unlocks=True)
    omar.open("View outcome")
    omar.sees("Reviewed by Omar Lindt", "payment")
    assert bank.hub.wait_for_status(order) == Status("ACSC")
