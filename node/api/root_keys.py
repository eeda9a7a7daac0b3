"""Serves the current keys of a bank's root account, so that payers can verify the bank's
signatures.

The response contains only the keys and the signing threshold.
"""

from aiohttp import web

from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.node.api import schemas
from tallystick.node.api.dependencies import PARTS
from tallystick.node.api.diagnostics import lag


async def root_keys(request: web.Request) -> web.Response:
    """Respond with the keys of a bank's root account. Never responds with 404, because wallets take
    that to mean an older node without this route.
    """
    parts = request.app[PARTS]
    banks = {str(each.id): each.id for each in parts.network.genesis.participants}
    bank = banks.get(request.match_info["bank"])
    if bank is None:
        raise Refused(
            RejectReason.BAD_REQUEST,
            "The parameter `bank` must be the number of a participant in the genesis document.",
        )
    record = parts.node.reader.account(account_id(parts.network.chain, bank, 0))
    if record is None or lag(parts.node.status(), parts.now_ms(), parts.ready_lag_ms):
        raise Refused(
            RejectReason.NOT_READY,
            "This node is not caught up with the network, so its copy of the bank's keys may "
            "be out of date. Try another node.",
        )
    model = schemas.RootKeysResponse(
        bank=bank, keys=[key.hex() for key in record.keys], threshold=record.threshold
    )
    return web.Response(text=model.model_dump_json(), content_type="application/json")
