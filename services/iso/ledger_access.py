"""Opens the gateway's connection to the ledger, for its process and for its commands."""

from tallystick.network.wire.ids import AccountId
from tallystick.services.database.read_snapshot import Books
from tallystick.services.iso.config import IsoConfig
from tallystick.services.iso.payment.amounts import resolve_ledger_amount
from tallystick.services.iso.payment.duplicate_check import DuplicateCheck
from tallystick.services.iso.payment.other_accounts import OtherAccounts
from tallystick.services.iso.screening.block_coverage import CoverageCheck
from tallystick.services.iso.screening.refund_gate import RefundGate
from tallystick.services.iso.screening.screener import MessageScreening
from tallystick.services.personal_data.vault import Vault
from tallystick.services.runtime.books_config import BooksConfig
from tallystick.services.runtime.service_wallet import open_service_wallet
from tallystick.wallet.client import Wallet


def open_wallet(config: IsoConfig, books: BooksConfig) -> Wallet:
    """Return the wallet that signs the gateway's payments, or raise `OperationalError`."""
    return open_service_wallet(
        books.network, config.keystore, config.password, config.account, config.token
    )


def build_duplicate_check(
    config: IsoConfig, wallet: Wallet, books: Books, bank: int
) -> DuplicateCheck:
    """Return lookups that cover the listed former accounts, or else all accounts of the bank."""
    if config.former_accounts is None:
        return DuplicateCheck(wallet, books, OtherAccounts(wallet, books, bank))
    check = DuplicateCheck(wallet, books)
    check.former_accounts = [AccountId(bytes.fromhex(text)) for text in config.former_accounts]
    return check


def build_refund_gate(
    wallet: Wallet, screening: MessageScreening, books: Books, vault: Vault, bank: int
) -> RefundGate:
    """Create the gate for the failed payments of a wallet's account."""
    return RefundGate(
        screening,
        books,
        vault,
        bank,
        wallet.account,
        CoverageCheck(books, wallet.account, wallet.reader.height),
        lambda message: resolve_ledger_amount(message, wallet.terms.exponents),
    )
