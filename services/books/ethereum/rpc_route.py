"""The Ethereum JSON-RPC route of the books API, which `tallystick.web3.Provider` reads from."""

from collections.abc import Mapping
from typing import Final

from aiohttp import web

from tallystick.server.http.middleware import Handler
from tallystick.server.http.route import Route
from tallystick.services.books.api.dependencies import BooksDependencies, viewer_in
from tallystick.services.books.api.query_parameters import min_height
from tallystick.services.books.api.routes import READERS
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


def ethereum_handlers(parts: BooksDependencies) -> Mapping[str, Handler]:
    """Return the handler for the `ETHEREUM` route, keyed by route name."""
    answering = RpcHandler(parts.books, parts.watch, parts.version)

    async def answer(request: web.Request) -> web.Response:
        body = await request.read()
        found = await answering.answer(viewer_in(request), body, min_height(request))
        return web.Response(body=found, content_type="application/json")

    return {ETHEREUM.name: answer}
