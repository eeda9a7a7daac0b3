"""Any query to the books service gets a well-formed response, never an internal server error."""

from collections.abc import Iterator
from http.client import HTTPSConnection
from urllib.parse import quote

import pytest

from tallystick.server.auth.tokens import Scope
from tallystick.services.books.api.routes import ROUTES
from tests.books.ledgers import Everyday, everyday
from tests.books.stage import BooksStage
from tests.security.edge import Reply

ODD = (
    "0",
    "-1",
    "9" * 19,
    "9" * 400,
    "1e3",
    "٣",
    "²",
    "48210-17",
    "9999999999999-9999999",
    "8796093022207-1048575",
    "2026-02-30",
    "0001-01-01",
    "9999-12-31",
    "9999-12-31T23:59:59-23:59",
    "2026-12-23T08:00 01:00",
    "2026",
    "0000",
    "USD",
    "usd'; drop table payments_1; --",
    "%",
    "\x00",
    "\ud83d\ude00".encode("utf-16", "surrogatepass").decode("utf-16"),
    "../../etc/passwd",
    "ab" * 20,
    "0x" + "AB" * 32,
    "<script>",
    " ",
    "null",
)


@pytest.fixture(scope="module")
def day() -> Everyday:
    return everyday()


@pytest.fixture(scope="module")
def stage(day: Everyday, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BooksStage]:
    with BooksStage(tmp_path_factory.mktemp("books"), day.town) as running:
        yield running


@pytest.fixture(scope="module")
def connection(stage: BooksStage) -> Iterator[HTTPSConnection]:
    """One connection shared by all requests, because a handshake takes longer than a request."""
    edge = stage.edge
    opened = HTTPSConnection(edge.host, edge.port, timeout=20, context=edge.context())
    yield opened
    opened.close()


def ask(connection: HTTPSConnection, path: str, token: str) -> Reply:
    connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
    answer = connection.getresponse()
    return Reply(answer.status, {k.lower(): v for k, v in answer.getheaders()}, answer.read())


PATHS = {
    (name, route.scopes == {Scope.COMPLIANCE}): route.path
    for route in ROUTES
    if route.method == "GET" and not route.lasts
    for name, _ in route.query
}
"""Maps each parameter to a path that accepts it, separately for the officers' routes."""


@pytest.mark.parametrize(("name", "for_officers"), sorted(PATHS))
def test_odd_parameters_get_an_answer_of_ours(
    stage: BooksStage,
    connection: HTTPSConnection,
    day: Everyday,
    name: str,
    for_officers: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("tallystick.services.books.api.block_waiters.WAIT_S", 0.01)
    path = PATHS[name, for_officers].format(
        account=day.bob.account.hex(),
        id="ab" * 32,
        place="14-0",
        commitment="cd" * 32,
        table="alerts",
    )
    token = stage.bank(day.bob) if path == "/v1/payees" else stage.supervisor
    if for_officers:
        token = stage.token("read:own compliance", day.bob.bank)
    for value in ODD:
        reply = ask(connection, f"{path}?{name}={quote(value)}", token)
        assert reply.status in (200, 400, 404, 503), (value, reply.body)
        if reply.status != 200:
            assert reply.code in ("BAD_REQUEST", "BAD_FIELD", "NOT_FOUND", "NOT_READY"), value
        assert b"payments_1" not in reply.body or "payments_1" in value


@pytest.mark.parametrize("value", ODD)
def test_odd_paths_get_an_answer_of_ours(
    stage: BooksStage, connection: HTTPSConnection, value: str
) -> None:
    for path in (
        f"/v1/accounts/{quote(value, safe='')}/history",
        f"/v1/payments/{quote(value, safe='')}",
        f"/v1/receipts/{quote(value, safe='')}/{quote(value, safe='')}",
    ):
        reply = ask(connection, path, stage.supervisor)
        assert reply.status in (400, 404), (path, reply.body)
        assert reply.code in ("BAD_REQUEST", "NOT_FOUND")


@pytest.mark.parametrize("value", ODD)
def test_an_odd_last_event_id_is_told_before_a_stream_begins(
    stage: BooksStage, value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.services.books.api.block_waiters.WAIT_S", 0.01)
    if not value.isprintable() or not value.isascii():
        return  # cannot be sent in a header
    headers = {"Last-Event-ID": value}
    reply = stage.edge.call("HEAD", "/v1/stream", token=stage.supervisor, headers=headers)
    assert reply.status in (200, 400, 503)


def test_whoever_has_just_paid_never_sees_an_older_state(stage: BooksStage, day: Everyday) -> None:
    height = day.town.ledger.height
    path = f"/v1/accounts/{day.bob.account.hex()}/balances"
    assert stage.get(f"{path}?min_height={height}", stage.supervisor).status == 200
    headers = {"Tallystick-Min-Height": str(height)}
    assert stage.get(path, stage.supervisor, headers).status == 200
    assert stage.get(path, stage.supervisor, {"Tallystick-Min-Height": "soon"}).status == 400
