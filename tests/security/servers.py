"""Runs every HTTP server of the product on loopback, for the route access test."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

from aiohttp import web
from prometheus_client import CollectorRegistry

from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.server.http.https_server import ApiServer
from tallystick.services.books.api.app import HANDLERS, make_books_app
from tallystick.services.books.api.routes import ROUTES
from tallystick.services.books.api.viewer_scopes import viewer_of
from tallystick.services.books.cases.filing import file_alerts
from tallystick.services.books.database import open_database
from tallystick.services.books.ethereum import server as web3
from tallystick.services.books.ethereum.rpc_handler import RpcHandler
from tallystick.services.books.ethereum.rpc_route import ETHEREUM, ethereum_handlers
from tallystick.services.books.web import TokenSignIn
from tallystick.services.books.web.routes import add_pages
from tallystick.services.fraud import http as fraud
from tallystick.services.fraud.health import FraudServiceStatus as FraudProgress
from tallystick.services.iso.api import ApiParts, make_iso_app
from tallystick.services.relay import health as relay
from tallystick.services.relay.publisher import RelayStatus as RelayProgress
from tests.books.ledgers import ALDER, CEDAR
from tests.books.noticed import noticed_town
from tests.books.stage import BooksStage
from tests.books.visitor import SECRET
from tests.security.edge import Edge
from tests.security.stage import OWN, THIRD, Stage
from tests.unit.services.iso.gateway.stage import Hub

GATEWAY_SUBJECT = "alder-gateway"


@dataclass(frozen=True)
class Server:
    """A running server, and the payment that requests to it are about."""

    app: web.Application
    connect: Callable[[], HTTPConnection]
    token: Callable[..., str]
    """Signs a token: `(scope, participant, **claims)`."""
    bank: int
    account: bytes
    """The payer, at `bank`."""
    other_bank: int
    other_account: bytes
    """Neither of them is a party to the payment."""
    values: Mapping[str, str] = field(default_factory=dict)
    """Values for the parameters in paths."""
    stage: Stage | BooksStage | None = None

    def routes(self) -> set[str]:
        """Return what the application really serves. HEAD is left out where it is the GET
        handler.
        """
        handlers = {
            (each.method, each.resource.canonical): each.handler
            for each in self.app.router.routes()
        }
        return {
            f"{method} {path}"
            for (method, path), handler in handlers.items()
            if method != "HEAD" or handlers.get(("GET", path)) != handler
        }


class _Nodes:
    """What the pages read from the nodes. No request in this test gets as far as paying."""

    async def reviewers(self, bank: int, token: str) -> list[bytes]:
        return []


@contextmanager
def all_servers(folder: Path) -> Iterator[dict[str, Server]]:
    """Start all servers. Those that read the books share one database and one event loop."""
    for name in ("node", "observer", "books", "gateway"):
        (folder / name).mkdir()
    with ExitStack() as stack:
        node = stack.enter_context(Stage(folder / "node"))
        observer = stack.enter_context(Stage(folder / "observer", observer=True))
        servers = {"node": _node(node), "observer": _node(observer)}
        yield servers | _beside_books(folder, stack)


def _node(stage: Stage) -> Server:
    accounts = stage.node.reader.accounts
    accounts[account_id(stage.parts.network.chain, ParticipantId(1), 0)] = accounts[OWN]
    values = {
        "id": TRANSACTION.decode(stage.settled).id.hex(),
        "height": "1",
        "address": OWN.hex(),
        "key": "02" * 33,
        "bank": "1",
        "signed": stage.settled.hex(),
    }
    connect = _over_tls(stage.edge)
    return Server(stage.app, connect, stage.issuer.token, 2, OWN, 4, THIRD, values, stage)


def _beside_books(folder: Path, stack: ExitStack) -> dict[str, Server]:
    story = noticed_town()
    stage = stack.enter_context(BooksStage(folder / "books", story.town))
    stage.run(stage.database.write(story.write_notices))
    stage.run(file_alerts(stage.books, story.town.now_ms))
    values = {
        "id": story.outcomes["abroad"].id.hex(),
        "place": str(story.place("abroad")),
        "digest": story.outcomes["waits"].digest.hex(),
        "commitment": "00" * 32,
        "number": "1",
        "table": "alerts",
        "payee": "00" * 16,
        "name": "books.css",
        "uetr": "00000000-0000-4000-8000-000000000000",
    }
    parties = ALDER, story.alice.account, CEDAR, story.town.root(CEDAR).account

    def served(app: web.Application) -> Server:
        server = ApiServer(app, stage.context)
        port = stage.run(server.start("127.0.0.1", 0))
        stack.callback(lambda: stage.run(server.stop()))
        connect = _over_tls(Edge("127.0.0.1", port, stage.certificate))
        return Server(app, connect, stage.token, *parties, values, stage)

    def plain(app: web.Application) -> Server:
        runner = web.AppRunner(app)
        stage.run(runner.setup())
        stage.run(web.TCPSite(runner, "127.0.0.1", 0).start())
        stack.callback(lambda: stage.run(runner.cleanup()))
        host, port = runner.addresses[0]
        return Server(app, lambda: HTTPConnection(host, port), stage.token, *parties)

    answering = RpcHandler(stage.books, stage.parts.watch, "0")
    newest = lambda: stage.books.ask(lambda look: look.as_of)  # noqa: E731
    return {
        "books": served(_books_with_pages(stage)),
        "web3": served(web3.make_app(stage.front, answering, CollectorRegistry())),
        "gateway": served(_gateway(folder / "gateway", stage, stack)),
        "fraud": plain(fraud.FraudHttpServer(FraudProgress(is_level=True), None, "").app()),
        "relay": plain(relay.RelayHttpServer(RelayProgress(waits=""), "", newest).app()),
    }


def _books_with_pages(stage: BooksStage) -> web.Application:
    """Return the application as `books run` assembles it."""
    parts = replace(stage.parts, registry=CollectorRegistry())
    handlers = {**HANDLERS, **ethereum_handlers(parts)}
    app = make_books_app(parts, stage.front, (*ROUTES, ETHEREUM), handlers)
    sign_in = TokenSignIn(stage.credentials.tokens, viewer_of)
    add_pages(app, stage.books, sign_in, SECRET, "UTC", stage.clock.now_ms, _Nodes())
    return app


def _gateway(folder: Path, stage: BooksStage, stack: ExitStack) -> web.Application:
    """Return the gateway of Alder Bank. Its own token has expired: only the subject matters."""
    hub = Hub(folder, open_database(f"sqlite:///{folder / 'books.sqlite'}"))
    stage.run(hub.start())
    stack.callback(hub.vault.close)
    stack.callback(lambda: stage.run(hub.database.close()))
    token_file = folder / "gateway.jwt"
    token_file.write_text(stage.token("submit read:own", ALDER, sub=GATEWAY_SUBJECT, exp=1) + "\n")
    workers = hub.intake, hub.inbox, hub.answers, hub.working, hub.watch
    parts = ApiParts(ALDER, hub.database, *workers, CollectorRegistry(), 1, token_file)

    async def handover(_: web.Request) -> web.Response:
        """Replace the handler that authenticates other banks by their encrypted envelopes."""
        return web.Response(status=204)

    return make_iso_app(parts, stage.front, handover)


def _over_tls(edge: Edge) -> Callable[[], HTTPConnection]:
    context = edge.context()
    return lambda: HTTPSConnection(edge.host, edge.port, timeout=edge.timeout_s, context=context)
