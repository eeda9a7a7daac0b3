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

from localnet.network import BOOKS, LocalNetwork, wait_until
from servers import keycloak
from servers.keycloak_login import code, sign_in
from servers.keycloak_realms import SignOn, add_network
from servers.server_folder import ServerDirectory, install
from tallystick import AppToken, Wallet
from tallystick.testing import free_base_port
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.errors import Denied

BANK = "bank-a"

pytestmark = pytest.mark.timeout(900)
"""Keycloak creates its database on first start, which takes minutes on a busy machine."""


@dataclass(frozen=True)
class Town:
    """A network, its Keycloak server, and bank-a's sign-on settings."""

    network: LocalNetwork
    server: keycloak.Server
    bank: SignOn

    @property
    def realm(self) -> str:
        return f"/realms/{self.bank.issuer.rpartition('/')[2]}"

    @property
    def pages(self) -> str:
        return str(self.network.entry(BOOKS)["url"]).rstrip("/")

    async def reads(self, token: AppToken | str) -> bool:
        """Return whether the bank's app can read its own account from the nodes."""
        wallet = Wallet(self.network.folder, token=token)
        (participant,) = [each for each in wallet.network.genesis.participants if each.name == BANK]
        async with wallet:
            found = await wallet.balance(
                Terms.of(wallet.network.genesis).root_account(participant.id)
            )
        return found.participant == participant.id


@pytest.fixture(scope="module")
def town(
    kept: Callable[[str], ServerDirectory], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Town]:
    network = LocalNetwork.init(tmp_path_factory.mktemp("town") / "network")
    server = keycloak.start_server(kept("keycloak"), free_base_port(1))
    bank = add_network(server, network.folder, [BANK])[BANK]
    names = [*network.members[:3], BOOKS]
    for name in names:
        folder = network.folder_of(name)
        for config in (*folder.glob("node.toml"), *folder.glob("books.toml")):
            config.write_text(f"issuers = {json.dumps(str(bank.issuers))}\n{config.read_text()}")
        network.start(name)
    try:
        for name in names:
            network.wait_ready(name)
        yield Town(network, server, bank)
    finally:
        network.stop()


async def test_an_app_gets_its_own_token_and_reads_its_bank_s_account(town: Town) -> None:
    assert await town.reads(AppToken.load(town.bank.app))


@pytest.mark.control(
    "PCI 8.6.3", "a stolen certificate-bound token is unusable without its certificate"
)
async def test_a_token_that_is_bound_to_a_certificate_is_worth_nothing_without_it(
    town: Town,
) -> None:
    bound = AppToken.load(town.bank.bound_app)
    assert await town.reads(bound)
    with pytest.raises(Denied, match="bound to a client certificate"):
        await town.reads(await bound.current())


@pytest.mark.control(
    "PCI 8.4.2",
    "users sign in to the web interface through their bank's identity provider, with a second factor",
)
def test_a_person_signs_in_with_a_second_factor_and_out_at_both_places(town: Town) -> None:
    if shutil.which("chromium") is None:
        install("chromium")
    bank, strange = town.bank, []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"),
            args=["--no-sandbox", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
        )
        tab = browser.new_page(ignore_https_errors=True)
        tab.on("console", lambda message: strange.append(message.text))
        tab.goto(f"{town.pages}/payments")
        tab.get_by_role("link", name=f"Sign in with {BANK}").click()
        tab.fill("#username", bank.person)
        tab.fill("#password", bank.password)
        tab.click("#kc-login")
        tab.fill("#otp", code(bank.totp, time.time()))
        tab.click("#kc-login")
        tab.wait_for_url(f"{town.pages}/payments")
        assert tab.locator(".who b").inner_text() == bank.person
        tab.get_by_role("button", name="Sign out").click()
        tab.wait_for_url(f"{town.pages}/sign-in")
        tab.get_by_role("link", name=f"Sign in with {BANK}").click()
        tab.wait_for_selector("#password")  # the Keycloak session has ended too
        browser.close()
    # Chromium logs this message when a font loads slowly, as on a busy machine.
    assert [each for each in strange if not each.startswith("Slow network is detected")] == []


def test_the_same_without_a_browser(town: Town) -> None:
    certificate = town.network.folder_of(BOOKS) / "keys" / "tls.crt"
    assert sign_in(town.pages, town.bank, [certificate]) == town.bank.person


async def test_a_new_key_works_with_its_first_token_and_older_tokens_go_on(town: Town) -> None:
    old = await AppToken.load(town.bank.app).current()
    settings = {
        "priority": ["200"],
        "enabled": ["true"],
        "active": ["true"],
        "algorithm": ["RS256"],
    }
    town.server.ask(
        "POST",
        f"{town.realm}/components",
        {
            "name": "renewed",
            "providerId": "rsa-generated",
            "providerType": "org.keycloak.keys.KeyProvider",
            "parentId": town.server.ask("GET", town.realm)["id"],
            "config": settings,
        },
    )
    new = await AppToken.load(town.bank.app).current()
    assert new.partition(".")[0] != old.partition(".")[0], "another key signs now"
    assert await town.reads(new)
    assert await town.reads(old)


async def test_a_realm_without_the_network_s_audience_is_told_what_it_lacks(town: Town) -> None:
    scopes = town.server.ask("GET", f"{town.realm}/client-scopes")
    (scope,) = [each for each in scopes if each["name"] == "network"]
    (mapper,) = [each for each in scope["protocolMappers"] if each["name"] == "audience"]
    mappers = f"{town.realm}/client-scopes/{scope['id']}/protocol-mappers/models"
    town.server.ask("DELETE", f"{mappers}/{mapper['id']}")
    try:
        with pytest.raises(Denied, match="audience mapper"):
            await town.reads(AppToken.load(town.bank.app))
    finally:
        town.server.ask("POST", mappers, mapper)


async def test_without_the_issuer_the_network_lives_on_and_known_tokens_with_it(
    town: Town,
) -> None:
    app = AppToken.load(town.bank.app)
    await town.reads(app)
    network, name = town.network, town.network.members[0]
    town.server.kept.stop(signal.SIGKILL)
    network.kill(name)
    network.start(name)  # it has only the cached keys and cannot reach the issuer
    network.wait_ready(name)
    assert await town.reads(app)
    silent = f'tallystick_issuer_silent_seconds{{issuer="{BANK}"}}'
    wait_until(lambda: network.metrics(name)[silent] > 0, "nobody notices the silence", 30.0)
    height = network.status(name)["height"]
    wait_until(lambda: network.status(name)["height"] > height, "no blocks any more", 30.0)
