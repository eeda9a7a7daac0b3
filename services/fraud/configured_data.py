"""Opens the data that fraud.toml refers to: the books database and the kinds of customer."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.services.database.read_snapshot import Books
from tallystick.services.fraud.config import FraudConfig
from tallystick.services.fraud.feature_settings import FeatureSettings, parse_thresholds
from tallystick.services.fraud.history.customers import read_customer_kinds
from tallystick.services.runtime.books_config import load_config as load_books
from tallystick.services.runtime.books_database import open_books_reader

T = TypeVar("T")


def open_books_database(config: FraudConfig) -> Books:
    """Open the books database that fraud.toml refers to; the caller must close it. Raise
    `OperationalError` if `books` is not set.
    """
    if config.books is None:
        raise OperationalError("`books` is not set in fraud.toml, so there is no ledger to read")
    try:
        settings = load_books(config.books)
    except OperationalError as error:
        raise OperationalError(
            f"`books` in fraud.toml must be the path of books.toml: {error}"
        ) from None
    return open_books_reader(settings, config.books)


def query_books(settings: FraudConfig, query: Callable[[Books], Awaitable[T]]) -> T:
    """Run `query` on the books database and return its result. Raise `OperationalError` if the
    database is unavailable.
    """

    async def run_query() -> T:
        books = open_books_database(settings)
        try:
            return await query(books)
        except Refused as error:
            raise OperationalError(error.detail) from None
        finally:
            await books.database.close()

    return asyncio.run(run_query())


def load_feature_settings(config: FraudConfig, books: Books | None = None) -> FeatureSettings:
    """Return the configured thresholds and kinds of customer. Without `books`, every asset has the
    decimal places of ISO 4217.

    Raises:
        OperationalError: A threshold or the customers file is invalid.
    """
    exponents = {asset.code: asset.exponent for asset in books.genesis.assets} if books else {}
    kinds = {} if config.customers is None else read_customer_kinds(config.customers)
    return FeatureSettings(parse_thresholds(config.thresholds, exponents), kinds, exponents)
