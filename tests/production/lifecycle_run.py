"""Plays the lifecycle histories on the production network, without any bank's root key."""

import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property

import pytest

from localnet.production import ProductionNetwork
from localnet.production_bank import ProductionBank
from tallystick import BlockingWallet
from tallystick.cli.wallet_support.wallet_factory import WalletOptions
from tallystick.deploy.sandbox.founding import create_keystore
from tallystick.network import pkcs11_session
from tallystick.network.wire.ids import AccountId
from tallystick.wallet.keys.signers import Signer
from tests.lifecycle import conformance
from tests.lifecycle.clients import WebhookReceiver
from tests.lifecycle.harness import ISSUER, PAYEE_BANK, PAYER_BANK, LifecycleHarness, Role, Site
from tests.lifecycle.histories import ASSET, HISTORIES, ROWS_TIER, SLOW_HISTORIES
from tests.lifecycle.views import Account
from tests.production.hub_sender import HubSender

FIXED_NAMES = (
    "settled",
    "held and released",
    "held and denied",
    "captured in part",
    "queued and settled",
)
"""The payee's bank sees all of some of these payments, only the end of others, and none of one."""
LONG_NAMES = (
    "held and cancelled",
    "split",
    "restricted payee",
    "seized",
    "deal settled",
    "netted",
)
"""Add only histories that end, because the network is shared and a held payment stops pruning."""
PLAYABLE_HISTORIES = tuple(
    row for row in (*HISTORIES, *SLOW_HISTORIES) if row.name in (*FIXED_NAMES, *LONG_NAMES)
)
CLIENT_SENDERS = {name: cls for name, cls in conformance.SENDERS.items() if name != "pacs"}
SENDERS = CLIENT_SENDERS | {"hub": HubSender}
CUSTOMER = "customer"


class DelegatedSite(Site):
    """A bank whose roles, officers and customers have keys of their own."""

    def __init__(self, bank: ProductionBank, follows_feed: bool) -> None:
        super().__init__(bank.party, bank.name, follows_feed)
        self.production_bank, self.client_name = bank, CUSTOMER
        self._settlement_account = bytes.fromhex(bank.settlement_account)
        password = "for the test's customers"
        (self.folder / "wallets" / f"{CUSTOMER}.password").write_text(password)
        create_keystore(self.folder / "wallets" / f"{CUSTOMER}.keystore.json", password)
        shutil.copy(bank.layout.token(bank.name), bank.layout.token(CUSTOMER))

    @cached_property
    def _role_signers(self) -> dict[AccountId, Signer]:
        signers = {self.get_role_account("officer"): self.production_bank.staff["omar"].signer}
        for role in ("account-opener", "credential-signer"):
            signers[self.get_role_account(role)] = WalletOptions(self.folder, role).load_signer()
        return signers

    def get_role_account(self, role: Role) -> AccountId:
        bank = self.production_bank
        return bytes.fromhex(bank.accounts.get(role) or bank.staff["omar"].account)

    def get_signer(self, account: AccountId) -> Signer:
        return self._role_signers.get(account, self.signer)

    def open_reviewer_wallet(self) -> BlockingWallet:
        return self.production_bank.staff["olga"].open_wallet()

    def appoint_settlement_account(self, account: AccountId) -> None:
        if account != self._settlement_account:
            change = f'[[bank_role]]\nrole = "settlement-account"\nholder = "{account.hex()}"\n'
            (self.folder / "role.toml").write_text(change)
            self.production_bank.sign_offline("change", "role.toml")
            self._settlement_account = account

    def sign_payee_credential(self, wallet: BlockingWallet, account: AccountId) -> object:
        bank_id = self.files.bank_ids[self.bank]
        return wallet.sign_payee_credential(account, "Corner Shop", bank=bank_id)

    def register_accounts(self, accounts: Sequence[Account]) -> None:
        """Name the accounts in the payee directory, so that their payments can be screened."""
        self.add_payees(
            [
                {"name": f"Customer {account.id.hex()[:8]}", "account": account.id.hex()}
                for account in accounts
                if account.bank != ISSUER
            ]
        )

    def add_payees(self, payees: Sequence[dict[str, str]]) -> None:
        rows = (f"{row['name']},{row['account']},{row.get('iban', '')}\n" for row in payees)
        (self.folder / "payees.csv").write_text("name,account,iban\n" + "".join(rows))
        if payees:
            self.production_bank.run("payees", "import", "payees.csv", "--as", "payees")

    @contextmanager
    def adjust_for_histories(self) -> Iterator[None]:
        """Let a payment settle if a busy machine screens it too late. Afterwards, restore that
        rule and the settlement account's role, which the queued histories borrow.
        """
        self._set_screening_rule("report")
        yield
        self._set_screening_rule("hold")
        self.appoint_settlement_account(bytes.fromhex(self.production_bank.settlement_account))

    def _set_screening_rule(self, if_missing: str) -> None:
        rule = {"asset": ASSET, "measure": "screening", "action": "reject", "wait": "2 s"}
        rules = [rule | {"tier": tier, "if_missing": if_missing} for tier in (1, ROWS_TIER)]
        self.production_bank.change_rules({"bank_rule": rules})


def start_webhook_receiver(stack: ExitStack, network: ProductionNetwork) -> WebhookReceiver:
    """Start a receiver whose certificate every party's books service is going to trust."""
    keys = network.central_bank.folder / "books" / "keys"
    receiver = stack.enter_context(WebhookReceiver(keys))
    receiver.add_to_allowlist(keys.with_name("books.toml"))
    for party in (network.central_bank, *(bank.party for bank in network.banks)):
        party.variables["SSL_CERT_FILE"] = str(keys / "tls.crt")
    return receiver


def play_histories(
    stack: ExitStack, network: ProductionNetwork, receiver: WebhookReceiver, names: Collection[str]
) -> LifecycleHarness:
    """Play the named histories through the payment hub, and then through every other sender."""
    _attach_hsm(stack, network)
    payer, payee = (DelegatedSite(bank, network.is_confidential) for bank in network.banks)
    sites = {PAYER_BANK: payer, PAYEE_BANK: payee, ISSUER: Site(network.central_bank, ISSUER)}
    harness = LifecycleHarness(sites, stack, receiver)
    harness.prepare_network()
    histories = [history for history in PLAYABLE_HISTORIES if history.name in names]
    with payer.adjust_for_histories(), payee.adjust_for_histories():
        HubSender(harness).play(list(filter(HubSender.supports, histories)))
        senders = conformance.create_senders(harness, CLIENT_SENDERS)
        harness.run_histories(histories, senders, conformance.READER_SENDER, has_short_holds=True)
    return harness


def _attach_hsm(stack: ExitStack, network: ProductionNetwork) -> None:
    """Let this process use the delegated keys in bank-b's HSM, as that bank's applications do."""
    if network.hsm is None:
        return
    import pkcs11

    from servers.softhsm import MODULE

    patch = stack.enter_context(pytest.MonkeyPatch.context())
    for name, value in network.hsm.environment.items():
        patch.setenv(name, value)
    with pkcs11_session.TOKEN_LOCK:
        pkcs11.lib(str(MODULE)).reinitialize()  # forget the other form's tokens
