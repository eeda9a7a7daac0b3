"""HTTP server of the fraud service: scoring, health checks and metrics."""

from typing import Final, cast

import msgspec
from aiohttp import web

from tallystick.common.errors import OperationalError
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.score_request import PATH, Question
from tallystick.server.http.health_server import SERVER, HealthServer
from tallystick.server.http.route import RouteTable
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.score_requests import WAIT_SHARE, ScoreRequestHandler

REQUEST_BYTES_MAX: Final = 2**20
_REQUEST_DECODER: Final = msgspec.msgpack.Decoder(Question)
ROUTES: Final = RouteTable()


class FraudHttpServer(HealthServer):
    def __init__(
        self, status: FraudServiceStatus, score_handler: ScoreRequestHandler | None, listen: str
    ) -> None:
        """Create the fraud service's HTTP server.

        `score_handler` handles scoring requests. It is None if the service has no signing key.
        """
        super().__init__(listen, status, REQUEST_BYTES_MAX)
        self.routes = (*self.routes, *ROUTES)
        self.status, self.score_handler = status, score_handler

    def check_readiness(self) -> tuple[list[str], dict[str, object]]:
        """Return the reasons why the service is not ready, if any, the block height that it has
        processed, and its connections.
        """
        status = self.status
        validators = {
            "connected": status.connected_validator_count,
            "total": len(status.validators),
        }
        fields = {"height": status.height, "validators": validators, "standby": status.is_standby}
        return status.instance_causes, fields

    def list_ledger_causes(self) -> list[str]:
        """Return why no validator is connected, if none is."""
        return self.status.connection_causes


@ROUTES.add("scores", f"POST {PATH}", None)
async def score_payments(request: web.Request) -> web.Response:
    """Handle a node's msgpack-encoded request to score payments, and respond with signed
    assessments. Some payments may be left unscored.
    """
    server = cast("FraudHttpServer", request.app[SERVER])
    if server.score_handler is None or server.status.is_standby:
        reason = (
            "this instance is a standby, or is still catching up with the ledger"
            if server.score_handler
            else "no signing account and key are configured in fraud.toml"
        )
        return web.json_response({"error": reason}, status=503)
    try:
        score_request = _REQUEST_DECODER.decode(await request.read())
        scores = await server.score_handler.score_payments(
            score_request.payments,
            score_request.now_ms,
            score_request.required,
            WAIT_SHARE * score_request.wait_ms / 1_000,
            score_request.payee_credentials,
            failed=set(),
        )
    except (msgspec.DecodeError, Refused) as error:
        return web.json_response({"error": str(error)}, status=400)
    except OperationalError as error:
        return web.json_response({"error": str(error)}, status=503)
    server.status.answered += len(scores)
    return web.Response(body=msgspec.msgpack.encode(scores), content_type="application/msgpack")
