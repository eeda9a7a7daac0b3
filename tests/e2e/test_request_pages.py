"""A customer opens a shop's payment link, sees the payee, and pays with a browser wallet exactly
once, even from two tabs.
"""

import json

import pytest
from playwright.sync_api import expect, sync_playwright

from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.testing import running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.test_books_paying import WALLET, BrowserWallet, sign_and_pay
from tests.verifier.conftest import chromium

__all__ = ["chromium"]

pytestmark = pytest.mark.campaign
expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("asking") / "network") as network:
        network.start_books()
        yield network


def test_a_link_is_paid_once_from_two_tabs_and_the_shop_knows_the_order(network, chromium):
    secret = bytes([7]) * 32
    anna = network.open_account("bank-a", LocalSigner(secret))
    network.fund(anna, "50.00", "USD")
    shop_key = LocalSigner.generate()
    shop = network.open_account("bank-b", shop_key)
    with network.blocking_wallet("bank-b") as bank:
        badge = str(bank.sign_badge(shop, "Corner Shop"))
    wallet = BrowserWallet(secret, hex(chain_of(genesis_hash(network.file.genesis))))
    address = network.file.books[0].url
    seen = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])

        def opened(participant):
            context = browser.new_context(ignore_https_errors=True)
            context.expose_function("walletAsked", wallet.asked)
            context.add_init_script(WALLET)
            context.on("request", lambda request: seen.append(request.url))
            tab = context.new_page()
            return context, tab, network.token(participant)

        _, till, token = opened("bank-b")
        till.goto(f"{address}/ask")
        till.fill("#token", token)
        till.click("main button")
        till.fill("#reference", "order-1001")
        till.fill("#amount", "12.50")
        till.select_option("#asset", "USD")
        till.fill("#badge", badge[:-2])
        till.click("text=Create request")
        expect(till.get_by_role("alert")).to_contain_text("missing or mistyped")
        till.fill("#badge", badge)
        till.click("text=Create request")
        expect(till.locator(".qr svg")).to_be_visible()
        link = till.locator("dl a").get_attribute("href")

        context, tab, token = opened("bank-a")
        tab.goto(link)
        tab.fill("#token", token)
        tab.click("main button")
        expect(tab.locator("h1")).to_contain_text("Corner Shop requests 12.50 USD")
        other = context.new_page()
        other.goto(link)
        for each in (tab, other):
            expect(each.locator("dl")).to_contain_text("order-1001")
            each.select_option("#payer", anna.hex())
            each.click("text=Review payment")
        for each in (tab, other):
            sign_and_pay(each)
            expect(each.locator("h1")).to_contain_text("bank-a paid 12.50 USD to bank-b")
        assert tab.url.split("?")[0] == other.url.split("?")[0]

        other.goto(link)
        expect(other.locator("dl")).to_contain_text("order-1001")
        other.select_option("#payer", anna.hex())
        other.click("text=Review payment")
        other.wait_for_url("**/payments/*")
        browser.close()
    assert not [
        url
        for url in seen
        if "TALLYSTICK" in url.split("#")[0].upper().replace("TALLYSTICK-REQUEST", "")
    ]
    assert len({json.dumps(message["id"]) for message in wallet.shown}) == 1
    with network.blocking_wallet("bank-b", shop, shop_key) as owner:
        owner.expect(link)
        assert [(each.order, str(each.balance)) for each in owner.history()] == [
            ("order-1001", "12.50")
        ]
