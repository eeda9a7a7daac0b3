"""The steps of `tallystick compliance init`.

All input is validated before the first change. The ledger's rules come after the lists and the
attester that they depend on. The bank's root key signs the model and the starter rules only as
their author, so an officer must still approve each.
"""

import asyncio
import json
import secrets
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from tallystick.common.atomic_files import write_output
from tallystick.common.clock import unix_ms
from tallystick.common.errors import OperationalError
from tallystick.common.key_source import ExternalKey
from tallystick.deploy.compliance import setup_options
from tallystick.deploy.compliance.checks import count_unnamed_customers
from tallystick.deploy.compliance.fraud_folder import (
    format_config_option,
    read_opened_accounts,
    share_directories,
)
from tallystick.deploy.compliance.ledger_setup import LedgerSetup
from tallystick.deploy.compliance.setup_options import KEYSTORE, PASSWORD_FILE, SetupOptions
from tallystick.services.compliance.screening.hits import set_dual_approval_to_clear
from tallystick.services.compliance.screening.lists import list_versions
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud import model_builder
from tallystick.services.fraud.config import (
    FraudConfig,
    load_config,
    load_feature_settings,
    open_books_database,
)
from tallystick.services.fraud.features import VERSION
from tallystick.services.fraud.model_approval import (
    SigningKey,
    read_approval_state,
    record_decision,
)
from tallystick.services.fraud.monitoring.workspace import Workspace
from tallystick.services.fraud.screening.administration import require_migrated_tables
from tallystick.services.fraud.screening.embargoes import parse_countries, replace_embargoes
from tallystick.services.fraud.screening.entries import SanctionsList
from tallystick.services.fraud.screening.list_import import READERS, check_list_name, import_list
from tallystick.wallet._api.governance import CONTROLS_LEVEL
from tallystick.wallet.client import Wallet
from tallystick.wallet.errors import Denied, NotFound, Unreachable
from tallystick.wallet.keys.external import open_signer
from tallystick.wallet.keys.signers import LocalSigner
from tallystick.wallet.transport.secret_file import read_secret_text

MODEL_SIZE: Final = model_builder.DatasetSize()
DEFAULT_THRESHOLD: Final = "10000"
"""The amount to which the starter rules are scaled if the bank names no legal threshold."""
RULES_FILE: Final = "monitoring-rules.toml"


