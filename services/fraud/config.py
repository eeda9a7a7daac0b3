"""Configuration of the fraud commands, loaded from `fraud.toml` into a frozen dataclass.

Unknown fields are errors, and all errors are reported together. Paths are relative to the file.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal

from tallystick.common.address import find_address_errors
from tallystick.common.key_source import ExternalKey, KeySource
from tallystick.server.config import load_settings

KEY_BYTES: Final = 33
_ACCOUNT: Final = re.compile(r"[0-9a-fA-F]{40}")
PUBLIC_KEY: Final = re.compile(r"0[23][0-9a-fA-F]{64}")
_PERCENT: Final = re.compile(r"([0-9]{1,3})\s?%")

SCORE_VALIDITY_MS: Final = 300_000
"""How long a score is valid, and how long an assessment is reused. A short time prevents obtaining
a score in the morning for a payment made at night.
"""


@dataclass(frozen=True, slots=True)
class MonitoredBank:
    """One `[[monitoring]]` table: a bank that has monitoring rules."""

    bank: int
    """The bank's number."""
    officers: dict[str, str]
    """The staff who may propose and activate this bank's rules. Maps each name to a public key."""
    trusted_until: str = ""
    """Like the top-level `trusted_until`, but for this bank's log. See `fraud rules status`."""

    @property
    def keys(self) -> dict[str, bytes]:
        """The officers' public keys by name."""
        return {name: bytes.fromhex(key) for name, key in self.officers.items()}


@dataclass(frozen=True, slots=True)
class FraudConfig:
    """The settings in `fraud.toml`."""

    models: Path = Path("models")
    """Directory for the working copy of the models and their decision log."""
    books: Path | None = None
    """Path to books.toml, which identifies the books database and its network."""
    account: str = ""
    """The account that has your bank's `attester` role, or the network's `score` or `screening`
    role, as 40 hex digits. If empty, payments are assessed only after inclusion in a block.
    """
    keystore: KeySource | None = None
    """The key of `account`: a keystore's path, a `pkcs11:` URI or a `command:`."""
    password_file: Path | None = None
    """File that contains only the keystore's password."""
    listen: str = "127.0.0.1:7692"
    """Address of the health checks and `/metrics`, which have no TLS or authentication."""
    notice_from: int = 75
    """Score, in percent, at or above which a payment raises a fraud alert. One in a thousand
    legitimate payments reaches 75.
    """
    state: Path = Path("state/fraud.state")
    """File in which releases up to 0.5.0 saved account history. It is imported if the database has
    none. The service keeps its other local state in the same folder.
    """
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Minimum level to log."""
    trusted_until: str = ""
    """The `last decision` hash that `fraud models` printed before a person left or changed their
    key. Decisions up to that hash remain valid.
    """
    people: dict[str, str] = field(default_factory=dict)
    """The staff who may train and approve models. Maps each name to a public key, as printed by
    `tallystick keys new`.
    """
    rules: Path = Path("rules")
    """Directory for the working copy of each bank's monitoring rules and their decision log."""
    monitoring: tuple[MonitoredBank, ...] = ()
    """The banks that have monitoring rules."""
    screening_threshold: int = 80
    """Score, from 50 to 100, at or above which a name matches a sanctions list. A lower value
    misses fewer variants and raises more false positives.
    """
    screening_processes: int = 0
    """Further processes, up to 16, that search the sanctions lists for names. Each needs a core
    and its own copy of the lists.
    """
    thresholds: dict[str, str] = field(default_factory=dict)
    """The legal reporting threshold of each asset, such as `USD = "10000.00"`."""
    customers: Path | None = None
    """CSV or Parquet file with the columns `account` and `kind` (person or business)."""
    network: Path | None = None
    """Path of network.json, which lists the validators. Defaults to the path in books.toml."""
    token: Path | None = None
    """File with the access token for the validators. A bank's attester needs `read:own`, and
    `submit` to pause payments and freeze customers. A network-wide service needs `read:all`.
    Defaults to the token in books.toml.
    """
    require_payer_name: bool = True
    """If true, a payment gets no screening result unless its payer is in the payee directory."""
    require_payee_name: bool = True
    """If true, a payment gets no screening result unless every payee is named in the directory, a
    message or a credential.
    """
    screening_log: dict[str, str] = field(default_factory=dict)
    """By bank number: the hash of an entry that its log of signed screening decisions must have.
    `bank setup` or `fraud screening set-reviewers` maintains it.
    """

    @property
    def settings_log(self) -> Path:
        """The directory in which earlier releases kept the settings log."""
        return self.state.with_name(f"{self.state.name}.settings")

    @property
    def keys(self) -> dict[str, bytes]:
        """The public keys of the people who may sign model decisions, such as approvals, by
        name.
        """
        return {name: bytes.fromhex(key) for name, key in self.people.items()}


