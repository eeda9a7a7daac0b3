"""What each kind of token may read at a node. `test_route_access` covers which routes it opens."""

import http.client
import json
import ssl
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from aiohttp import web

from tallystick.common.errors import InvariantError
from tallystick.network.proofs.receipts import Status
from tallystick.network.wire.genesis import account_id
from tallystick.network.wire.ids import ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions.codec import TRANSACTION
from tallystick.node.api.app import make_app
from tallystick.node.api.routes import ROUTES, observer_routes
from tallystick.server.http.https_server import ApiServer
from tests.security.api_harness import NOW_MS, OTHER, OWN, THIRD, NodeApiHarness, signed_transfer


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeApiHarness]:
    with NodeApiHarness(tmp_path_factory.mktemp("member")) as harness:
        accounts = harness.node.reader.accounts
        accounts[account_id(harness.parts.network.chain, ParticipantId(1), 0)] = accounts[OWN]
        yield harness


def test_lagging_validator_does_not_serve_bank_keys(
    member: NodeApiHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    stale_status = replace(member.node.status(), block_time_ms=NOW_MS - 60_000)
    monkeypatch.setattr(member.node, "status", lambda: stale_status)
    token = member.issuer.token("submit", 2)
    assert member.edge.call("GET", "/v1/banks/1/keys", token=token).code == "NOT_READY"


def test_customer_token_reads_only_keys_of_other_bank(member: NodeApiHarness) -> None:
    token = member.issuer.token("submit read:accounts", 2, accounts=[OWN.hex()])
    reply = member.edge.call("GET", "/v1/banks/1/keys", token=token)
    assert (reply.status, sorted(reply.document)) == (
        200,
        [
            "bank",
            "credential_signer",
            "issuer_account",
            "keys",
            "name",
            "settlement_account",
            "threshold",
        ],
    )
    assert member.edge.call("GET", "/v1/banks/999/keys", token=token).code == "BAD_REQUEST"


def test_keys_of_admitted_bank_are_served(member: NodeApiHarness) -> None:
    token, accounts = member.issuer.token("submit", 77), member.node.reader.accounts
    assert member.edge.call("GET", "/v1/banks/77/keys", token=token).code == "BAD_REQUEST"
    accounts[account_id(member.parts.network.chain, ParticipantId(77), 0)] = accounts[OWN]
    assert member.edge.call("GET", "/v1/banks/77/keys", token=token).document["bank"] == 77


@pytest.mark.parametrize(
    ("name", "is_customer", "is_readable"),
    [
        ("banks", True, True),
        ("banks", False, True),
        ("recovery/1", False, True),
        ("recovery/1", True, False),
        ("departure/77", False, True),
        ("departure/1", False, False),
    ],
)
def test_bank_records_require_authorized_token(
    member: NodeApiHarness, name: str, is_customer: bool, is_readable: bool
) -> None:
    claims = {"accounts": [OWN.hex()]} if is_customer else {}
    token = member.issuer.token("read:accounts" if is_customer else "read:own", 77, **claims)
    reply = member.edge.call("GET", f"/v1/records?name={name}", token=token)
    assert reply.status == (200 if is_readable else 403)


def test_client_certificate_has_only_configured_scopes(member: NodeApiHarness) -> None:
    body = json.dumps({"transactions": [member.settled.hex()]}).encode()
    headers, client = {"Content-Type": "application/json"}, member.principal_files
    assert member.edge.call("POST", "/v1/transactions", body, None, headers, client).status == 200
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
def test_account_token_reads_only_limit_related_records(
    member: NodeApiHarness, name: str, code: str | None
) -> None:
    token = member.issuer.token("read:accounts", 2, accounts=[OWN.hex()])
    assert member.edge.call("GET", f"/v1/records?name={name}", token=token).code == code


@pytest.mark.control("PCI 7.3.3", "a server does not start if a route has no declared permissions")
async def test_undeclared_route_prevents_startup(tmp_path: Path) -> None:
    harness = NodeApiHarness(tmp_path)

    async def hello(_: web.Request) -> web.Response:
        return web.Response(text="hello")

    harness.app.router.add_get("/v1/backdoor", hello, allow_head=False)
    server = ApiServer(harness.app, harness.context)
    with pytest.raises(InvariantError, match="missing from the route table"):
        await server.start("127.0.0.1", 0)
    await server.stop()


def test_route_declared_twice_prevents_startup(tmp_path: Path) -> None:
    public_copy = replace(next(route for route in ROUTES if route.name == "account"), scopes=None)
    with pytest.raises(InvariantError, match="duplicate method and path"):
        make_app(NodeApiHarness(tmp_path).parts, (*ROUTES, public_copy))


@pytest.mark.control("AML regulator", "a regulator's node cannot submit transactions")
def test_observer_has_only_get_routes() -> None:
    assert all(route.method == "GET" for route in observer_routes())


@pytest.mark.parametrize(
    "path",
    ["/v1/accounts/{}", "/v1/receipts/{}/", "/v1/transactions/{}/", "/v1/absences/{}/"],
)
def test_bank_cannot_read_account_of_another_bank(member: NodeApiHarness, path: str) -> None:
    foreign = TRANSACTION.decode(member.foreign)
    path = path.format(OTHER.hex()) + ("" if "accounts" in path else foreign.id.hex())
    if "absences" in path:
        path += f"?digest={'00' * 32}&valid_until_ms={NOW_MS}"
    reply = member.edge.call("GET", path, token=member.issuer.token("read:own", 2))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    assert member.edge.call("GET", path, token=member.issuer.token("read:own", 3)).status == 200


def test_used_ids_are_visible_only_to_own_bank(member: NodeApiHarness) -> None:
    settled = TRANSACTION.decode(member.settled)
    path, body = f"/v1/accounts/{OWN.hex()}/ids", {"ids": ["00" * 32, settled.id.hex()]}
    content = json.dumps(body).encode()
    reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 2))
    expected = {"used": [settled.id.hex()], "complete": True, "transactions": [], "bundles": []}
    assert json.loads(reply.body) == expected | {"from_height": None, "statements": []}
    reply = member.edge.call(
        "POST", f"{path}?receipts=yes", content, member.issuer.token("read:own", 2)
    )
    document = json.loads(reply.body)
    assert (document["transactions"], len(document["bundles"])) == ([member.settled.hex()], 1)
    reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 3))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    for ids in ([], ["0"], ["00" * 32] * 2_049):
        content = json.dumps({"ids": ids}).encode()
        reply = member.edge.call("POST", path, content, member.issuer.token("read:own", 2))
        assert (reply.status, reply.code) == (400, "BAD_REQUEST")


