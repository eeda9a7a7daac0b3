"""Tells which keys a bank's root account has today, so that payers can check what the bank has signed.

Whoever asks hears the keys and how many of them must sign, and nothing else of the account.
"""

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS
from tallystick.node.api.diagnostics import lag


async def root_keys(request: web.Request) -> web.Response:
    """Route `root_keys`. It never answers 404, by which wallets know a release without this route."""
    parts = request.app[PARTS]
    banks = {str(each.id): each.id for each in parts.network.genesis.participants}
    bank = banks.get(request.match_info["bank"])
    if bank is None:
        raise Refused(RejectReason.BAD_REQUEST, "bank is a participant's number in genesis.")
    record = parts.node.reader.account(account_id(parts.network.chain, bank, 0))
    if record is None or lag(parts.node.status(), parts.now_ms(), parts.ready_lag_ms):
        raise Refused(RejectReason.NOT_READY, "This node may have missed a change of keys.")
    model = schemas.RootKeysResponse(
        bank=bank, keys=[key.hex() for key in record.keys], threshold=record.threshold
    )
    return web.Response(text=model.model_dump_json(), content_type="application/json")
