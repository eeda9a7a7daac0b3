"""Says whether an account is found at an Ethereum address, for wallets that look addresses up at a server which they do not trust alone.

An address is an account's if its key can spend from it alone, or if it was opened with that one key (docs/guides/web3.md). Whoever asks names both, and hears
nothing else of the account.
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
    """Route `address`."""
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
    """Whether the transaction that the query names has opened the account with the key of this address, and no other."""
    text = request.query.get("opened")
    if text is None:
        return False
    place = _PLACE.fullmatch(text)
    if place is None:
        raise Refused(RejectReason.BAD_REQUEST, "opened is a place such as 48210-17.")
    reader = request.app[PARTS].node.reader
    found = await request.app[TURNS].receipt(reader, int(place[1]), int(place[2]))
    opening = TRANSACTION.decode(found.transaction)
    return (
        isinstance(opening, OpenAccount)
        and (found.outcome.status, found.outcome.opened) == (Status.SETTLED, account)
        and [address_of(key) for key in opening.keys] == [wanted]
    )
