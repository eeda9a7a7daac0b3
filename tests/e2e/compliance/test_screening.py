"""A bank that is not the first screens its payments on real nodes, with only its own token."""

import asyncio
import json
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from localnet.waiting import TIMEOUT_S, wait_until, wait_until_async
from tallystick import BlockingWallet, Wallet
from tallystick.deploy.credentials import tokens
from tallystick.deploy.site.files import edit_settings
from tallystick.network.proofs.uetr_ids import derive_claim_id, derive_payment_id
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.server.auth.tokens import Scope
from tallystick.testing import RunningNetwork, free_base_port
from tallystick.wallet.core.marker_transactions import build_marker
from tallystick.wallet.core.outcomes import Interim, Rejected, Settled
from tallystick.wallet.core.tx_builder import Terms
from tallystick.wallet.submission.attached_credential import attach_payee_credential
from tests.books.reviewers import REVIEWER_KEYS, REVIEWERS
from tests.e2e.compliance.screening_files import KEY, write_service_files
from tests.networks import run_network
from tests.unit.network.iso20022.samples import UETR

BANK, SHOP_BANK = "bank-b", "bank-c"


@dataclass
class ScreenedNetwork:
    net: RunningNetwork
    attester: AccountId
    payer: AccountId
    shops: list[AccountId]
    """Accounts at another bank, which the payer's bank has no names for."""

    def wallet(self):
        return self.net.blocking_wallet(BANK, self.payer, KEY)

    def request(self, shop: AccountId, name: str):
        with (
            self.net.blocking_wallet(SHOP_BANK) as bank,
            self.net.blocking_wallet(SHOP_BANK, shop, KEY) as seller,
        ):
            return seller.request(
                "1.00", "USD", "order", badge=bank.sign_payee_credential(shop, name)
            )


@pytest.fixture(scope="module")
def screened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ScreenedNetwork]:
    with run_network(tmp_path_factory.mktemp("screening") / "net", members=4) as net:
        attester, payer = (net.open_account(BANK, KEY) for _ in range(2))
        shops = [net.open_account(SHOP_BANK, KEY) for _ in range(2)]
        net.fund(payer, "100.00")
        write_service_files(net.folder, attester, port := free_base_port(1))
        with net.blocking_wallet(BANK) as bank:
            assert bank.apply_change(net.folder / "rules.toml")
        net.start_books()
        fraud = [sys.executable, "-m", "tallystick", "fraud"]
        import_list = ["screening", "import", "opensanctions", "list.csv", "--name", "test"]
        reviewers = [f"{name}={key.hex()}" for name, key in REVIEWER_KEYS.items()]
        for command in import_list, ["screening", "set-reviewers", *reviewers]:
            subprocess.run([*fraud, *command, "--bank", BANK], cwd=net.folder, check=True)

        def is_connected() -> bool:
            url = f"http://127.0.0.1:{port}/readyz"
            with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
                return json.load(response)["validators"]["connected"] == 4

        with subprocess.Popen([*fraud, "run"], cwd=net.folder) as service:
            try:
                wait_until(is_connected, "the fraud service did not connect", ignoring=OSError)
                yield ScreenedNetwork(net, attester, payer, shops)
            finally:
                service.kill()


def test_payee_is_clear_only_with_genuine_credential(screened: ScreenedNetwork) -> None:
    shop = screened.shops[0]
    request = screened.request(shop, "Corner Bakery")
    with screened.wallet() as wallet:
        assert isinstance(wallet.pay_request(request), Settled)
        for credential in ("", "nonsense", replace(request.badge, name="Another Bakery")):
            with attach_payee_credential(credential):
                outcome = wallet.pay(shop, "1.00", "USD")
            assert isinstance(outcome, Rejected)
            assert outcome.reason is RejectReason.DECLINED
        with attach_payee_credential(request.badge):
            assert isinstance(wallet.pay(shop, "1.00", "USD"), Settled)


