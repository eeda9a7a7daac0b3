"""Serves the current keys of a bank's root account and credential signer, so that payers can verify
the bank's signatures, and confirms whether a given key belongs to any other account.

The responses contain only public keys, signing thresholds and the accounts at which a bank is paid.
"""

import re
from typing import Final

from aiohttp import web

from tallystick.network.proofs.bank_records import BANKS_KEY, decode_banks
from tallystick.network.proofs.control_records import bank_role_key
from tallystick.network.proofs.governance_records import (
    CREDENTIAL_SIGNER,
    ISSUER,
    ROLE,
    SETTLEMENT_ACCOUNT,
)
from tallystick.network.wire.bank_directory import Banks
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.diagnostics import find_lag_reasons
from tallystick.node.api.ports import Ledger
from tallystick.node.api.route_terms import ANYBODY_KNOWN
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import RouteTable

_BANK_PATTERN: Final = re.compile("0|[1-9][0-9]{0,9}")

ROUTES: Final = RouteTable(
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_READY), served_by_observer=False
)


@ROUTES.add("root_keys", "GET /v1/banks/{bank}/keys", ANYBODY_KNOWN)
async def get_root_keys(request: web.Request) -> schemas.RootKeysResponse:
    """Get a bank's settlement account, and the current keys and signing thresholds of its root
    account and credential signer. The response has no proof.
    """
    dependencies = request.app[DEPENDENCIES]
    reader = dependencies.node.reader
    bank_text = request.match_info["bank"]
    status = dependencies.node.status()
    is_lagging = bool(find_lag_reasons(status, dependencies.now_ms(), dependencies.ready_lag_ms))
    is_number = _BANK_PATTERN.fullmatch(bank_text) is not None and int(bank_text) < 2**32
    bank = ParticipantId(int(bank_text) if is_number else 0)
    root_id = account_id(dependencies.network.chain, bank, 0)
    root_account = reader.account(root_id) if is_number else None
    # A node that is behind may not have seen the bank's admission yet.
    if not is_number or (root_account is None and not is_lagging):
        raise bad_request_error(
            "The parameter `bank` must be the number of a bank of this network."
        )
    if root_account is None or is_lagging:
        raise Refused(
            RejectReason.NOT_READY,
            "This node is not caught up with the network, so its copy of the bank's keys may "
            "be out of date. Try another node.",
        )
    banks = Banks.of(dependencies.network.genesis, decode_banks(reader.record(BANKS_KEY)))
    return schemas.RootKeysResponse(
        bank=bank,
        name=banks.name_of(bank),
        keys=[key.hex() for key in root_account.keys],
        threshold=root_account.threshold,
        credential_signer=_find_credential_signer(reader, bank),
        settlement_account=(_find_role_holder(reader, bank, SETTLEMENT_ACCOUNT) or root_id).hex(),
        issuer_account=(_find_role_holder(reader, bank, ISSUER) or root_id).hex(),
    )


def _find_role_holder(reader: Ledger, bank: int, role: str) -> AccountId | None:
    record = reader.record(bank_role_key(bank, role))
    holder = None if record is None else AccountId(ROLE.decode_trusted(record).holder)
    return None if holder is None or reader.account(holder) is None else holder


def _find_credential_signer(reader: Ledger, bank: int) -> schemas.SigningKeys | None:
    holder_id = _find_role_holder(reader, bank, CREDENTIAL_SIGNER)
    holder = None if holder_id is None else reader.account(holder_id)
    if holder is None:
        return None
    return schemas.SigningKeys(keys=[key.hex() for key in holder.keys], threshold=holder.threshold)


@ROUTES.add("account_key", "GET /v1/accounts/{account}/keys/{key}", ANYBODY_KNOWN)
async def check_account_key(request: web.Request) -> schemas.AccountKeyResponse:
    """Check whether a public key is one of an account's current keys. The response has no proof.

    An account that does not exist has no keys.
    """
    dependencies = request.app[DEPENDENCIES]
    account = parse_path_bytes(request, "account", 20)
    key = parse_path_bytes(request, "key", 33)
    status = dependencies.node.status()
    if find_lag_reasons(status, dependencies.now_ms(), dependencies.ready_lag_ms):
        raise Refused(
            RejectReason.NOT_READY,
            "This node is not caught up with the network, so its copy of the account's keys may "
            "be out of date. Try another node.",
        )
    record = dependencies.node.reader.account(account)
    return schemas.AccountKeyResponse(is_current=record is not None and key in record.keys)
