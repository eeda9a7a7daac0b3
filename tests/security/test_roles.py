"""What each kind of token may read at a node. `test_route_access` covers which routes it opens."""

import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web

from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.errors import InvariantError
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.app import HANDLERS, make_app
from tallystick.node.api.routes import ROUTES, observer_routes
from tallystick.server.http.https_server import ApiServer
from tests.security.stage import NOW_MS, OTHER, OWN, THIRD, Stage, transfer_of


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    with Stage(tmp_path_factory.mktemp("member")) as stage:
        accounts = stage.node.reader.accounts
        accounts[account_id(stage.parts.network.chain, ParticipantId(1), 0)] = accounts[OWN]
        yield stage


def test_a_member_that_lags_names_no_keys(member: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    behind = replace(member.node.status(), block_time_ms=NOW_MS - 60_000)
    monkeypatch.setattr(member.node, "status", lambda: behind)
    token = member.issuer.token("submit", 2)
    assert member.edge.call("GET", "/v1/banks/1/keys", token=token).code == "NOT_READY"


def test_a_customers_app_hears_another_banks_keys_and_nothing_else_of_it(member: Stage) -> None:
    token = member.issuer.token("submit read:accounts", 2, accounts=[OWN.hex()])
    reply = member.edge.call("GET", "/v1/banks/1/keys", token=token)
    assert (reply.status, sorted(reply.document)) == (200, ["bank", "keys", "threshold"])
    assert member.edge.call("GET", "/v1/banks/999/keys", token=token).code == "BAD_REQUEST"


def test_a_client_certificate_has_only_the_scopes_of_its_entry(member: Stage) -> None:
    body = json.dumps({"transactions": [member.settled.hex()]}).encode()
    kind, client = {"Content-Type": "application/json"}, member.principal_files
    assert member.edge.call("POST", "/v1/transactions", body, None, kind, client).status == 200
    assert member.edge.call("GET", f"/v1/accounts/{OWN.hex()}", client=client).code == "FORBIDDEN"


@pytest.mark.parametrize(
    ("name", "code"),
    [
        (f"account/{OWN.hex()}", None),
        (f"tier/{OWN.hex()}", None),
        ("rules", None),
        ("assets", None),
        ("asset/USD", None),
        (f"account/{THIRD.hex()}", "FOREIGN_ACCOUNT"),
        (f"tier/{THIRD.hex()}", "FOREIGN_ACCOUNT"),
        ("members", "FORBIDDEN"),
        ("role/compliance", "FORBIDDEN"),
        ("appointed/2", "FORBIDDEN"),
    ],
)
def test_a_token_bound_to_an_account_reads_only_the_records_behind_its_limits(
    member: Stage, name: str, code: str | None
) -> None:
    token = member.issuer.token("read:accounts", 2, accounts=[OWN.hex()])
    assert member.edge.call("GET", f"/v1/records?name={name}", token=token).code == code


@pytest.mark.control("PCI 7.3.3", "a server does not start if a route has no declared permissions")
async def test_a_route_without_a_declared_row_stops_the_start(tmp_path: Path) -> None:
    stage = Stage(tmp_path)

    async def hello(_: web.Request) -> web.Response:
        return web.Response(text="hello")

    stage.app.router.add_get("/v1/backdoor", hello, allow_head=False)
    server = ApiServer(stage.app, stage.context)
    with pytest.raises(InvariantError, match="missing from the route table"):
        await server.start("127.0.0.1", 0)
    await server.stop()


def test_a_row_without_a_handler_stops_the_start(tmp_path: Path) -> None:
    handlers = {name: handler for name, handler in HANDLERS.items() if name != "account"}
    with pytest.raises(InvariantError, match="has no handler"):
        make_app(Stage(tmp_path).parts, ROUTES, handlers)


@pytest.mark.control("AML supervisor", "a supervisor's node cannot submit transactions")
def test_an_observer_has_no_submit_route_at_all() -> None:
    assert all(route.method == "GET" for route in observer_routes())


@pytest.mark.parametrize(
    "path",
    ["/v1/accounts/{}", "/v1/receipts/{}/", "/v1/transactions/{}/", "/v1/absences/{}/"],
)
def test_a_foreign_account_is_not_read_by_its_neighbour(member: Stage, path: str) -> None:
    foreign = TRANSACTION.decode(member.foreign)
    path = path.format(OTHER.hex()) + ("" if "accounts" in path else foreign.id.hex())
    if "absences" in path:
        path += f"?digest={'00' * 32}&valid_until_ms={NOW_MS}"
    reply = member.edge.call("GET", path, token=member.issuer.token("read:own", 2))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    assert member.edge.call("GET", path, token=member.issuer.token("read:own", 3)).status == 200


def test_of_many_ids_the_used_ones_are_told_to_their_bank_alone(member: Stage) -> None:
    settled = TRANSACTION.decode(member.settled)
    path, body = f"/v1/accounts/{OWN.hex()}/ids", {"ids": ["00" * 32, settled.id.hex()]}
    content = json.dumps(body).encode()
    reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 2))
    said = {"used": [settled.id.hex()], "complete": True, "transactions": [], "bundles": []}
    assert json.loads(reply.body) == said
    reply = member.edge.call("POST", f"{path}?receipts=yes", content, member.issuer.token("read:own", 2))  # fmt: skip
    told = json.loads(reply.body)
    assert (told["transactions"], len(told["bundles"])) == ([member.settled.hex()], 1)
    reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 3))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    for ids in ([], ["0"], ["00" * 32] * 2_049):
        content = json.dumps({"ids": ids}).encode()
        reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 2))
        assert (reply.status, reply.code) == (400, "BAD_REQUEST")


