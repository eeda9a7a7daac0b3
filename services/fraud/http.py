"""HTTP server of the fraud service: scoring, health checks and metrics."""

from typing import Final

import msgspec
from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest

from tallystick.network.wire.errors import OperationalError, Refused
from tallystick.network.wire.score_request import PATH, Question
from tallystick.server.process.metrics import ProcessMetrics
from tallystick.services.fraud.health import FraudServiceStatus
from tallystick.services.fraud.score_requests import ScoreRequestHandler

REQUEST_BYTES_MAX: Final = 2**20
_QUESTION: Final = msgspec.msgpack.Decoder(Question)


class FraudHttpServer:
    """The fraud service's HTTP server."""

    def __init__(
        self, progress: FraudServiceStatus, answers: ScoreRequestHandler | None, listen: str
    ) -> None:
        """Create the server. `answers` is None if the service has no signing key."""
        self._progress, self._answers, self._listen = progress, answers, listen
        self._registry = CollectorRegistry()
        self._registry.register(progress)
        ProcessMetrics(self._registry)
        self._runner: web.AppRunner | None = None

    @property
    def address(self) -> str:
        return f"http://{self._listen}"

    def app(self) -> web.Application:
        """Return the aiohttp application with all routes."""
        app = web.Application(client_max_size=REQUEST_BYTES_MAX)
        app.add_routes(
            [
                web.post(PATH, self._asked),
                web.get("/healthz", self._healthz),
                web.get("/readyz", self._readyz),
                web.get("/metrics", self._metrics),
            ]
        )
        return app

    async def start(self) -> None:
        """Start listening. Raise `OperationalError` if the address cannot be bound."""
        self._runner = web.AppRunner(self.app(), access_log=None)
        await self._runner.setup()
        host, _, port = self._listen.rpartition(":")
        try:
            await web.TCPSite(self._runner, host.strip("[]"), int(port)).start()
        except OSError as error:
            raise OperationalError(f"listen: {self._listen}: {error.strerror}") from None

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    async def _asked(self, request: web.Request) -> web.Response:
        """Handle a msgpack-encoded `Question` and respond with signed attestations, possibly fewer
        than requested.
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
            said = await self._answers.scores(asked.payments, asked.now_ms)
        except (msgspec.DecodeError, Refused) as error:
            return web.json_response({"error": str(error)}, status=400)
        except OperationalError as error:
            return web.json_response({"error": str(error)}, status=503)
        self._progress.answered += len(said)
        return web.Response(body=msgspec.msgpack.encode(said), content_type="application/msgpack")

    async def _healthz(self, _: web.Request) -> web.Response:
        return web.json_response({"status": "ok"})

    async def _readyz(self, _: web.Request) -> web.Response:
        """Respond with 200 while the service is following the books database, otherwise 503 with
        the reason.
        """
        now = self._progress
        document = {"ready": not now.missing, "missing": now.missing, "height": now.height}
        return web.json_response(document, status=503 if now.missing else 200)

    async def _metrics(self, _: web.Request) -> web.Response:
        return web.Response(body=generate_latest(self._registry), content_type="text/plain")
