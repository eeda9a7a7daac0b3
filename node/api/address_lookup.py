"""Confirms that an Ethereum address belongs to an account, so that a wallet can check an untrusted
server's address lookup.

An address belongs to an account if its key alone can spend from the account, or if the account was
opened with only that key (docs/guides/web3.md). The client supplies both values and learns nothing
else about the account.
"""

import re
from typing import Final

from aiohttp import web

from tallystick.network.ethereum.addresses import derive_address
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused, bad_request_error
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import AccountId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import ChangeBank, OpenAccount
from tallystick.network.wire.transactions.banks import BankAction
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import DEPENDENCIES
from tallystick.node.api.receipt_reads import read_receipt
from tallystick.node.api.route_terms import ANYBODY_KNOWN
from tallystick.node.api.signed_reads import is_restricted
from tallystick.server.http.parameters import parse_path_bytes
from tallystick.server.http.route import RouteTable

_POSITION_PATTERN: Final = re.compile(r"([0-9]{1,13})-([0-9]{1,7})")

ROUTES: Final = RouteTable()


@ROUTES.add(
    "address",
    "GET /v1/accounts/{account}/addresses/{address}",
    ANYBODY_KNOWN,
    query={
        "opened": (
            "The ledger position of the transaction that opened the account, such as "
            "48210-17. Used if the account's key has since been replaced."
        )
    },
    refusals=(RejectReason.BAD_REQUEST, RejectReason.NOT_FOUND, RejectReason.BELOW_SNAPSHOT),
)
async def check_account_address(request: web.Request) -> schemas.AddressResponse:
    """Check whether an Ethereum address belongs to an account. The address belongs to the account
    if the address's key alone can spend from the account, or if the account was opened with only
    that key.
    """
    account = AccountId(parse_path_bytes(request, "account", 20))
    eth_address = parse_path_bytes(request, "address", 20)
    record = request.app[DEPENDENCIES].node.reader.account(account)
    belongs = record is not None and (
        eth_address == account
        or (record.threshold == 1 and eth_address in map(derive_address, record.keys))
        or await _was_opened_with_address(request, account, eth_address)
    )
    return schemas.AddressResponse(account=account.hex(), address=eth_address.hex(), fits=belongs)


async def _was_opened_with_address(
    request: web.Request, account: AccountId, eth_address: bytes
) -> bool:
    """Return whether the account was opened with the Ethereum address's key as its only key.

    The query parameter `opened` gives the ledger position of the opening transaction. Returns False
    if it is absent.
    """
    position_text = request.query.get("opened")
    if position_text is None:
        return False
    position = _POSITION_PATTERN.fullmatch(position_text)
    if position is None:
        raise bad_request_error(
            "The parameter `opened` must be a ledger position (block height and index), such "
            "as 48210-17."
        )
    reader = request.app[DEPENDENCIES].node.reader
    height, index = int(position[1]), int(position[2])
    try:
        receipt = await read_receipt(request, reader, height, index)
    except Refused:
        # Which positions exist would reveal the block's size. Whether it is stored is public.
        if is_restricted(request) and reader.block(height) is not None:
            return False
        raise
    transaction = TRANSACTION.decode(receipt.transaction)
    if isinstance(transaction, OpenAccount):
        opened_account = receipt.outcome.opened
    elif isinstance(transaction, ChangeBank) and transaction.action == BankAction.ADMIT:
        opened_account = account_id(transaction.chain, ParticipantId(transaction.bank), 0)
    else:
        return False
    if receipt.outcome.status != Status.SETTLED or opened_account != account:
        return False
    key_addresses = [derive_address(key) for key in transaction.keys]
    return key_addresses == [eth_address]