class BankSetup:
    """One run of `compliance init`.

    `report` receives a sentence for each change, and `notify` says what is about to happen.
    `confirm` is called before new rules are signed, and raises if the operator declines.
    """

    def __init__(
        self,
        options: SetupOptions,
        *,
        open_wallet: Callable[[], Wallet],
        report: Callable[[str], None],
        notify: Callable[[str], None],
        confirm: Callable[[], None] | None,
    ) -> None:
        self._options = options
        self._report = report
        self._notify = notify
        self._confirm = confirm
        self._lists = {
            name.lower(): read_sanctions_list(name, path) for name, path in options.lists.items()
        }
        self._embargoes = parse_countries(options.embargoes) if options.embargoes else []
        self._wallet = open_wallet()
        self._signer = cast(SigningKey, self._wallet.signer)  # a keystore or an external key
        self._bank, self._bank_name = _find_own_bank(self._wallet)

    def run(self) -> list[str]:
        """Make the missing changes, and return the commands that remain to be run."""
        config = share_directories(asyncio.run(self._set_up_screening()))
        option = format_config_option(self._options.config)
        signing = f"--as OFFICER --keystore FILE{option}"
        commands = [f"tallystick fraud run{option}"]
        if version := self._propose_starter_rules(config):
            commands.append(f"tallystick fraud rules activate {version[:12]} {signing}")
        if model := self._train_model(config):
            commands.append(f"tallystick fraud approve {model[:12]} {signing}")
        share_directories(config)
        return [*commands, f"tallystick compliance check{option}"]

    async def _set_up_screening(self) -> FraudConfig:
        options = self._options
        is_new = not options.config.exists()
        if is_new:
            placeholder_account = bytes(20)  # the attester's account is opened later
            config = setup_options.parse_config(
                self._render_config(placeholder_account), options.config
            )
        else:
            config = load_config(options.config)
            setup_options.check_options_match(options, config)
        external_key = self._fetch_external_key(config) if is_new else None
        books = open_books_database(config)
        try:
            async with self._wallet as wallet:
                ledger = LedgerSetup(wallet, self._bank, options.config, self._report)
                await self._check_ledger(ledger, None if is_new else config.account)
                await self._check_books(books, config)
                rules = await ledger.plan_rules(options.if_missing)
                if rules:
                    await self._confirm_rules(books, config, list(rules))
                await self._import_lists(books)
                if is_new and len(options.officers) > 1:
                    await books.database.write_durably(
                        set_dual_approval_to_clear, self._bank, True, unix_ms()
                    )
                    self._report("Clearing a hit now requires two officers.")
                if is_new:
                    config = await self._create_config(ledger, external_key)
                await ledger.assign_attester(bytes.fromhex(config.account))
                await ledger.open_blocked_account(self._signer.key)
                await ledger.appoint_reviewers(
                    {name: key for name, key in config.keys.items() if key != self._signer.key}
                )
                await ledger.apply_rules(rules)
        finally:
            await books.database.close()
        return config

    async def _check_ledger(self, ledger: LedgerSetup, account: str | None) -> None:
        """Raise `OperationalError` if the set-up would fail, or displace another service."""
        wallet = self._wallet
        config_path = self._options.config
        level = (await wallet.level()).level
        if level < CONTROLS_LEVEL:
            raise OperationalError(
                f"screening requires protocol level {CONTROLS_LEVEL}, but the network is at level "
                f"{level}; ask the governor to upgrade it"
            )
        if (await wallet.balance()).threshold > 1:
            raise OperationalError(
                "the bank's root account requires several signatures, which this command cannot "
                'collect; follow "Set up compliance by hand" in docs/reference/compatibility.md'
            )
        attester = await ledger.fetch_attester()
        if attester is not None and attester.hex() != account:
            raise OperationalError(
                f"{self._bank_name} already has the attester {attester.hex()}; pass its service's "
                "fraud.toml with --config, or vacate the role first"
            )
        for own_account in (account, *read_opened_accounts(config_path).values()):
            if own_account and not await _belongs_to_bank(wallet, own_account, self._bank):
                raise OperationalError(
                    f"the files in {config_path.parent.resolve()} belong to another bank; pass a "
                    "path in another directory with --config"
                )

    async def _check_books(self, books: Books, config: FraudConfig) -> None:
        if books.genesis != self._wallet.network.genesis:
            raise OperationalError(f"{config.books} belongs to another network")
        await books.database.read(require_migrated_tables)
        load_feature_settings(config, books)
        in_force = await books.database.read(list_versions, self._bank)
        if not self._lists and not any(version.is_name_list for version in in_force):
            raise OperationalError(
                f"{self._bank_name} has no sanctions list, so no payment could be screened; pass "
                "one with --list, such as --list ofac-sdn=downloads/"
            )

    async def _confirm_rules(self, books: Books, config: FraudConfig, assets: list[str]) -> None:
        lines = [f"Payments of {self._bank_name} in {', '.join(assets)} will be screened."]
        if self._options.if_missing == "report":
            lines.append("A payment that cannot be screened will settle, even to a listed party.")
        else:
            unnamed_count = await count_unnamed_customers(
                books, config, self._options.config, self._bank
            )
            lines.append(
                "A payment will be held or declined if the fraud service stays down, or if "
                "the name of its payer or payee is unknown. The payee directory lacks the names of "
                f"{unnamed_count:,} of the bank's accounts."
            )
        self._notify("\n".join(lines))
        if self._confirm is not None:
            self._confirm()

    async def _import_lists(self, books: Books) -> None:
        write, now_ms = books.database.write_durably, unix_ms()
        for name, sanctions_list in self._lists.items():
            version, is_new = await write(import_list, self._bank, name, sanctions_list, now_ms)
            for warning in sanctions_list.warnings:
                self._report(f"warning: {warning}")
            if is_new:
                self._report(f"Imported the list {name}. Entries: {version.entries:,}.")
        if countries := self._embargoes:
            is_new = await write(replace_embargoes, self._bank, countries, now_ms)
            if is_new:
                self._report(f"Set the embargoed countries: {', '.join(countries)}.")

    def _fetch_external_key(self, config: FraudConfig) -> bytes | None:
        """Return the public key that `--attester-key` names, opened as the service will open it."""
        if not isinstance(config.keystore, ExternalKey):
            return None
        key = open_signer(config.keystore).key
        if key in config.keys.values():
            raise OperationalError(
                "--attester-key is the bank's root key or an officer's key; create a separate key "
                "for the service with `tallystick keys new`"
            )
        return key

    async def _create_config(self, ledger: LedgerSetup, external_key: bytes | None) -> FraudConfig:
        path = self._options.config
        key = external_key or _load_or_create_key(path.parent)
        account = await ledger.open_account("attester", key)
        write_output(path, self._render_config(account).encode(), replace=False)
        self._report(f"Wrote {path}.")
        return load_config(path)

    def _render_config(self, account: bytes) -> str:
        return setup_options.render_config(
            self._options, self._bank, self._bank_name, self._signer.key, account
        )

    def _propose_starter_rules(self, config: FraudConfig) -> str | None:
        """Propose the starter rules if the bank has none. Return the version to activate."""
        officers = next((entry.keys for entry in config.monitoring if entry.bank == self._bank), {})
        if officers.get(self._bank_name) != self._signer.key:
            return None
        workspace = Workspace(config)
        store = workspace.open_store(self._bank)
        state = store.read_state()
        if state.authors:
            return state.shadow
        path = self._options.config.with_name(RULES_FILE)
        if not path.exists():
            assets = [asset.code for asset in self._wallet.network.genesis.assets]
            default_asset = "USD" if "USD" in assets else assets[0]
            thresholds = config.thresholds or {default_asset: DEFAULT_THRESHOLD}
            asset, threshold = next(iter(thresholds.items()))
            content = workspace.build_starter_file(self._bank, asset, threshold)
            write_output(path, content, private=True, replace=False)
        content, _ = workspace.read_draft(path)
        version = store.propose(content, str(path), self._bank_name, self._signer)
        self._report(f"Proposed the monitoring rules in {path}.")
        return version

    def _train_model(self, config: FraudConfig) -> str | None:
        """Train a model if the bank has none. Return the model that awaits approval."""
        state = read_approval_state(config.models, config.keys, config.trusted_until)
        author = self._bank_name
        if state.authors or not self._options.train_model:
            return state.shadow
        if config.keys.get(author) != self._signer.key:
            return None
        self._notify("Training the fraud model, which takes a few minutes…")
        examples, source = model_builder.combine_training_data(MODEL_SIZE, 0, VERSION, None, None)
        model = model_builder.build_model(config.models, examples, source, MODEL_SIZE, VERSION)
        record_decision(
            config.models, config.keys, "made", model, author, self._signer, config.trusted_until
        )
        self._report(f"Trained a version {VERSION} model: {config.models / model / 'card.md'}")
        return model


