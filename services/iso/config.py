"""What a hub needs to know: one frozen dataclass from one TOML file, `iso.toml`.

Unknown fields are errors, and faults are told together. Paths are relative to the file. Secrets stand in files of their own.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Literal

from tallystick.common.address import address_errors
from tallystick.network.iso20022.identifier_codes import bic_fault
from tallystick.server.config import load_settings
from tallystick.services.iso.bank_codes import BANK_CODE


@dataclass(frozen=True, slots=True)
class IsoConfig:
    """See the module."""

    books: Path
    """The books' books.toml: the bank's store, the keys of people, the network, and who may ask."""
    keystore: Path
    """The key that signs payments."""
    password: Path
    """File with the keystore's password alone."""
    token: Path
    """File with the bank's own token for nodes, of scopes submit and read:own."""

    bic: str = ""
    """The bank that answers, by its BIC …"""
    clearing_system: str = ""
    """… or by its number in a clearing system, such as USABA; `member_id` goes with it."""
    member_id: str = ""
    """Its number there."""
    name: str = ""
    """The bank's name, for answers."""

    bank_codes: dict[str, str] = field(default_factory=dict)
    """BICs by country and national bank code, such as `DE37040044`. They identify the bank of an
    IBAN in an order without a BIC, and this bank's own IBANs."""
    order_status: Literal["pacs.002", "pain.002"] = "pacs.002"
    """The message that answers a pain.001.001.09. Version 03 always gets pain.002."""

    account: str = ""
    """The ledger account that payments leave, 40 hex digits; empty: the bank's own."""
    folder: Path = Path("messages")
    """Files are taken from `in` below it, answers appear in `out`, messages of payments that came in `received`, and entries in `booked_balances`."""
    entries: Literal["bank", "account", "none"] = "bank"
    """Each entry appears as a camt.054 when it is booked: in any account of the bank, in the one that payments leave, or in none."""

    hand_over: bool = True
    """The message of each payment goes to the payee's bank before it is ordered. False: no message goes anywhere, and only accounts and amounts do."""
    card: Path = Path("hub-card.json")
    """This hub's card, which other banks' hubs know it by."""
    card_keys: Path = Path("hub-keys")
    """The secrets behind the card."""

    listen: str = "127.0.0.1:7691"
    """Where `/v1/iso20022` answers, with the books' TLS key and certificate; empty: nowhere."""
    answer_s: int = 5
    """Seconds for which a request waits for the end of its payment."""
    open_after_s: int = 30
    """Seconds after which a payment of a file whose end is not known is answered with PDNG. The final answer follows."""
    valid_for_s: int = 600
    """Seconds for which a signed payment may be ordered."""
    give_up_s: int = 3_600
    """Seconds after which a payment that provably has not settled is rejected, and not tried again."""
    may_wait: bool = False
    """A payment that exceeds a limit is held for manual review where the network allows it."""
    hold_for_s: int = 0
    """Seconds after which a held payment expires; 0: as late as the network allows."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Minimum level to log."""


_BIC: Final = re.compile(r"[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}([A-Z0-9]{3})?")
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{40}")


def load_config(path: Path) -> IsoConfig:
    """Return the configuration in a file; `OperationalError` names every fault of it."""
    return load_settings(path, IsoConfig, _wrong)


def _wrong(config: IsoConfig) -> list[str]:
    """What no type can say."""
    faults = []
    if not config.bic and not (config.clearing_system and config.member_id):
        faults.append(
            "bic is missing, or clearing_system and member_id: answers say who gives them"
        )
    if bool(config.clearing_system) != bool(config.member_id):
        faults.append("clearing_system and member_id belong together")
    if config.bic and (not _BIC.fullmatch(config.bic) or bic_fault(config.bic)):
        faults.append(f"bic: {config.bic!r} is not a BIC, such as DEUTDEFF")
    for code, bic in config.bank_codes.items():
        if not BANK_CODE.fullmatch(code):
            faults.append(
                f"bank_codes: {code!r} is not a country and bank code in capitals, such as DE37040044"
            )
        if not _BIC.fullmatch(bic) or bic_fault(bic):
            faults.append(f"bank_codes.{code}: {bic!r} is not a BIC, such as DEUTDEFF")
    if config.account and not _ACCOUNT.fullmatch(config.account):
        faults.append(f"account: {config.account!r} is not an account (40 hex digits)")
    times = ("answer_s", "open_after_s", "valid_for_s", "give_up_s")
    faults += [f"{name} is less than 1" for name in times if getattr(config, name) < 1]
    if config.hold_for_s < 0:
        faults.append("hold_for_s must not be negative")
    if config.hold_for_s and not config.may_wait:
        faults.append("hold_for_s has no effect without may_wait = true")
    if config.listen:
        faults += address_errors("listen", config.listen)
    return faults
