"""The gateway's configuration, loaded from `iso.toml` into a frozen dataclass.

Unknown fields are errors, and all errors are reported together. Paths are relative to the file.
Secrets are kept in separate files.
"""

import re
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path
from typing import Final, Literal

from tallystick.common.address import find_address_errors
from tallystick.common.key_source import KeySource
from tallystick.network.iso20022.identifier_codes import find_bic_error
from tallystick.server.config import load_settings
from tallystick.services.iso.messages.bank_codes import BANK_CODE
from tallystick.services.iso.messages.customer_limits import (
    CustomerLimit,
    LimitTable,
    normalize_customer_limits,
)
from tallystick.services.iso.required_switches import find_switch_errors


@dataclass(frozen=True, slots=True)
class IsoConfig:
    """The settings of an ISO 20022 gateway, as given in `iso.toml`."""

    books: Path
    """Path of books.toml, which configures the bank's store, the key database, the network and
    authentication.
    """
    keystore: KeySource
    """The key that signs payments: a keystore's path, a `pkcs11:` URI or a `command:`."""
    token: Path
    """Path of a file with the bank's access token for nodes, with the scopes submit and
    read:own.
    """
    password: Path | None = None
    """Path of a file that contains only the keystore's password. Required for a keystore."""

    bic: str = ""
    """The bank's BIC. Required unless `clearing_system` and `member_id` are set."""
    clearing_system: str = ""
    """The code of a clearing system that identifies the bank, such as USABA. Requires
    `member_id`.
    """
    member_id: str = ""
    """The bank's member id in `clearing_system`."""
    name: str = ""
    """The bank's name, used in responses."""

    bank_codes: dict[str, str] = field(default_factory=dict)
    """BICs by country and national bank code, such as `DE37040044`. The gateway uses them to
    recognize this bank's own IBANs, and to find an IBAN's bank if an order has no BIC."""
    order_status: Literal["pacs.002", "pain.002"] = "pacs.002"
    """The message type of the response to a pain.001. Version 03 always gets a pain.002."""

    account: str = ""
    """The ledger account to pay from, as 40 hex digits. If empty, the bank's root account is
    used.
    """
    former_accounts: tuple[str, ...] | None = None
    """The accounts that the gateway has paid from before. If this is set, even to `[]`, payments
    from the bank's other accounts are not checked for duplicates.
    """
    folder: Path = Path("messages")
    """This instance's message folder. Files are read from its subfolder `in`. Responses are written
    to `out`, messages of incoming payments to `received`, and entry notifications to `booked`.
    """
    entries: Literal["bank", "account", "none"] = "bank"
    """Which booked entries get a camt.054: those in any account of the bank, those in the account
    that the gateway pays from, or none.
    """

    hand_over: bool = True
    """Must be true or absent. Each payment's message goes to the payee's bank before the payment
    is submitted.
    """
    card: Path = Path("hub-card.json")
    """Path of this gateway's descriptor, by which other banks' gateways identify it."""
    card_keys: Path = Path("hub-keys")
    """Path of the descriptor's private keys."""

    listen: str = "127.0.0.1:7691"
    """The HOST:PORT that serves `/v1/iso20022`, with the books service's TLS key and certificate.
    If empty, there is no HTTP server.
    """
    hub_token: Path | None = None
    """Path of a token with the scope gateway, which `iso send` uses instead of `token`. If set, the
    gateway refuses all tokens with the scope submit, because validators could replay them.
    """
    answer_s: int = 5
    """Seconds that an HTTP request waits for its payment's outcome."""
    open_after_s: int = 30
    """Seconds after which a payment from a file is reported as PDNG if its outcome is still
    unknown. The final status follows.
    """
    valid_for_s: int = 600
    """Seconds within which a signed payment must be included in a block."""
    give_up_s: int = 3_600
    """Seconds after which a payment that has provably not settled is rejected instead of
    retried.
    """
    may_wait: bool = False
    """Must be true. It confirms that your hub expects `PDNG` for a payment that is held for manual
    review.
    """
    hold_back_hits: bool = False
    """Must be true. It confirms that your hub expects an incoming payment only after screening."""
    request_approval: bool = False
    """Must be true. It confirms that your hub expects `PDNG` for a payment that awaits an
    approver.
    """
    hold_for_s: int = 0
    """Seconds after which a held payment, or a queued one without `RjctTm`, expires. If 0, the
    network's maximum applies.
    """
    allow_past_dates: bool = False
    """Whether a payment whose value date has closed is paid on the current business day instead of
    rejected. It applies only to currencies with a calendar.
    """
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Minimum level to log."""
    customer_limit: tuple[CustomerLimit, ...] = ()
    """Sending limits for each debtor in one currency, enforced by the gateway and not the ledger.
    """
    deliver_to: Literal["", "folder", "https"] = ""
    """Must be set. With `https`, the payment hub fetches its messages from the encrypted outbox,
    `/v1/iso20022/outbox`. With `folder`, the gateway writes them to `folder` unencrypted.
    """
    group_entries_from: date | None = None
    """The first day on which the gateway writes one camt.054 per account and block. If unset, it
    writes one camt.054 per entry.
    """
    group_entries_until: date | None = None
    """The last day on which entries are grouped. Set it to turn grouping off again."""
    message_grace_s: int = 5
    """Seconds after which another bank's credit that has a UETR but no message opens a case. Its
    amount is then blocked. If a restore has lost the message, a credit to the settlement or root
    account waits until the services have run for ten minutes.
    """
    banks_without_messages: tuple[str, ...] = ()
    """The names of the banks whose credits need no message. Their debtors are not screened."""
    payment_id: Literal["any", "uetr", "txid"] = "any"
    """`uetr` refuses a pacs.008 or pacs.009 without a UETR, and is permanent once the gateway has
    used it. With `any` or `txid`, a payment with both a UETR and a `TxId` costs one more
    transaction and block.
    """
    structured_addresses: bool = False
    """Whether payments in both directions must have each town and country in its own field."""
    schedule_orders: bool = False
    """Whether the gateway keeps a future-dated pain.001 order until it is due, instead of refusing
    its file. An order for a holiday is then paid on the next business day.
    """
    instant: bool = False
    """Whether a pacs.008 with the local instrument `INST` is an instant payment, and other banks
    may offer such payments. The payment hub must answer each offer within seconds. Otherwise
    the gateway rejects them.
    """
    safe_refunds: bool = False
    """Must be true. It confirms that your hub handles blocked funds, an admi.002 for a payment and
    the outbox kind `credited`.
    """
    fund_customer_returns: bool = False
    """Whether the bank pays its hub's return of a payment to a customer's ledger account, although
    the customer keeps that money.
    """
    withdrawal_bic: str = ""
    """An issuer's withdrawal BIC. A pacs.009 for it must pay the holder of the `issuer` role."""
    directory: bool | None = None
    """Must be true or absent. True, as `bank setup` writes it, means that the routes come from the
    governor's directory, so a payment to an unknown bank is `PDNG` until the first one arrives.
    """
    exchange: Path = Path("../exchange")
    """A folder whose directory, bank files and reserve statements the gateway also reads."""
    banks: tuple[str, ...] = ()
    """The names of the banks to pay. If empty, every listed bank is paid."""

    @property
    def limits(self) -> LimitTable:
        """The parsed customer limits."""
        return LimitTable(
            self.customer_limit, self.bic or f"{self.clearing_system}/{self.member_id}"
        )


