"""Issues an access token that an operator asks for, with the issuer key in their folder."""

import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from tallystick.common.errors import OperationalError
from tallystick.deploy.credentials.tokens import issue_token, load_issuer, validate_token_accounts
from tallystick.network.wire import bounds
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_from_json, genesis_hash
from tallystick.network.wire.ids import ParticipantId
from tallystick.server.auth.tokens import Scope, parse_known_scopes
from tallystick.wallet.errors import BadFile
from tallystick.wallet.transport.descriptor_file import read_bank_descriptor


class IssuedToken(NamedTuple):
    """An access token, with the claims that the operator needs to track or revoke it."""

    token: str
    id: str
    expires_s: int
    bank: ParticipantId | None
    accounts: Sequence[str]


def issue_access_token(
    folder: Path,
    subject: str,
    scope_names: Sequence[str],
    participant: str,
    days: int,
    account_ids: list[str],
) -> IssuedToken:
    """Return a new token, or raise `OperationalError`. `participant` is a name, a number or ""."""
    scopes = parse_known_scopes(scope_names)
    if len(scopes) != len(set(scope_names)):
        valid_scopes = ", ".join(valid_scope.value for valid_scope in Scope)
        raise OperationalError(
            f"--scope must be one of {valid_scopes}; got {', '.join(scope_names)}"
        )
    try:
        accounts = validate_token_accounts(account_ids, scopes)
    except ValueError as error:
        raise OperationalError(str(error)) from None
    if not 1 <= len(subject) <= 128:
        raise OperationalError("--subject must be 1 to 128 characters long")
    genesis = _load_genesis(folder)
    bank = _resolve_participant(folder, genesis, participant) if participant else None
    chain = chain_of(genesis_hash(genesis))
    key = load_issuer(folder / "tokens")
    expires_s = time.time_ns() // 1_000_000_000 + days * 86_400
    token_id = secrets.token_hex(16)
    access_token = issue_token(key, chain, subject, scopes, bank, expires_s, accounts, token_id)
    return IssuedToken(access_token, token_id, expires_s, bank, accounts)


def _load_genesis(folder: Path) -> Genesis:
    path = folder / "genesis.json"
    try:
        with path.open("rb") as file:
            return genesis_from_json(file.read(bounds.GENESIS_FILE_BYTES_MAX + 1))
    except OSError as error:
        hint = ""
        if isinstance(error, FileNotFoundError):
            hint = ". Was this directory created by `tallystick network init`?"
        raise OperationalError(f"{path}: {error.strerror}{hint}") from None
    except Refused as refusal:
        raise OperationalError(f"{path} is not a genesis file: {refusal.detail}") from None


def _resolve_participant(folder: Path, genesis: Genesis, name_or_id: str) -> ParticipantId:
    """Return the id of a founder, or of the later bank that owns `folder`."""
    banks = Banks.of(genesis)
    with suppress(BadFile):
        owner = read_bank_descriptor(folder / "descriptor.json", genesis)
        if name_or_id in (owner.name, str(owner.participant)):
            return owner.participant
    if (bank := banks.find(name_or_id)) is None:
        raise OperationalError(
            f"there is no participant {name_or_id!r}; genesis lists {banks.describe()}"
        )
    return bank.id