_EXPECTED: Final = {
    "listen": 'a string such as "127.0.0.1:7692"',
    "notice_from": "an integer percentage from 1 to 100, such as 75",
}


def load_config(path: Path) -> FraudConfig:
    """Load and validate fraud.toml. Raise `OperationalError` listing every problem found."""
    return load_settings(
        path, FraudConfig, _find_config_errors, normalize=_normalize_settings, expected=_EXPECTED
    )


def _normalize_settings(document: dict[str, Any]) -> dict[str, Any]:
    """Normalize settings that can be written in several ways: a percentage such as "75 %", and hex
    with a 0x prefix or in upper case.

    Percentages are written as in limits.toml.
    """

    def normalize_hex(text: object) -> object:
        return text.strip().lower().removeprefix("0x") if isinstance(text, str) else text

    settings = dict(document)
    for name in ("account", "trusted_until"):
        if name in settings:
            settings[name] = normalize_hex(settings[name])
    people = settings.get("people")
    if isinstance(people, dict):
        settings["people"] = {name: normalize_hex(key) for name, key in people.items()}
    monitored_banks = settings.get("monitoring")
    if isinstance(monitored_banks, list):
        for bank in monitored_banks:
            officers = bank.get("officers") if isinstance(bank, dict) else None
            if isinstance(officers, dict):
                bank["officers"] = {name: normalize_hex(key) for name, key in officers.items()}
                bank["trusted_until"] = normalize_hex(bank.get("trusted_until", ""))
    thresholds = settings.get("thresholds")
    if isinstance(thresholds, dict):
        settings["thresholds"] = {
            asset: str(amount) if type(amount) is int else amount
            for asset, amount in thresholds.items()
        }
    if percent_match := _PERCENT.fullmatch(str(settings.get("notice_from"))):
        settings["notice_from"] = int(percent_match[1])
    return settings


def _find_config_errors(config: FraudConfig) -> list[str]:
    """Return the configuration errors that type checking cannot detect."""
    errors = [
        f"people: the key of {name!r} must be {KEY_BYTES * 2} hex digits starting with 02 or 03"
        for name, key in config.people.items()
        if not PUBLIC_KEY.fullmatch(key)
    ]
    if len(set(config.people.values())) < len(config.people):
        errors.append(
            "people: two names have the same key, which would let one person approve their "
            "own model"
        )
    can_unlock = bool(config.password_file) or isinstance(config.keystore, ExternalKey)
    signing_settings = (config.account, config.keystore, can_unlock)
    if any(signing_settings) and not all(signing_settings):
        errors.append("account, keystore and password_file must be set together")
    if config.account and not _ACCOUNT.fullmatch(config.account):
        errors.append("account: must be 40 hex digits")
    if not 1 <= config.notice_from <= 100:
        errors.append(f"notice_from: must be a percentage from 1 to 100, not {config.notice_from}")
    if not 50 <= config.screening_threshold <= 100:
        errors.append(
            f"screening_threshold: must be from 50 to 100, not {config.screening_threshold}"
        )
    if not 0 <= config.screening_processes <= 16:
        errors.append(
            f"screening_processes: must be from 0 to 16, not {config.screening_processes}"
        )
    errors += _find_monitoring_errors(config.monitoring)
    return errors + find_address_errors("listen", config.listen)


def _find_monitoring_errors(banks: tuple[MonitoredBank, ...]) -> list[str]:
    errors = []
    for index, entry in enumerate(banks):
        context = f"monitoring[{index}]"
        if any(earlier_entry.bank == entry.bank for earlier_entry in banks[:index]):
            errors.append(f"{context}: bank {entry.bank} is listed twice")
        errors += [
            f"{context}.officers: the key of {name!r} must be {KEY_BYTES * 2} hex digits starting "
            "with 02 or 03"
            for name, key in entry.officers.items()
            if not PUBLIC_KEY.fullmatch(key)
        ]
        key_count = len(set(entry.officers.values()))
        if key_count < 2 or key_count < len(entry.officers):
            errors.append(
                f"{context}.officers: list at least two officers, each with a different key, "
                "because authors cannot activate their own rules"
            )
    return errors
