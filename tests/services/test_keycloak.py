"""With a real Keycloak as a bank's identity provider, apps reach nodes, staff reach the books
service, and outages are survived.
"""

import json
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest
from playwright.sync_api import sync_playwright

from localnet.network import BOOKS, LocalNetwork
from localnet.waiting import wait_until
from servers import keycloak
from servers.keycloak_login import generate_totp_code, sign_in
from servers.keycloak_realms import SignOn, add_network
from servers.server_folder import ServerDirectory, install_packages
from tallystick import AppToken, Wallet
from tallystick.testing import free_base_port
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Denied

BANK = "bank-a"

pytestmark = pytest.mark.timeout(900)
"""Keycloak creates its database on first start, which takes minutes on a busy machine."""


@dataclass(frozen=True)
class KeycloakNetwork:
    """A network, its Keycloak server, and bank-a's sign-on settings."""

    network: LocalNetwork
    server: keycloak.KeycloakServer
    bank: SignOn

    @property
    def realm_path(self) -> str:
        return f"/realms/{self.bank.issuer.rpartition('/')[2]}"

    @property
    def pages(self) -> str:
        return str(self.network.entry(BOOKS)["url"]).rstrip("/")

    async def can_read_account(self, token: AppToken | str) -> bool:
        """Return whether the bank's app can read its own account from the nodes."""
        wallet = Wallet(self.network.folder, token=token)
        (participant,) = [
            entry for entry in wallet.network.genesis.participants if entry.name == BANK
        ]
        async with wallet:
            balance = await wallet.balance(
                Terms.of(wallet.network.genesis).root_account(participant.id)
            )
        return balance.participant == participant.id