def read_sanctions_list(name: str, path: str) -> SanctionsList:
    """Read a list in the format that its name implies."""
    check_list_name(name.lower())
    return READERS.get(name.lower(), READERS["opensanctions"])(Path(path).expanduser())


def _find_own_bank(wallet: Wallet) -> tuple[int, str]:
    """Return the number and name of the bank whose root account the wallet signs for."""

    async def learn_banks() -> None:
        async with wallet:
            await wallet.learn_banks()

    account = wallet.account
    if wallet._find_root_bank() is None:
        with suppress(Denied, Unreachable):
            asyncio.run(learn_banks())
    for bank in wallet.banks:
        if wallet.terms.root_account(bank.id) == account:
            return int(bank.id), bank.name
    raise OperationalError("only a bank's root account can set up compliance; omit --account")


async def _belongs_to_bank(wallet: Wallet, account: str, bank: int) -> bool:
    try:
        return (await wallet.balance(account)).participant == bank
    except (Denied, NotFound):
        return False


def _load_or_create_key(folder: Path) -> bytes:
    """Return the attester's public key, after creating its keystore unless an earlier run has."""
    keystore, password_file = folder / KEYSTORE, folder / PASSWORD_FILE
    if not keystore.exists():
        if not password_file.exists():
            password = f"{secrets.token_urlsafe(32)}\n"
            write_output(password_file, password.encode(), private=True, replace=False)
        signer = LocalSigner.generate()
        document = signer.to_keystore(read_secret_text(password_file))
        write_output(keystore, json.dumps(document).encode(), private=True, replace=False)
        return signer.key
    return LocalSigner.from_keystore(keystore, read_secret_text(password_file)).key
