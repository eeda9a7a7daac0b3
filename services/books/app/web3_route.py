"""The Ethereum JSON-RPC route of the books API, which `tallystick.web3.Provider` reads from."""

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BooksDependencies, get_viewer
from tallystick.services.books.api.query_parameters import parse_min_height
from tallystick.services.books.app.routes import READERS
from tallystick.services.books.ethereum.rpc_handler import RpcHandler

ETHEREUM: Final = Route(
    "ethereum",
    "POST",
    "/v1/ethereum",
    READERS,
    "Query the data that you may read through Ethereum JSON-RPC. Assets appear as ERC-20 "
    "contracts, and payments as their transactions.",
    None,
)


def build_ethereum_handlers(dependencies: BooksDependencies) -> Mapping[str, Handler]:
    """Return the handler for the `ETHEREUM` route, keyed by route name."""
    rpc_handler = RpcHandler(dependencies.books, dependencies.block_watcher, dependencies.version)

    async def handle_rpc(request: web.Request) -> web.Response:
        body = await request.read()
        response_body = await rpc_handler.handle_message(
            get_viewer(request), body, parse_min_height(request)
        )
        return web.Response(body=response_body, content_type="application/json")

    return {ETHEREUM.name: handle_rpc}