def test_payees_bank_reads_receipt_but_third_bank_cannot(
    member: NodeApiHarness,
) -> None:
    settled = TRANSACTION.decode(member.settled)
    path = f"/v1/receipts/{OWN.hex()}/{settled.id.hex()}"
    assert member.edge.call("GET", path, token=member.issuer.token("read:own", 3)).status == 200
    third_bank_reply = member.edge.call("GET", path, token=member.issuer.token("read:own", 4))
    assert (third_bank_reply.status, third_bank_reply.code) == (403, "FOREIGN_ACCOUNT")


@pytest.mark.parametrize("path", ["/v1/receipts/{}/{}", "/v1/transactions/{}/{}"])
def test_account_token_reads_only_own_payments(member: NodeApiHarness, path: str) -> None:
    """The app already received these receipts when it paid. If it got a 403 after a lost response,
    it would pay again.
    """
    settled, foreign = TRANSACTION.decode(member.settled), TRANSACTION.decode(member.foreign)
    own_path, foreign_path = (
        path.format(OWN.hex(), settled.id.hex()),
        path.format(OTHER.hex(), foreign.id.hex()),
    )
    unused_path = path.format(OTHER.hex(), "00" * 32)

    def get_as(scopes: str, account: bytes, bank: int, request_path: str) -> tuple[int, str | None]:
        token = member.issuer.token(scopes, bank, accounts=[account.hex()])
        reply = member.edge.call("GET", request_path, token=token)
        return reply.status, reply.code

    app_scopes = "submit read:accounts"
    assert get_as(app_scopes, OWN, 2, own_path) == (200, None)
    assert get_as(app_scopes, OWN, 2, path.format(OWN.hex(), "00" * 32)) == (404, "NOT_FOUND")
    for other_path in (foreign_path, unused_path):
        assert get_as(app_scopes, OWN, 2, other_path) == (403, "FOREIGN_ACCOUNT")
    assert get_as(app_scopes, OTHER, 3, own_path) == (200, None)  # the payee's token
    assert get_as(app_scopes, THIRD, 2, own_path) == (
        403,
        "FOREIGN_ACCOUNT",
    )  # same bank as the payer
    assert get_as("read:accounts", OWN, 2, own_path) == (403, "FORBIDDEN")