_BIC: Final = re.compile(r"[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}([A-Z0-9]{3})?")
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{40}")


def load_config(path: Path) -> IsoConfig:
    """Load a gateway's configuration file, raising an `OperationalError` that lists all errors."""
    return load_settings(path, IsoConfig, _find_all_errors, normalize=normalize_customer_limits)


def load_unconfirmed_config(path: Path) -> IsoConfig:
    """Load a file like `load_config`, but accept the omissions that an upgrade corrects."""
    return load_settings(path, IsoConfig, _find_config_errors, normalize=normalize_customer_limits)


def _find_all_errors(config: IsoConfig) -> list[str]:
    return _find_config_errors(config) + find_delivery_errors(config) + find_switch_errors(config)


def find_delivery_errors(config: IsoConfig) -> list[str]:
    """Return an error if `deliver_to` is absent, which release 0.6.0 read as `folder`.

    Either default would be wrong: it would write plain files, or cut off a hub that reads them.
    """
    message = (
        'deliver_to: is missing; set "https" if your payment hub fetches the encrypted outbox, or '
        '"folder" if it reads unencrypted files, as it did by default up to release 0.6.0. With a '
        "bank.toml, run `tallystick bank setup`"
    )
    return [] if config.deliver_to else [message]


def _find_config_errors(config: IsoConfig) -> list[str]:
    """Return the configuration errors that the field types alone cannot detect."""
    errors = []
    if config.password is None and isinstance(config.keystore, Path):
        errors.append("password: is missing")
    if not config.bic and not (config.clearing_system and config.member_id):
        errors.append(
            "bic is missing: set it, or clearing_system and member_id, to identify the bank"
        )
    if bool(config.clearing_system) != bool(config.member_id):
        errors.append("clearing_system and member_id must be set together")
    if config.bic and (not _BIC.fullmatch(config.bic) or find_bic_error(config.bic)):
        errors.append(f"bic: {config.bic!r} is not a BIC, such as DEUTDEFF")
    for code, bic in config.bank_codes.items():
        if not BANK_CODE.fullmatch(code):
            errors.append(
                f"bank_codes: {code!r} is not an uppercase country and bank code, such as "
                "DE37040044"
            )
        if not _BIC.fullmatch(bic) or find_bic_error(bic):
            errors.append(f"bank_codes.{code}: {bic!r} is not a BIC, such as DEUTDEFF")
    if config.account and not _ACCOUNT.fullmatch(config.account):
        errors.append(f"account: {config.account!r} is not an account (40 hex digits)")
    if not all(map(_ACCOUNT.fullmatch, config.former_accounts or ())):
        errors.append("former_accounts: each account must have 40 hex digits")
    duration_fields = ("answer_s", "open_after_s", "valid_for_s", "give_up_s")
    errors += [
        f"{name} must be at least 1" for name in duration_fields if getattr(config, name) < 1
    ]
    if config.message_grace_s < 0:
        errors.append("message_grace_s must not be negative")
    if config.hold_for_s < 0:
        errors.append("hold_for_s must not be negative")
    errors += [f"{setting}: {message}" for setting, message in config.limits.errors]
    if config.deliver_to == "https" and not config.listen:
        errors.append('deliver_to = "https" requires a `listen` address')
    if (config.group_entries_until or date.max) < (config.group_entries_from or date.max):
        errors.append("group_entries_until requires a group_entries_from that is not later")
    if config.listen:
        errors += find_address_errors("listen", config.listen)
    return errors
