"""The options of `tallystick compliance init`, and the fraud.toml that they produce."""

import json
import os
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from tallystick.common.errors import OperationalError
from tallystick.common.key_source import ExternalKey, parse_key_source
from tallystick.services.fraud.config import FraudConfig, load_config

KEYSTORE: Final = "attester.json"
PASSWORD_FILE: Final = "attester.password"  # noqa: S105  # a file name

_TEMPLATE: Final = """\
# The fraud service of {bank_name}. Paths are relative to this file. Restart it after a change.
books = {books}
network = {network}
token = {token}
listen = {listen}

# The account that has the bank's attester role.
account = "{account}"
{key_settings}

# A payment whose payer is not in the payee directory has no screening result.
require_payer_name = true
require_payee_name = true

# The legal reporting threshold of each asset.
[thresholds]
{thresholds}
# The keys that sign models and monitoring rules. An author cannot approve their own work. The
# bank's root key is the author of the first model and of the starter rules.
[people]
{people}
[[monitoring]]
bank = {bank}

[monitoring.officers]
{people}"""


@dataclass(frozen=True, slots=True)
class SetupOptions:
    """The command line of `compliance init`. An empty value means that the option is absent."""

    config: Path
    network: Path
    """The network file, or its folder."""
    own_token: Path
    """The token with which set-up runs."""
    officers: dict[str, str]
    lists: dict[str, str]
    embargoes: list[str]
    thresholds: dict[str, str]
    books: Path | None
    service_token: Path | None
    attester_key: str
    listen: str
    if_missing: str
    train_model: bool


def render_config(
    options: SetupOptions, bank: int, bank_name: str, root_key: bytes, account: bytes
) -> str:
    """Return the text of a new fraud.toml."""
    if not options.officers:
        raise OperationalError(
            "name at least one compliance officer with --officer NAME=PUBLIC_KEY; each officer "
            "creates their key with `tallystick keys new`"
        )
    if bank_name in options.officers:
        raise OperationalError(f"--officer: {bank_name!r} is the bank's name; use the person's")
    token = options.service_token or options.own_token
    if not token.is_file():
        raise OperationalError(
            f"{token} does not exist; pass the fraud service's token with --service-token FILE"
        )
    network = options.network / "network.json" if options.network.is_dir() else options.network
    paths = {
        "books": options.books or network.parent / "books" / "books.toml",
        "network": network,
        "token": token,
    }
    if not paths["books"].is_file():
        raise OperationalError(
            f"{paths['books']} does not exist; pass your books.toml with --books"
        )
    folder = options.config.parent.resolve()
    relative_paths = {
        name: _quote(os.path.relpath(path.parent.resolve() / path.name, folder))
        for name, path in paths.items()
    }
    return _TEMPLATE.format(
        **relative_paths,
        bank=bank,
        bank_name=_quote(bank_name),
        listen=_quote(options.listen or FraudConfig().listen),
        account=account.hex(),
        key_settings=_render_key_settings(options.attester_key),
        thresholds=_render_table({code.upper(): text for code, text in options.thresholds.items()}),
        people=_render_table({bank_name: root_key.hex()} | options.officers),
    )


def parse_config(text: str, path: Path) -> FraudConfig:
    """Validate the text of a fraud.toml as if it were at `path`, without creating that file."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, suffix=".toml") as draft:
        draft.write(text)
        draft.flush()
        try:
            return load_config(path.with_name(Path(draft.name).name))
        except OperationalError as error:
            raise OperationalError(str(error).replace(Path(draft.name).name, path.name)) from None


def check_options_match(options: SetupOptions, config: FraudConfig) -> None:
    """Raise `OperationalError` if an option contradicts an existing fraud.toml, which is never
    rewritten.
    """

    def is_other_file(option: Path | None, setting: Path | None) -> bool:
        return option is not None and (setting is None or option.resolve() != setting.resolve())

    def is_other_key(option: str) -> bool:
        if not isinstance(config.keystore, ExternalKey):
            return True
        return config.keystore.uri != _parse_attester_key(option).uri

    conflicts = {
        "--officer": any(
            config.people.get(name) != key.lower().removeprefix("0x")
            for name, key in options.officers.items()
        ),
        "--threshold": any(
            config.thresholds.get(code.upper()) != text for code, text in options.thresholds.items()
        ),
        "--books": is_other_file(options.books, config.books),
        "--service-token": is_other_file(options.service_token, config.token),
        "--attester-key": bool(options.attester_key) and is_other_key(options.attester_key),
        "--listen": options.listen not in ("", config.listen),
    }
    if names := [name for name, differs in conflicts.items() if differs]:
        raise OperationalError(
            f"{options.config} exists and differs from {', '.join(names)}; edit that file, or "
            "pass another with --config"
        )
    if not config.account:
        raise OperationalError(
            f"{options.config} exists, but has no `account`; pass a new file with --config"
        )


def _parse_attester_key(text: str) -> ExternalKey:
    key = parse_key_source(text)
    if not isinstance(key, ExternalKey):
        raise OperationalError(
            "--attester-key must be a pkcs11: URI or a command:; omit it to create a keystore"
        )
    return key


def _render_key_settings(attester_key: str) -> str:
    if attester_key:
        return f"keystore = {_quote(_parse_attester_key(attester_key).uri)}"
    return f"keystore = {_quote(KEYSTORE)}\npassword_file = {_quote(PASSWORD_FILE)}"


def _render_table(values: dict[str, str]) -> str:
    return "".join(f"{_quote(name)} = {_quote(value)}\n" for name, value in values.items())


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)