async def test_claims_of_returns_and_refunds_pass_screening(screened: ScreenedNetwork) -> None:
    net, shop = screened.net, screened.shops[0]
    request = await asyncio.to_thread(screened.request, shop, "Corner Bakery")
    for account in (shop, net.account(BANK)):
        await asyncio.to_thread(net.fund, account, "5.00")
    async with (
        net.wallet(SHOP_BANK, shop, KEY) as payer,
        net.wallet(BANK, screened.payer, KEY) as payee,
        net.wallet(BANK) as gateway,
    ):
        paid = await payer.pay(payee.account, "5.00", "USD", id=derive_payment_id("pacs.008", UETR))
        return_id = derive_payment_id("pacs.004", UETR)
        claim = build_marker(
            gateway.terms,
            account=gateway.account,
            id_=derive_claim_id(paid.height, paid.receipt.outcome.index, return_id),
            note=return_id,
            asset="USD",
            amount_minor=2_00,
            now_ms=gateway.now_ms(),
        )
        assert (await gateway.send_once(claim)).reason is RejectReason.SAME_ACCOUNT
        with attach_payee_credential(request.badge):
            refund = await payee.refund(paid)
    assert (refund.paid, refund.amount_minor) == (True, 3_00)


async def clear_only_hit(net: RunningNetwork) -> None:
    genesis, issuer = net.file.genesis, tokens.load_issuer(net.folder / "tokens")
    bank = next(entry.id for entry in genesis.participants if entry.name == BANK)
    scopes, expires_s = frozenset({Scope.COMPLIANCE, Scope.READ_OWN}), int(time.time()) + 3_600
    for name, signer in REVIEWERS.items():
        token = tokens.issue_token(issuer, Terms.of(genesis).chain, name, scopes, bank, expires_s)
        async with Wallet(net.file, signer=signer, token=token) as officer:
            (hit,) = await wait_until_async(officer.books.hits.listed, "the service stored no hit")
            await officer.books.hits.clear(hit, "Another company of the same name.")


def test_possible_match_is_held_and_settles_once_cleared(screened: ScreenedNetwork) -> None:
    request = screened.request(screened.shops[1], "Drovenhal Shipping")
    with screened.wallet() as wallet:
        held = wallet.pay_request(request, allow_hold=True)
        assert isinstance(held, Interim)
        asyncio.run(clear_only_hit(screened.net))
        assert isinstance(wallet.wait_for_outcome(held, timeout_s=TIMEOUT_S), Settled)


def test_screening_survives_loss_and_restart_of_validator(screened: ScreenedNetwork) -> None:
    net, shop = screened.net, screened.shops[0]
    requests = [screened.request(shop, "Corner Bakery") for _ in range(2)]
    for change_node, request in zip((net.stop_node, net.start_node), requests, strict=True):
        change_node("bank-a")
        with screened.wallet() as wallet:
            assert isinstance(wallet.pay_request(request), Settled)


def test_payment_shares_its_attestations_block_only_with_setting(screened: ScreenedNetwork) -> None:
    net = screened.net
    token = (net.folder / "tokens" / "regulator.jwt").read_text().strip()

    def pay_in_one_block() -> bool:
        with screened.wallet() as wallet:
            payment = wallet.pay_request(screened.request(screened.shops[0], "Corner Bakery"))
        with BlockingWallet.connect(net.file, token=token) as regulator:
            attestation = regulator.fetch_outcome(screened.attester, payment.reference.digest)
        assert isinstance(payment, Settled)
        assert isinstance(attestation, Settled)
        return payment.height == attestation.height

    assert not any(pay_in_one_block() for _ in range(3))
    for name in list(net.running):
        net.stop_node(name)
        edit_settings(net.folder / "nodes" / name / "node.toml", {"same_block_attestations": True})
        net.start_node(name)
    wait_until(pay_in_one_block, "the fraud service did not reconnect", interval_s=0.2)
