"""Connects the `fraud rules` commands with fraud.toml, the rule stores and the books database."""

from functools import cached_property
from pathlib import Path

from sqlalchemy import select

from tallystick.common.errors import OperationalError
from tallystick.common.path_checks import path_exists
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.genesis import Genesis
from tallystick.services.database.read_snapshot import Books, ReadSnapshot
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.configured_data import load_feature_settings, query_books
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.history.cells import parse_bank
from tallystick.services.fraud.history.reader import HistoryOptions, read_history
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_history, replay_ledger
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.rule_store import (
    RuleStore,
    check_bank_exists,
    genesis_decimals,
    read_rule_file,
)
from tallystick.services.fraud.monitoring.rules import RuleSet


class Workspace:
    """An officer's view of one fraud.toml. Methods may raise `OperationalError` or `OSError`."""

    def __init__(self, config: FraudConfig) -> None:
        self.account_names: dict[bytes, str] = {}
        """Each account's identifier as the replayed history file spells it."""
        self.config = config
        self._genesis = None if config.books is None else query_books(self.config, _get_genesis)
        self._decimals = {} if self._genesis is None else genesis_decimals(self._genesis)

    @cached_property
    def settings(self) -> FeatureSettings:
        """The legal thresholds and kinds of customer that the live service uses."""

        async def read(books: Books) -> FeatureSettings:
            return load_feature_settings(self.config, books)

        return (
            load_feature_settings(self.config)
            if self._genesis is None
            else query_books(self.config, read)
        )

    def read_draft(self, path: Path) -> tuple[bytes, RuleSet]:
        """Validate a rule file, and return its content and its rules."""
        content = read_rule_file(path)
        draft = parse_rules(content, str(path), self._decimals)
        self._check_against_network(draft)
        return content, draft

    def find_draft(self, name: str, bank: int | None) -> RuleSet:
        """Return the rules in the file `name`, or in the stored version that starts with it."""
        if path_exists(Path(name)) or name.lower().strip("0123456789abcdef"):
            draft = self.read_draft(Path(name))[1]
            if bank not in (None, draft.bank):
                raise OperationalError(f"{name} has rules for bank {draft.bank}, not bank {bank}")
            return draft
        store = self.open_store(bank)
        return store.load(store.resolve_version(name))

    def open_store(self, bank: int | None, officer: str = "") -> RuleStore:
        """Return a bank's store. `bank` can be None if fraud.toml lists only one bank, or if
        `officer` works for only one.
        """
        banks = self.config.monitoring
        matches = [entry for entry in banks if bank in (None, entry.bank)]
        if len(matches) > 1:
            matches = [entry for entry in matches if officer in entry.officers]
            if len(matches) != 1:
                numbers = ", ".join(str(entry.bank) for entry in banks)
                raise OperationalError(f"specify --bank; fraud.toml lists the banks {numbers}")
        if not matches:
            bank_label = "your bank" if bank is None else f"bank {bank}"
            raise OperationalError(
                f"fraud.toml has no [[monitoring]] table for {bank_label}; add one with the bank's "
                "number and its officers' keys"
            )
        return RuleStore(self.config.rules, matches[0], self._decimals)

    def load_active_rules(self, bank: int) -> RuleSet | None:
        if all(entry.bank != bank for entry in self.config.monitoring):
            return None
        store = self.open_store(bank)
        version = store.read_state().active
        return None if version is None else store.load(version)

    def replay_ledger(self, backtest: Backtest) -> None:
        """Run a backtest on the payments in the books database."""
        if self._genesis is None:
            raise OperationalError("specify --history FILE, or set `books` in fraud.toml")
        settings = self.settings
        query_books(self.config, lambda books: replay_ledger(backtest, books, settings))

    def replay_file(
        self, backtest: Backtest, path: Path, options: HistoryOptions, own_bank: str
    ) -> None:
        """Run a backtest on a history file. `bank_view` is the bank's name in the file, or empty if
        the file uses the bank's number.
        """
        payments = read_history(path, options, self.settings, self.account_names)
        replay_history(backtest, payments, parse_bank(own_bank.strip() or str(backtest.draft.bank)))

    def _check_against_network(self, draft: RuleSet) -> None:
        """Refuse a bank or an asset that the network does not have, if the network is known."""
        if self._genesis is None:
            return
        if draft.bank not in Banks.of(self._genesis):
            check_bank_exists(draft.bank, query_books(self.config, Books.load_banks))
        known_assets = set(self._decimals)
        if any(draft_rule.scope.assets - known_assets for draft_rule in draft.rules):
            known_assets |= query_books(
                self.config, lambda books: books.run_query(_fetch_asset_codes)
            )
        for rule in draft.rules:
            if unknown_assets := rule.scope.assets - known_assets:
                raise OperationalError(
                    f"rule {rule.name}: the network has no asset {min(unknown_assets)}; "
                    f"its assets are {', '.join(sorted(known_assets))}"
                )


async def _get_genesis(books: Books) -> Genesis:
    return books.genesis


def _fetch_asset_codes(snapshot: ReadSnapshot) -> set[str]:
    assets = snapshot.tables.assets.c
    return set(snapshot.connection.scalars(select(assets.code).where(assets.exponent.is_not(None))))
