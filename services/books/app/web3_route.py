"""The Ethereum JSON-RPC route of the books API, which `tallystick.web3.Provider` reads from."""

from typing import Final

from aiohttp import web

from tallystick.services.books.api.dependencies import get_viewer
from tallystick.services.books.api.query_parameters import parse_min_height
from tallystick.services.books.api.route_table import BooksRouteTable
from tallystick.services.books.api.route_terms import READERS
from tallystick.services.books.ethereum.rpc_handler import RpcHandler

RPC_HANDLER: Final = web.AppKey("rpc_handler", RpcHandler)
ROUTES: Final = BooksRouteTable()


@ROUTES.add("ethereum", "POST /v1/ethereum", READERS)
async def handle_rpc(request: web.Request) -> web.Response:
    """Query the data that you may read through Ethereum JSON-RPC. Assets appear as ERC-20
    contracts, and payments as their transactions.
    """
    body = await request.app[RPC_HANDLER].handle_message(
        get_viewer(request), await request.read(), parse_min_height(request)
    )
    return web.Response(body=body, content_type="application/json")


(ETHEREUM,) = ROUTES
