"""Confirms that an Ethereum address belongs to an account, so that a wallet can check an untrusted
server's address lookup.

An address belongs to an account if its key alone can spend from the account, or if the account was
opened with only that key (docs/guides/web3.md). The client supplies both values and learns nothing
else about the account.
"""

import re
from typing import Final

from aiohttp import web

from tallystick.network.ethereum.addresses import address_of
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS, TURNS
from tallystick.server.http.parameters import path_bytes

_PLACE: Final = re.compile(r"([0-9]{1,13})-([0-9]{1,7})")


async def address(request: web.Request) -> web.Response:
    """Respond with whether the Ethereum address in the path belongs to the account."""
    account = AccountId(path_bytes(request, "account", 20))
    wanted = path_bytes(request, "address", 20)
    record = request.app[PARTS].node.reader.account(account)
    fits = record is not None and (
        wanted == account
        or (record.threshold == 1 and wanted in map(address_of, record.keys))
        or await _opened_with(request, account, wanted)
    )
    model = schemas.AddressResponse(account=account.hex(), address=wanted.hex(), fits=fits)
    return web.Response(text=model.model_dump_json(), content_type="application/json")


async def _opened_with(request: web.Request, account: AccountId, wanted: bytes) -> bool:
    """Return whether the account was opened with the Ethereum address's key as its only key.

    The query parameter `opened` gives the ledger position of the opening transaction. Returns False
    if it is absent.
    """
    text = request.query.get("opened")
    if text is None:
        return False
    place = _PLACE.fullmatch(text)
    if place is None:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `opened` must be a ledger position (block height and index), such "
            "as 48210-17.",
        )
    reader = request.app[PARTS].node.reader
    found = await request.app[TURNS].receipt(reader, int(place[1]), int(place[2]))
    opening = TRANSACTION.decode(found.transaction)
    return (
        isinstance(opening, OpenAccount)
        and (found.outcome.status, found.outcome.opened) == (Status.SETTLED, account)
        and [address_of(key) for key in opening.keys] == [wanted]
    )
