"""A customer pays on a books service page with a browser wallet, and the key never leaves the
wallet.

The wallet is simulated with eth-account behind `window.ethereum`, in a real browser, against a real
network.
"""

import pytest
from playwright.sync_api import expect, sync_playwright

from tallystick.network.wire.genesis import chain_of, genesis_hash
from tallystick.testing import running_network
from tallystick.wallet.keys.signers import LocalSigner
from tests.e2e.browser import WALLET_SCRIPT, BrowserWallet, sign_and_pay
from tests.verifier.conftest import chromium

__all__ = ["chromium"]

expect.set_options(timeout=60_000)


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("paying") / "network") as network:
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
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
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
        expect(tab.locator("dl")).to_contain_text("12.50 USD")
        sign_and_pay(tab)
        expect(tab.locator("h1")).to_contain_text("bank-a paid 12.50 USD to bank-b")
        expect(tab.locator("dl").first).to_contain_text("invoice-77")
        browser.close()
    (message,) = wallet.signed_messages
    assert (message["creditor"], message["amountMinor"]) == (f"0x{shop.hex()}", 1250)
    with network.blocking_wallet("bank-b") as bank:
        assert [str(entry.moved) for entry in bank.history(limit=1)] == ["12.50"]