@pytest.fixture(scope="module")
def keycloak_network(
    make_server_dir: Callable[[str], ServerDirectory], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[KeycloakNetwork]:
    network = LocalNetwork.init(tmp_path_factory.mktemp("town") / "network")
    server = keycloak.start_server(make_server_dir("keycloak"), free_base_port(1))
    bank = add_network(server, network.folder, [BANK])[BANK]
    names = [*network.members[:3], BOOKS]
    for name in names:
        folder = network.node_folder(name)
        for config in (*folder.glob("node.toml"), *folder.glob("books.toml")):
            config.write_text(f"issuers = {json.dumps(str(bank.issuers))}\n{config.read_text()}")
        network.start(name)
    try:
        for name in names:
            network.wait_ready(name)
        yield KeycloakNetwork(network, server, bank)
    finally:
        network.stop()


async def test_app_token_can_read_bank_account(keycloak_network: KeycloakNetwork) -> None:
    assert await keycloak_network.can_read_account(AppToken.load(keycloak_network.bank.app))


@pytest.mark.control(
    "PCI 8.6.3", "a stolen certificate-bound token is unusable without its certificate"
)
async def test_certificate_bound_token_is_denied_without_certificate(
    keycloak_network: KeycloakNetwork,
) -> None:
    bound_token = AppToken.load(keycloak_network.bank.bound_app)
    assert await keycloak_network.can_read_account(bound_token)
    with pytest.raises(Denied, match="bound to a client certificate"):
        await keycloak_network.can_read_account(await bound_token.current())


@pytest.mark.control(
    "PCI 8.4.2",
    "users sign in to the web interface through their bank's identity provider, with a second factor",
)
def test_browser_signs_in_with_second_factor_and_signs_out(
    keycloak_network: KeycloakNetwork,
) -> None:
    if shutil.which("chromium-headless-shell") is None:
        install_packages("chromium-headless-shell")
    bank, console_messages = keycloak_network.bank, []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium-headless-shell"),
            args=["--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
        )
        tab = browser.new_page(ignore_https_errors=True)
        tab.on("console", lambda message: console_messages.append(message.text))
        tab.goto(f"{keycloak_network.pages}/payments")
        tab.get_by_role("link", name=f"Sign in with {BANK}").click()
        tab.fill("#username", bank.person)
        tab.fill("#password", bank.password)
        tab.click("#kc-login")
        tab.fill("#otp", generate_totp_code(bank.totp, time.time()))
        tab.click("#kc-login")
        tab.wait_for_url(f"{keycloak_network.pages}/payments")
        assert tab.locator(".who b").inner_text() == bank.person
        tab.get_by_role("button", name="Sign out").click()
        tab.wait_for_url(f"{keycloak_network.pages}/sign-in")
        tab.get_by_role("link", name=f"Sign in with {BANK}").click()
        tab.wait_for_selector("#password")  # the Keycloak session has ended too
        browser.close()
    # On a busy machine, a font can load slowly, and typing can begin before a field gets the focus.
    harmless = ("Slow network is detected", "Autofocus processing was blocked")
    assert [text for text in console_messages if not text.startswith(harmless)] == []


def test_sign_in_works_without_browser(keycloak_network: KeycloakNetwork) -> None:
    certificate = keycloak_network.network.node_folder(BOOKS) / "keys" / "tls.crt"
    assert (
        sign_in(keycloak_network.pages, keycloak_network.bank, [certificate])
        == keycloak_network.bank.person
    )


async def test_key_rotation_accepts_new_and_old_tokens(keycloak_network: KeycloakNetwork) -> None:
    old_token = await AppToken.load(keycloak_network.bank.app).current()
    settings = {
        "priority": ["200"],
        "enabled": ["true"],
        "active": ["true"],
        "algorithm": ["RS256"],
    }
    keycloak_network.server.ask(
        "POST",
        f"{keycloak_network.realm_path}/components",
        {
            "name": "renewed",
            "providerId": "rsa-generated",
            "providerType": "org.keycloak.keys.KeyProvider",
            "parentId": keycloak_network.server.ask("GET", keycloak_network.realm_path)["id"],
            "config": settings,
        },
    )
    new_token = await AppToken.load(keycloak_network.bank.app).current()
    assert new_token.partition(".")[0] != old_token.partition(".")[0], "another key signs now"
    assert await keycloak_network.can_read_account(new_token)
    assert await keycloak_network.can_read_account(old_token)


async def test_missing_audience_error_names_audience_mapper(
    keycloak_network: KeycloakNetwork,
) -> None:
    scopes = keycloak_network.server.ask("GET", f"{keycloak_network.realm_path}/client-scopes")
    (scope,) = [item for item in scopes if item["name"] == "network"]
    (mapper,) = [item for item in scope["protocolMappers"] if item["name"] == "audience"]
    mappers = f"{keycloak_network.realm_path}/client-scopes/{scope['id']}/protocol-mappers/models"
    keycloak_network.server.ask("DELETE", f"{mappers}/{mapper['id']}")
    try:
        with pytest.raises(Denied, match="audience mapper"):
            await keycloak_network.can_read_account(AppToken.load(keycloak_network.bank.app))
    finally:
        keycloak_network.server.ask("POST", mappers, mapper)


async def test_network_and_known_tokens_survive_issuer_outage(
    keycloak_network: KeycloakNetwork,
) -> None:
    app = AppToken.load(keycloak_network.bank.app)
    await keycloak_network.can_read_account(app)
    network, name = keycloak_network.network, keycloak_network.network.members[0]
    keycloak_network.server.kept.stop(signal.SIGKILL)
    network.kill(name)
    network.start(name)  # it has only the cached keys and cannot reach the issuer
    network.wait_ready(name)
    assert await keycloak_network.can_read_account(app)
    silence_metric = f'tallystick_issuer_silent_seconds{{issuer="{BANK}"}}'
    wait_until(
        lambda: network.fetch_metrics(name)[silence_metric] > 0, "nobody notices the silence"
    )
    height = network.status(name)["height"]
    wait_until(lambda: network.status(name)["height"] > height, "no blocks any more")
