"""Calls the node's read handlers with a fake request."""

import json
from types import MappingProxyType, SimpleNamespace
from typing import Any
from urllib.parse import urlencode

from yarl import URL

from tallystick.network.wire.errors import Refused
from tallystick.node.api.dependencies import DEPENDENCIES, SCHEDULER, Network
from tallystick.node.api.routes import ROUTES
from tallystick.node.runtime.scheduler import Scheduler
from tallystick.server.auth.tokens import Principal, Scope
from tallystick.server.http.middleware import PRINCIPAL
from tests.unit.node.core.controls_network import SHOP, ControlsNetwork
from tests.unit.node.core.review_network import BANK

HANDLERS = {route.name: route.handler for route in ROUTES}

FOREIGN = "FOREIGN_ACCOUNT"


class FakeRequest(dict[object, Principal]):
    """The parts of an HTTP request that the handlers read."""

    body = b""
    headers = MappingProxyType({})

    async def read(self) -> bytes:
        return self.body


class ApiCaller:
    """Calls the node's handlers on a test network's ledger."""

    def __init__(self) -> None:
        self.harness = harness = ControlsNetwork()
        self.reader = harness.reader
        own_scopes, account_scopes = frozenset({Scope.READ_OWN}), frozenset({Scope.READ_ACCOUNTS})
        self.callers = {
            "bank": Principal("", own_scopes, BANK),
            "payer": Principal("", account_scopes, BANK, frozenset({harness.customer})),
            "shop": Principal("", account_scopes, SHOP, frozenset({harness.root(SHOP)})),
            "shop's bank": Principal("", own_scopes, SHOP),
            "stranger": Principal("", own_scopes, 0),
            "supervisor": Principal("", frozenset({Scope.READ_ALL}), None),
        }

    async def get(self, route: str, who: str, id_: bytes = b"", **query: str) -> Any:
        """Return the response about the customer's account, or the code of the refusal."""
        request = FakeRequest({PRINCIPAL: self.callers[who]})
        node, network = SimpleNamespace(reader=self.reader), Network(self.harness.genesis)
        parts = SimpleNamespace(
            node=node, network=network, waits=lambda *_: False, confidential=False, id_lookup=None
        )
        request.app = {DEPENDENCIES: parts, SCHEDULER: Scheduler()}
        request.match_info = {
            "account": query.pop("of", self.harness.customer.hex()),
            "id": id_.hex(),
        }
        request.query = URL(f"/?{urlencode(query)}").query
        request.body = json.dumps({"ids": [id_.hex()]}).encode()
        try:
            return json.loads((await HANDLERS[route](request)).body)
        except Refused as error:
            return error.reason.code

    async def allowed_callers(self, route: str, id_: bytes = b"", **query: str) -> set[str]:
        responses = {caller: await self.get(route, caller, id_, **query) for caller in self.callers}
        assert {result for result in responses.values() if isinstance(result, str)} <= {
            FOREIGN,
            "FORBIDDEN",
        }
        return {caller for caller, response in responses.items() if not isinstance(response, str)}
