"""Any query to the books service gets a well-formed response, never an internal server error."""

from collections.abc import Iterator
from http.client import HTTPSConnection
from urllib.parse import quote

import pytest

from localnet.waiting import TIMEOUT_S
from tallystick.server.auth.tokens import Scope
from tallystick.services.books.app.routes import ROUTES
from tests.books.harness import BooksHarness
from tests.books.ledgers import EverydayScenario, build_everyday_scenario
from tests.security.raw_client import Reply

UNUSUAL_VALUES = (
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
def scenario() -> EverydayScenario:
    return build_everyday_scenario()


@pytest.fixture(scope="module")
def harness(
    scenario: EverydayScenario, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BooksHarness]:
    with BooksHarness(tmp_path_factory.mktemp("books"), scenario.fake_ledger) as running:
        yield running


@pytest.fixture(scope="module")
def connection(harness: BooksHarness) -> Iterator[HTTPSConnection]:
    """One connection shared by all requests, because a handshake takes longer than a request."""
    edge = harness.edge
    https = HTTPSConnection(
        edge.host, edge.port, timeout=TIMEOUT_S, context=edge.create_ssl_context()
    )
    yield https
    https.close()


def http_get(connection: HTTPSConnection, path: str, token: str) -> Reply:
    connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    return Reply(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read())


PATHS = {
    (name, route.scopes == {Scope.COMPLIANCE}): route.path
    for route in ROUTES
    if route.method == "GET" and not route.is_streaming
    for name in route.query
}
"""Maps each parameter to a path that accepts it, separately for the officers' routes."""


@pytest.mark.parametrize(("name", "for_officers"), sorted(PATHS))
def test_unusual_parameters_never_cause_server_error(
    harness: BooksHarness,
    connection: HTTPSConnection,
    scenario: EverydayScenario,
    name: str,
    for_officers: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("tallystick.services.books.api.block_waiters.WAIT_S", 0.01)
    path = PATHS[name, for_officers].format(
        account=scenario.bob.account.hex(),
        id="ab" * 32,
        place="14-0",
        commitment="cd" * 32,
        table="alerts",
        batch="ef" * 32,
    )
    is_for_banks = path == "/v1/payees" or path.startswith("/v1/approval")
    token = harness.bank(scenario.bob) if is_for_banks else harness.supervisor
    if for_officers:
        token = harness.token("read:own compliance", scenario.bob.bank)
    for value in UNUSUAL_VALUES:
        reply = http_get(connection, f"{path}?{name}={quote(value)}", token)
        assert reply.status in (200, 400, 404, 503), (value, reply.body)
        if reply.status != 200:
            assert reply.code in ("BAD_REQUEST", "BAD_FIELD", "NOT_FOUND", "NOT_READY"), value
        assert b"payments_1" not in reply.body or "payments_1" in value


@pytest.mark.parametrize("value", UNUSUAL_VALUES)
def test_unusual_paths_return_400_or_404(
    harness: BooksHarness, connection: HTTPSConnection, value: str
) -> None:
    for path in (
        f"/v1/accounts/{quote(value, safe='')}/history",
        f"/v1/payments/{quote(value, safe='')}",
        f"/v1/receipts/{quote(value, safe='')}/{quote(value, safe='')}",
    ):
        reply = http_get(connection, path, harness.supervisor)
        assert reply.status in (400, 404), (path, reply.body)
        assert reply.code in ("BAD_REQUEST", "NOT_FOUND")


@pytest.mark.parametrize("value", UNUSUAL_VALUES)
def test_unusual_last_event_id_never_causes_server_error(
    harness: BooksHarness, value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallystick.services.books.api.block_waiters.WAIT_S", 0.01)
    if not value.isprintable() or not value.isascii():
        return  # cannot be sent in a header
    headers = {"Last-Event-ID": value}
    reply = harness.edge.call("HEAD", "/v1/stream", token=harness.supervisor, headers=headers)
    assert reply.status in (200, 400, 503)


def test_min_height_is_accepted_as_parameter_or_header(
    harness: BooksHarness, scenario: EverydayScenario
) -> None:
    height = scenario.fake_ledger.ledger.height
    path = f"/v1/accounts/{scenario.bob.account.hex()}/balances"
    assert harness.get(f"{path}?min_height={height}", harness.supervisor).status == 200
    headers = {"Tallystick-Min-Height": str(height)}
    assert harness.get(path, harness.supervisor, headers).status == 200
    assert harness.get(path, harness.supervisor, {"Tallystick-Min-Height": "soon"}).status == 400
