"""Connects the `fraud rules` commands with fraud.toml, the rule stores and the books database."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import cached_property
from pathlib import Path
from typing import TypeVar

from sqlalchemy import select

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.genesis import Genesis
from tallystick.network.wire.money import decimals_of
from tallystick.services.books.read_snapshot import Books, ReadSnapshot
from tallystick.services.fraud.config import FraudConfig, feature_settings, open_ledger
from tallystick.services.fraud.feature_settings import FeatureSettings
from tallystick.services.fraud.history.cells import bank_of
from tallystick.services.fraud.history.reader import HistoryOptions, read_history
from tallystick.services.fraud.monitoring.backtest import Backtest, replay_history, replay_ledger
from tallystick.services.fraud.monitoring.quantities import Asset, Unit, parse_quantity
from tallystick.services.fraud.monitoring.rule_file import parse_rules
from tallystick.services.fraud.monitoring.rule_store import (
    RuleStore,
    check_bank,
    genesis_decimals,
    read_rule_file,
)
from tallystick.services.fraud.monitoring.rules import RuleSet
from tallystick.services.fraud.monitoring.starter_rules import starter_rules

T = TypeVar("T")


class Workspace:
    """An officer's view of one fraud.toml. Methods may raise `OperationalError` or `OSError`."""

    def __init__(self, config: FraudConfig) -> None:
        self.account_names: dict[bytes, str] = {}
        """Each account's identifier as the replayed history file spells it."""
        self._config = config
        self._genesis = None if config.books is None else self._query(_genesis_of)
        self._decimals = {} if self._genesis is None else genesis_decimals(self._genesis)

    @cached_property
    def settings(self) -> FeatureSettings:
        """The legal thresholds and kinds of customer that the live service uses."""

        async def read(books: Books) -> FeatureSettings:
            return feature_settings(self._config, books)

        return feature_settings(self._config) if self._genesis is None else self._query(read)

    def starter_file(self, bank: int, code: str, legal_threshold: str) -> bytes:
        """Return a valid starter file for a bank and asset."""
        code = code.strip().upper()
        asset = Asset(code, self._decimals.get(code, decimals_of(code)))
        try:
            threshold_minor = parse_quantity(legal_threshold.strip(), Unit.AMOUNT, asset)
        except ValueError as error:
            raise OperationalError(f"--legal-threshold: {error}") from None
        if threshold_minor < 100:
            raise OperationalError("--legal-threshold is too small; give an amount such as 10000")
        content = starter_rules(bank, asset, threshold_minor).encode()
        self._check_against_network(parse_rules(content, "the starter file", self._decimals))
        return content

    def read_draft(self, path: Path) -> tuple[bytes, RuleSet]:
        """Validate a rule file, and return its content and its rules."""
        content = read_rule_file(path)
        draft = parse_rules(content, str(path), self._decimals)
        self._check_against_network(draft)
        return content, draft

    def find_draft(self, name: str, bank: int | None) -> RuleSet:
        """Return the rules in the file `name`, or in the stored version that starts with it."""
        if Path(name).exists() or name.lower().strip("0123456789abcdef"):
            draft = self.read_draft(Path(name))[1]
            if bank not in (None, draft.bank):
                raise OperationalError(f"{name} has rules for bank {draft.bank}, not bank {bank}")
            return draft
        store = self.store(bank)
        return store.load(store.resolve(name))

    def store(self, bank: int | None, officer: str = "") -> RuleStore:
        """Return a bank's store. `bank` can be None if fraud.toml lists only one bank, or if
        `officer` works for only one.
        """
        listed = self._config.monitoring
        found = [each for each in listed if bank in (None, each.bank)]
        if len(found) > 1:
            found = [each for each in found if officer in each.officers]
            if len(found) != 1:
                numbers = ", ".join(str(each.bank) for each in listed)
                raise OperationalError(f"specify --bank; fraud.toml lists the banks {numbers}")
        if not found:
            which = "your bank" if bank is None else f"bank {bank}"
            raise OperationalError(
                f"fraud.toml has no [[monitoring]] table for {which}; add one with the bank's "
                "number and its officers' keys"
            )
        return RuleStore(self._config.rules, found[0], self._decimals)

    def active(self, bank: int) -> RuleSet | None:
        """Return a bank's active rules, if it has any."""
        if all(each.bank != bank for each in self._config.monitoring):
            return None
        store = self.store(bank)
        version = store.state().running
        return None if version is None else store.load(version)

    def replay_ledger(self, backtest: Backtest) -> None:
        """Run a backtest on the payments in the books database."""
        if self._genesis is None:
            raise OperationalError("specify --history FILE, or set `books` in fraud.toml")
        settings = self.settings
        self._query(lambda books: replay_ledger(backtest, books, settings))

    def replay_file(
        self, backtest: Backtest, path: Path, options: HistoryOptions, own_bank: str
    ) -> None:
        """Run a backtest on a history file. `own_bank` is the bank's name in the file, or empty if
        the file uses the bank's number.
        """
        payments = read_history(path, options, self.settings, self.account_names)
        replay_history(backtest, payments, bank_of(own_bank.strip() or str(backtest.draft.bank)))

    def _check_against_network(self, draft: RuleSet) -> None:
        """Refuse a bank or an asset that the network does not have, if the network is known."""
        if self._genesis is None:
            return
        check_bank(draft.bank, self._genesis)
        known = set(self._decimals)
        if any(each.scope.assets - known for each in draft.rules):
            known |= self._query(lambda books: books.ask(_asset_codes))
        for rule in draft.rules:
            if unknown := rule.scope.assets - known:
                raise OperationalError(
                    f"rule {rule.name}: the network has no asset {min(unknown)}; its assets are "
                    f"{', '.join(sorted(known))}"
                )

    def _query(self, query: Callable[[Books], Awaitable[T]]) -> T:
        async def run() -> T:
            books = open_ledger(self._config)
            try:
                return await query(books)
            except Refused as refused:
                raise OperationalError(refused.detail) from None
            finally:
                await books.database.close()

        return asyncio.run(run())


async def _genesis_of(books: Books) -> Genesis:
    return books.genesis


def _asset_codes(look: ReadSnapshot) -> set[str]:
    assets = look.tables.assets.c
    return set(look.connection.scalars(select(assets.code).where(assets.exponent.is_not(None))))
