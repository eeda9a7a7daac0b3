"""HTTP server of the fraud service: scoring, health checks and metrics."""

from typing import Final

import msgspec
from aiohttp import web

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.score_request import PATH, Question
from tallystick.server.http.health_server import HealthServer
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.score_requests import ScoreRequestHandler

REQUEST_BYTES_MAX: Final = 2**20
_QUESTION: Final = msgspec.msgpack.Decoder(Question)


class FraudHttpServer(HealthServer):
    """The fraud service's HTTP server."""

    def __init__(
        self, progress: FraudServiceStatus, answers: ScoreRequestHandler | None, listen: str
    ) -> None:
        """Create the fraud service's HTTP server.

        `answers` handles scoring requests. It is None if the service has no signing key.
        """
        super().__init__(listen, progress, REQUEST_BYTES_MAX)
        self._progress, self._answers = progress, answers

    def readiness(self) -> tuple[list[str], dict[str, object]]:
        """Return the reasons why the service is not ready, if any, and the block height that it has
        processed.
        """
        return self._progress.missing, {"height": self._progress.height}

    def app(self) -> web.Application:
        """Return the aiohttp application, with the scoring route added."""
        app = super().app()
        app.router.add_post(PATH, self._asked)
        return app

    async def _asked(self, request: web.Request) -> web.Response:
        """Handle a node's msgpack-encoded request to score payments, and respond with signed
        scores. Some payments may be left unscored.
        """
        if self._answers is None or not self._progress.is_level:
            why = (
                "still catching up with the ledger"
                if self._answers
                else "no signing account and key are configured in fraud.toml"
            )
            return web.json_response({"error": why}, status=503)
        try:
            asked = _QUESTION.decode(await request.read())
            said = await self._answers.scores(
                asked.payments, asked.now_ms, asked.assess, asked.required
            )
        except (msgspec.DecodeError, Refused) as error:
            return web.json_response({"error": str(error)}, status=400)
        except OperationalError as error:
            return web.json_response({"error": str(error)}, status=503)
        self._progress.answered += len(said)
        return web.Response(body=msgspec.msgpack.encode(said), content_type="application/msgpack")