def test_the_receiver_of_a_payment_reads_its_receipt_too_and_a_third_bank_does_not(
    member: Stage,
) -> None:
    settled = TRANSACTION.decode(member.settled)
    path = f"/v1/receipts/{OWN.hex()}/{settled.id.hex()}"
    assert member.edge.call("GET", path, token=member.issuer.token("read:own", 3)).status == 200
    third = member.edge.call("GET", path, token=member.issuer.token("read:own", 4))
    assert (third.status, third.code) == (403, "FOREIGN_ACCOUNT")


@pytest.mark.parametrize("path", ["/v1/receipts/{}/{}", "/v1/transactions/{}/{}"])
def test_an_app_that_pays_for_one_account_reads_its_own_payments_and_no_more(
    member: Stage, path: str
) -> None:
    """The app already received these receipts when it paid. If it got a 403 after a lost response,
    it would pay again.
    """
    settled, foreign = TRANSACTION.decode(member.settled), TRANSACTION.decode(member.foreign)
    mine, theirs = (
        path.format(OWN.hex(), settled.id.hex()),
        path.format(OTHER.hex(), foreign.id.hex()),
    )
    unused = path.format(OTHER.hex(), "00" * 32)

    def ask_as(scopes: str, account: bytes, bank: int, wanted: str) -> tuple[int, str | None]:
        token = member.issuer.token(scopes, bank, accounts=[account.hex()])
        reply = member.edge.call("GET", wanted, token=token)
        return reply.status, reply.code

    app = "submit read:accounts"
    assert ask_as(app, OWN, 2, mine) == (200, None)
    assert ask_as(app, OWN, 2, path.format(OWN.hex(), "00" * 32)) == (404, "NOT_FOUND")
    for other in (theirs, unused):
        assert ask_as(app, OWN, 2, other) == (403, "FOREIGN_ACCOUNT")
    assert ask_as(app, OTHER, 3, mine) == (200, None)  # the payee's token
    assert ask_as(app, THIRD, 2, mine) == (403, "FOREIGN_ACCOUNT")  # same bank as the payer
    assert ask_as("read:accounts", OWN, 2, mine) == (403, "FORBIDDEN")


def test_the_payees_token_does_not_read_a_payment_that_did_not_settle(
    member: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    rejected = (Status.REJECTED, True, RejectReason.INSUFFICIENT_FUNDS.number)
    monkeypatch.setattr(member.node.reader, "said", rejected)
    path = f"/v1/receipts/{OWN.hex()}/{TRANSACTION.decode(member.settled).id.hex()}"
    token = member.issuer.token("submit read:accounts", 3, accounts=[OTHER.hex()])
    assert member.edge.call("GET", path, token=token).code == "FOREIGN_ACCOUNT"


def test_reading_own_without_a_participant_owns_nothing(member: Stage) -> None:
    path = f"/v1/accounts/{OWN.hex()}"
    reply = member.edge.call("GET", path, token=member.issuer.token("read:own"))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")


def test_the_core_is_told_for_whom_a_principal_may_submit(member: Stage) -> None:
    foreign = transfer_of(THIRD, OWN, 77)
    reply = member.edge.submit(member.issuer.token("submit", 2), foreign)
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    assert member.node.seen[-1][2] == 2
    member.edge.submit(member.issuer.token("submit"), foreign)
    assert member.node.seen[-1][2] is None


def test_an_unlisted_client_certificate_ends_the_connection(member: Stage) -> None:
    with pytest.raises((ssl.SSLError, http.client.HTTPException, OSError)):
        member.edge.call("GET", "/v1/status", client=member.stranger_files)


def test_a_bad_token_is_refused_even_beside_a_good_certificate(member: Stage) -> None:
    reply = member.edge.call("GET", "/v1/status", token="a.b.c", client=member.principal_files)
    assert (reply.status, reply.code) == (401, "UNAUTHENTICATED")


@pytest.mark.control("PCI 4.2.1", "client connections require TLS 1.3")
@pytest.mark.control("PCI 2.2.7", "operator connections to a node require TLS 1.3")
def test_a_client_that_speaks_an_older_tls_is_refused(member: Stage) -> None:
    context = member.edge.context()
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    connection = http.client.HTTPSConnection("127.0.0.1", member.edge.port, context=context)
    with pytest.raises((ssl.SSLError, OSError)):
        connection.request("GET", "/healthz")


def test_metrics_open_on_loopback_only_when_the_configuration_says_so(tmp_path: Path) -> None:
    from dataclasses import replace

    from tallystick.server.http.access_control import AccessControl

    stage = Stage(tmp_path)
    parts = replace(stage.parts, gate=AccessControl(None, {}, metrics_open_on_loopback=True))
    stage.server = ApiServer(make_app(parts, ROUTES), stage.context)
    with stage:
        reply = stage.edge.call("GET", "/metrics")
        assert reply.status == 200
        assert b"tallystick_height 1.0" in reply.body
        assert stage.edge.call("GET", "/v1/status").status == 401