def test_payee_token_cannot_read_rejected_payment(
    member: NodeApiHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    rejected = (Status.REJECTED, True, RejectReason.INSUFFICIENT_FUNDS.number)
    monkeypatch.setattr(member.node.reader, "outcome_fields", rejected)
    path = f"/v1/receipts/{OWN.hex()}/{TRANSACTION.decode(member.settled).id.hex()}"
    token = member.issuer.token("submit read:accounts", 3, accounts=[OTHER.hex()])
    assert member.edge.call("GET", path, token=token).code == "FOREIGN_ACCOUNT"


def test_read_own_scope_without_participant_grants_no_access(member: NodeApiHarness) -> None:
    path = f"/v1/accounts/{OWN.hex()}"
    reply = member.edge.call("GET", path, token=member.issuer.token("read:own"))
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")


def test_submission_passes_callers_bank_to_core(member: NodeApiHarness) -> None:
    foreign = signed_transfer(THIRD, OWN, 77)
    reply = member.edge.submit(member.issuer.token("submit", 2), foreign)
    assert (reply.status, reply.code) == (403, "FOREIGN_ACCOUNT")
    assert member.node.submissions[-1][2] == 2
    member.edge.submit(member.issuer.token("submit"), foreign)
    assert member.node.submissions[-1][2] is None


def test_unlisted_client_certificate_closes_connection(member: NodeApiHarness) -> None:
    with pytest.raises((ssl.SSLError, http.client.HTTPException, OSError)):
        member.edge.call("GET", "/v1/status", client=member.stranger_files)


def test_invalid_token_is_refused_despite_valid_certificate(member: NodeApiHarness) -> None:
    reply = member.edge.call("GET", "/v1/status", token="a.b.c", client=member.principal_files)
    assert (reply.status, reply.code) == (401, "UNAUTHENTICATED")


@pytest.mark.control("PCI 4.2.1", "client connections require TLS 1.3")
@pytest.mark.control("PCI 2.2.7", "operator connections to a node require TLS 1.3")
def test_tls_1_2_client_is_refused(member: NodeApiHarness) -> None:
    context = member.edge.create_ssl_context()
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    connection = http.client.HTTPSConnection("127.0.0.1", member.edge.port, context=context)
    with pytest.raises((ssl.SSLError, OSError)):
        connection.request("GET", "/healthz")


def test_metrics_are_open_on_loopback_when_configured(tmp_path: Path) -> None:
    from dataclasses import replace

    from tallystick.server.http.access_control import AccessControl

    harness = NodeApiHarness(tmp_path)
    parts = replace(harness.parts, gate=AccessControl(None, {}, metrics_open_on_loopback=True))
    harness.server = ApiServer(make_app(parts, ROUTES), harness.context)
    with harness:
        reply = harness.edge.call("GET", "/metrics")
        assert reply.status == 200
        assert b"tallystick_height 1.0" in reply.body
        assert harness.edge.call("GET", "/v1/status").status == 401
