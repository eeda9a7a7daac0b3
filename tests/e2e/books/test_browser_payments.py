"""A customer pays on a books service page with a browser wallet, and the key never leaves the
wallet.

The wallet is simulated with eth-account behind `window.ethereum`, in a real browser, against a real
network.
"""

import json

import pytest
from playwright.sync_api import expect, sync_playwright

from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.browser import CHROMIUM_OPTIONS, WALLET_SCRIPT, BrowserWallet, sign_and_pay
from tests.networks import run_network
from tests.verifier.conftest import chromium

__all__ = ["chromium"]


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    with run_network(tmp_path_factory.mktemp("paying") / "network", members=1) as network:
        network.start_books()
        yield network


def test_payment_signed_in_browser_wallet_settles(network, chromium):
    secret = bytes([7]) * 32
    anna = network.open_account("bank-a", LocalSigner(secret))
    network.fund(anna, "50.00", "USD")
    shop = network.account("bank-b")
    wallet = BrowserWallet(secret, hex(chain_of(genesis_hash(network.file.genesis))))
    address = network.file.books[0].url
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=CHROMIUM_OPTIONS)
        tab = browser.new_context(ignore_https_errors=True).new_page()
        tab.expose_function("walletAsked", wallet.handle_request)
        tab.add_init_script(WALLET_SCRIPT)
        tab.goto(f"{address}/sign-in?next=/pay")
        tab.fill("#token", network.token("bank-a"))
        tab.click("main button")
        tab.select_option("#payer", anna.hex())
        tab.fill("#payee", shop.hex())
        tab.select_option("#asset", "USD")
        tab.fill("#amount", "12.5O")
        tab.click("text=Review payment")
        expect(tab.get_by_role("alert")).to_contain_text("12.5O")
        tab.fill("#amount", "12,50")
        tab.fill("#id", "invoice-77")
        tab.click("text=Review payment")
        expect(tab.locator("dl").first).to_contain_text("12.50 USD")
        sign_and_pay(tab)
        expect(tab.locator("h1")).to_contain_text("bank-a paid 12.50 USD to bank-b")
        expect(tab.locator("dl").first).to_contain_text("invoice-77")
        browser.close()
    (message,) = wallet.signed_messages
    assert (message["creditor"], message["amountMinor"]) == (f"0x{shop.hex()}", 1250)
    with network.blocking_wallet("bank-b") as bank:
        assert [str(entry.moved) for entry in bank.history(limit=1)] == ["12.50"]


def test_link_opened_in_two_tabs_is_paid_once(network, chromium):
    """The customer opens a shop's payment link, sees the payee, and pays exactly once."""
    secret = bytes([8]) * 32
    anna = network.open_account("bank-a", LocalSigner(secret))
    network.fund(anna, "50.00", "USD")
    shop_key = LocalSigner.generate()
    shop = network.open_account("bank-b", shop_key)
    with network.blocking_wallet("bank-b") as bank:
        badge = str(bank.sign_payee_credential(shop, "Corner Shop"))
    wallet = BrowserWallet(secret, hex(chain_of(genesis_hash(network.file.genesis))))
    address = network.file.books[0].url
    requested_urls = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=CHROMIUM_OPTIONS)

        def open_tab(participant):
            context = browser.new_context(ignore_https_errors=True)
            context.expose_function("walletAsked", wallet.handle_request)
            context.add_init_script(WALLET_SCRIPT)
            context.on("request", lambda request: requested_urls.append(request.url))
            tab = context.new_page()
            return context, tab, network.token(participant)

        _, shop_tab, token = open_tab("bank-b")
        shop_tab.goto(f"{address}/ask")
        shop_tab.fill("#token", token)
        shop_tab.click("main button")
        shop_tab.fill("#reference", "order-1001")
        shop_tab.fill("#amount", "12.50")
        shop_tab.select_option("#asset", "USD")
        shop_tab.fill("#badge", badge[:-2])
        shop_tab.click("text=Create request")
        expect(shop_tab.get_by_role("alert")).to_contain_text("missing or mistyped")
        shop_tab.fill("#badge", badge)
        shop_tab.click("text=Create request")
        expect(shop_tab.locator(".qr svg")).to_be_visible()
        link = shop_tab.locator("dl a").get_attribute("href")

        context, tab, token = open_tab("bank-a")
        tab.goto(link)
        tab.fill("#token", token)
        tab.click("main button")
        expect(tab.locator("h1")).to_contain_text("Corner Shop requests 12.50 USD")
        second_tab = context.new_page()
        second_tab.goto(link)
        for page in (tab, second_tab):
            expect(page.locator("dl")).to_contain_text("order-1001")
            page.select_option("#payer", anna.hex())
            page.click("text=Review payment")
        for page in (tab, second_tab):
            sign_and_pay(page)
            expect(page.locator("h1")).to_contain_text("bank-a paid 12.50 USD to bank-b")
        assert tab.url.split("?")[0] == second_tab.url.split("?")[0]

        second_tab.goto(link)
        expect(second_tab.locator("dl")).to_contain_text("order-1001")
        second_tab.select_option("#payer", anna.hex())
        second_tab.click("text=Review payment")
        second_tab.wait_for_url("**/payments/*")
        browser.close()
    assert not [
        url
        for url in requested_urls
        if "TALLYSTICK" in url.split("#")[0].upper().replace("TALLYSTICK-REQUEST", "")
    ]
    assert len({json.dumps(message["id"]) for message in wallet.signed_messages}) == 1
    with network.blocking_wallet("bank-b", shop, shop_key) as owner:
        owner.register_request(link)
        assert [(entry.order, str(entry.balance)) for entry in owner.history()] == [
            ("order-1001", "12.50")
        ]
