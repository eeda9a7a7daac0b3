"""Tests that pack the npm package, install it in an empty directory and use it to pay on four real
nodes.
"""

import json
import re
import socket
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

import verifier
from tallystick import LocalSigner
from tallystick.common.token_copies import derive_node_token
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.network.proofs.json_format import receipt_from_bytes, receipt_to_bytes
from tallystick.network.proofs.verifier import verify_receipt
from tallystick.network.transport.tls import create_tls_identity
from tallystick.network.wire.genesis import genesis_to_json
from tallystick.server.http.client_levels import read_client_protocol_level
from tallystick.testing import RunningNetwork
from tallystick.wallet.core.payment_request import PaymentRequest
from tallystick.wallet.core.required_level import describe_required_upgrade
from tests.networks import run_network
from tests.verifier.npm_package import app, run_command
from vectors.examples import ExampleNetwork, example_payment
from vectors.receipts import ReceiptBuilder
from vectors.receipts_v2 import (
    HELD,
    OVER_LIMIT_FINDINGS,
    QUEUED,
    make_receipt_v2,
    make_unknown_kind_receipt,
)

__all__ = ["app"]  # fixtures

ROOT = Path(__file__).resolve().parent.parent.parent


@pytest.fixture(scope="module")
def network(app: Path) -> Iterator[RunningNetwork]:
    with run_network(app / "tallystick-demo") as running:
        running.start_books()
        running.fund(running.account("bank-a"), "100.00")
        yield running


def test_readme_example_pays_request_once(app: Path, network: RunningNetwork) -> None:
    example = re.findall(
        r"```js\n(.*?)```", (app / "node_modules/tallystick/README.md").read_text(), re.DOTALL
    )[0]
    assert len(example.strip().splitlines()) == 3
    (app / "pay.js").write_text(
        example.replace("console.log(", "console.log(JSON.stringify(").replace("));", ")));")
    )
    with (
        network.blocking_wallet("bank-b") as shop,
        network.blocking_wallet("bank-a") as python_wallet,
    ):
        text = str(shop.request("12.50", "USD", "order-1001"))
        first, repeated = (
            json.loads(run_command("node", "pay.js", text, folder=app)) for _ in range(2)
        )
        assert (first["status"], first["before"], first["amount"]) == ("SETTLED", False, "12.50")
        assert (repeated["status"], repeated["before"], repeated["place"]) == (
            "SETTLED",
            True,
            first["place"],
        )
        assert python_wallet.pay_request(text).settled_before  # type: ignore[union-attr]
        receipt = receipt_from_bytes(first["receipt"].encode())
        assert verify_receipt(receipt, network.file.genesis, payee=shop.account, amount="12.50").ok


LEVEL_SCRIPT = """
import { open as openInNode } from "tallystick";
import { open as openInBrowser } from "./node_modules/tallystick/browser.mjs";
import { readFileSync } from "node:fs";
const [request, account] = process.argv.slice(2);
await (await openInNode("tallystick-demo", { as: "bank-d" })).payRequest(request);
globalThis.fetch = async (_, { headers }) => {
  console.log(JSON.stringify(headers));
  process.exit(0);
};
const genesis = readFileSync("tallystick-demo/genesis.json", "utf8");
const options = { genesis, nodes: ["https://node.invalid"], token: "t", secret: "11".repeat(32), account };
await (await openInBrowser(options)).payRequest(request);
"""


def test_requests_report_newest_level_in_node_and_browser(
    app: Path, network: RunningNetwork
) -> None:
    (app / "level.js").write_text(LEVEL_SCRIPT)
    with network.blocking_wallet("bank-b") as shop, network.blocking_wallet("bank-d") as bank:
        request = str(shop.request("1.00", "USD", "order-level"))
        headers = json.loads(
            run_command("node", "level.js", request, bank.account.hex(), folder=app)
        )
        report = bank.list_outdated_clients(NEWEST)
    assert report.since_ms is not None
    assert report.clients == ()
    assert read_client_protocol_level(headers) == NEWEST
    # A safelisted header needs no entry in the CORS policy.
    assert headers.keys() <= {"Accept", "Authorization", "Content-Type"}


TOKEN_SCRIPT = """
import { open as openInNode } from "tallystick";
import { open as openInBrowser } from "./node_modules/tallystick/browser.mjs";
import { readFileSync } from "node:fs";
import { ClientRequest } from "node:http";
const [request, account, token, runtime] = process.argv.slice(2);
const report = (header) => {
  console.log(header);
  process.exit(0);
};
globalThis.fetch = async (_, { headers }) => report(headers.Authorization);
ClientRequest.prototype.end = function () {
  report(this.getHeader("Authorization"));
};
const genesis = readFileSync("tallystick-demo/genesis.json", "utf8");
const options = { genesis, nodes: ["https://node.invalid"], token, secret: "11".repeat(32), account };
const client = await (runtime === "node" ? openInNode("tallystick-demo", options) : openInBrowser(options));
await client.payRequest(request);
"""


@pytest.mark.parametrize("runtime", ["node", "browser"])
def test_node_gets_only_the_tokens_copy(app: Path, network: RunningNetwork, runtime: str) -> None:
    (app / "token.js").write_text(TOKEN_SCRIPT)
    token = network.token("bank-d")
    with network.blocking_wallet("bank-b") as shop:
        request = str(shop.request("1.00", "USD", "order-token"))
    arguments = request, network.account("bank-d").hex(), token, runtime
    header = run_command("node", "token.js", *arguments, folder=app)
    assert header.split()[1] == derive_node_token(token) != token


SECRET_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network } from "tallystick";
const genesis = readFileSync("tallystick-demo/genesis.json", "utf8");
for (const secret of process.argv.slice(2)) {
  try {
    const bank = new Network({ genesis, nodes: [], secret, account: "00".repeat(20) });
    console.log(Buffer.from(bank.secret).toString("hex"));
  } catch (error) {
    console.log(error.code);
  }
}
"""


@pytest.mark.usefixtures("network")
def test_mistyped_secret_is_refused(app: Path) -> None:
    (app / "secret.js").write_text(SECRET_SCRIPT)
    secrets = "1a" * 32, f" 0x{'1A' * 32}\r\n", "1a" * 31 + "1O", "1a" * 32 + "1"
    results = run_command("node", "secret.js", *secrets, folder=app).split()
    assert results == ["1a" * 32, "1a" * 32, "BAD_FIELD", "BAD_FIELD"]


RETRY_SCRIPT = """
import { open, Refused } from "tallystick";
const poor = await open("tallystick-demo", { as: "bank-c" });
const said = [];
for (const text of process.argv.slice(2)) {
  try {
    const found = await poor.payRequest(text);
    said.push([found.status, found.reason, found.before]);
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    said.push(error.code);
  }
}
console.log(JSON.stringify(said));
"""


def test_rejected_request_is_retried_and_forged_one_refused(
    app: Path, network: RunningNetwork
) -> None:
    (app / "tries.js").write_text(RETRY_SCRIPT)
    with network.blocking_wallet("bank-b") as shop:
        text = str(shop.request("5.00", "USD", "order-1002"))
        forged = text[:40] + ("B" if text[40] == "A" else "A") + text[41:]
        results = json.loads(run_command("node", "tries.js", text, text, forged, folder=app))
        assert results == [["REJECTED", "INSUFFICIENT_FUNDS", False]] * 2 + ["BAD_FIELD"]
        network.fund(network.account("bank-c"), "5.00")
        assert json.loads(run_command("node", "tries.js", text, text, folder=app)) == [
            ["SETTLED", None, False],
            ["SETTLED", None, True],
        ]


FAILURE_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, OutcomeUnknown, open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const [payee, request] = process.argv.slice(2);
const genesis = readFileSync("tallystick-demo/genesis.json");
const behind = (nodes, books = []) => new Network({ genesis, nodes, books, secret: bank.secret });
const says = (status, said) => async () => ({ status, bytes: new TextEncoder().encode(JSON.stringify(said)) });
const away = async () => { throw Object.assign(new Error("away"), { sent: false }); };
const told = (call) => call.then((each) => [each.status, each.before], (error) => error instanceof OutcomeUnknown ? "unknown" : error.code);
const pays = (network, id = null, amount = "1.00", asset = "USD") => network.pay(payee, amount, asset, { id });
const full = says(429, { code: "OVERLOADED" });
const said = {};

said.failed = await told(pays(behind(Array(4).fill(says(503, { code: "UNAVAILABLE" })))));
said.oneRefuses = await told(pays(behind([full, away, away, away])));
said.allRefuse = await told(pays(behind(Array(4).fill(full))));

const loses = async (...asked) => { await bank.nodes[0](...asked); throw new Error("lost"); };
const { id } = await pays(behind([loses])).catch((error) => error);
said.repeated = await told(pays(bank, id));
said.another = await told(pays(bank, id, "2.00"));

const busy = bank.nodes.map((node) => (method, path, body) => (method === "POST" ? full() : node(method, path, body)));
said.toAnother = await told(bank.pay(bank.account, "1.00", "USD", { id }));
said.inAnother = await told(pays(bank, id, "1.00", "EUR"));
await bank.payRequest(request);
said.paidThenBusy = await told(behind(busy).payRequest(request));

const pruned = bank.nodes.map((node) => (method, path, body) => (path.includes("receipts") ? says(410, {})() : node(method, path, body)));
const lagging = (_, path) => (/min_height=[1-9]/.test(path) ? says(503, {})() : says(404, {})());
said.lagging = await told(pays(behind(pruned, [lagging]), id));
said.denied = await told(pays(behind(pruned, [says(404, {})]), id));
said.remembered = await told(pays(behind(pruned, bank.books), id));
said.fresh = await told(pays(behind(pruned, bank.books), "invoice-78"));
said.laterAsset = await told(pays(behind(Array(4).fill(full)), null, "1.250", "BHD"));
console.log(JSON.stringify(said));
"""


def test_payment_with_unknown_outcome_is_never_reported_refused_or_repeated(
    app: Path, network: RunningNetwork
) -> None:
    (app / "troubles.js").write_text(FAILURE_SCRIPT)
    with network.blocking_wallet("bank-d") as shop:
        args = shop.account.hex(), str(shop.request("1.00", "USD", "order-1003"))
    assert json.loads(run_command("node", "troubles.js", *args, folder=app)) == {
        "failed": "unknown",
        "oneRefuses": "unknown",
        "allRefuse": "OVERLOADED",
        "repeated": ["SETTLED", True],
        "another": "ID_TAKEN",
        "toAnother": "ID_TAKEN",
        "inAnother": "ID_TAKEN",
        "paidThenBusy": ["SETTLED", True],
        "lagging": "unknown",
        "denied": "unknown",
        "remembered": ["SETTLED", True],
        "fresh": ["SETTLED", False],
        "laterAsset": "OVERLOADED",
    }


BADGE_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, OutcomeUnknown, open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const [key, paid, ofOldKey, ofNewKey] = process.argv.slice(2);
const genesis = readFileSync("tallystick-demo/genesis.json");
const says = (status, said) => async () => ({ status, bytes: new TextEncoder().encode(JSON.stringify(said)) });
const [replaced, missing, lagging] = [says(200, { keys: [key], threshold: 1 }), says(404, {}), says(503, { code: "NOT_READY" })];
let questions = 0;
const asked = (node, answer) => (method, path, body) => (path.endsWith("/keys") ? (questions++, answer ?? node) : node)(method, path, body);
const behind = (...answers) => new Network({ genesis, nodes: bank.nodes.map((node, at) => asked(node, answers[at])), secret: bank.secret });
const told = (call) => call.then((each) => each.before ?? each.name, (error) => error instanceof OutcomeUnknown ? "unknown" : error.code);
const said = {};

await bank.payRequest(paid);
const later = behind(replaced, replaced, replaced, replaced);
said.newKey = [await told(later.payRequest(ofNewKey)), await told(later.confirmRequest(ofNewKey)), questions];
said.oldKey = await told(later.payRequest(ofOldKey));
said.paidBefore = await told(later.payRequest(paid));
said.oneLies = await told(behind(replaced).confirmRequest(ofNewKey));
said.missing = await told(behind(missing, missing, missing, missing).confirmRequest(ofOldKey));
said.oneKnows = await told(behind(missing, missing, missing, replaced).payRequest(ofOldKey));
said.tooFew = await told(behind(missing, ...Array(3).fill(says(500, {}))).payRequest(ofOldKey));
let asks = 0;
said.caughtUp = await told(behind(...Array(4).fill(() => (asks++ < 4 ? lagging() : replaced()))).confirmRequest(ofNewKey));
said.denied = await told(behind(...Array(4).fill(says(401, { code: "UNAUTHENTICATED" }))).payRequest(ofOldKey));
console.log(JSON.stringify(said));
"""


def test_payee_credential_is_verified_against_current_quorum_keys(
    app: Path, network: RunningNetwork
) -> None:
    (app / "badges.js").write_text(BADGE_SCRIPT)
    key = LocalSigner.generate()
    with network.blocking_wallet("bank-b") as shop:
        texts = [str(shop.request("1.00", "USD", name)) for name in "ab"]
        shop.wallet.signer = key
        texts.append(str(shop.request("1.00", "USD", "c")))
    assert json.loads(run_command("node", "badges.js", key.key.hex(), *texts, folder=app)) == {
        "newKey": [False, "bank-b", 4],
        "oldKey": "BAD_SIGNATURE",
        "paidBefore": True,
        "oneLies": "BAD_SIGNATURE",
        "missing": "unknown",
        "oneKnows": "unknown",
        "tooFew": "unknown",
        "caughtUp": "bank-b",
        "denied": "UNAUTHENTICATED",
    }


OPTIONS_SCRIPT = """
import { open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const said = [];
const attempts = ["inv-9", "inv-9", { id: "inv-9" }, { reference: "inv-9" }, ["inv-9"], true, { mayWait: "no" }, {}];
for (const options of attempts) {
  said.push(await bank.pay(process.argv[2], "1.00", "USD", options).then(({ before }) => before, (error) => error.code ?? `${error}`));
}
console.log(JSON.stringify(said));
"""


def test_id_option_is_applied_or_rejected_but_never_ignored(
    app: Path, network: RunningNetwork
) -> None:
    (app / "options.js").write_text(OPTIONS_SCRIPT)
    results = json.loads(
        run_command("node", "options.js", network.account("bank-d").hex(), folder=app)
    )
    assert results == [False, True, True, *["BAD_FIELD"] * 4, False]


UNRESPONSIVE_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, open } from "tallystick";
const [file, payee] = process.argv.slice(2);
const bank = await open(file, { as: "bank-a" });
const genesis = readFileSync("tallystick-demo/genesis.json");
const nodes = [() => new Promise(() => {}), ...bank.nodes.slice(1)];
const neverTimesOut = new Network({ genesis, nodes, secret: bank.secret });
const paid = [bank, neverTimesOut].map((each, at) => each.pay(payee, "1.00", "USD", `frozen-${at}`));
const alone = new Network({ genesis, nodes: bank.nodes.slice(0, 1), secret: bank.secret });
const unknown = alone.outcomeOf("frozen-0").catch((error) => error.constructor.name);
console.log(JSON.stringify([...(await Promise.all(paid)).map(({ status }) => status), await unknown]));
"""


def test_unresponsive_node_does_not_block_any_call(app: Path, network: RunningNetwork) -> None:
    (app / "unresponsive.js").write_text(UNRESPONSIVE_SCRIPT)
    with socket.create_server(("127.0.0.1", 0)) as frozen_server:
        network_file = json.loads((network.folder / "network.json").read_text())
        network_file["endpoints"][0]["url"] = f"https://127.0.0.1:{frozen_server.getsockname()[1]}"
        (network.folder / "frozen.json").write_text(json.dumps(network_file))
        args = str(network.folder / "frozen.json"), network.account("bank-d").hex()
        results = json.loads(run_command("node", "unresponsive.js", *args, folder=app))
    assert results == ["SETTLED", "SETTLED", "OutcomeUnknown"]


SIGNER_SCRIPT = """
import { execFileSync } from "node:child_process";
import { open } from "tallystick";
const [python, secret, publicKey, account, payee] = process.argv.slice(2);
const outside = (form) => async ({ digest, typedData }) =>
  execFileSync(python, ["sign.py", secret, form, Buffer.from(digest).toString("hex"), JSON.stringify(typedData)], { encoding: "utf8" }).trim();
const signers = {
  wallet: { sign: outside("typed") },
  highDer: { publicKey, sign: outside("der") },
  anotherDigest: { publicKey, sign: (request) => outside("der")({ ...request, digest: new Uint8Array(32) }) },
  noSignature: { publicKey, sign: async () => "yes" },
  declined: { publicKey, sign: async () => { throw Object.freeze({ code: 4001 }); } },
};
const said = {};
for (const [name, signer] of Object.entries(signers)) {
  const customer = await open("tallystick-demo", { as: "bank-a", account, signer });
  said[name] = await customer.pay(payee, "1.00", "USD").then(({ status }) => status, ({ code }) => code);
}
console.log(JSON.stringify(said));
"""
SIGNING_HELPER_SCRIPT = """
import json, sys
secret, form, digest, typed = sys.argv[1:]
if form == "typed":
    from eth_account import Account
    print(Account.sign_typed_data(secret, full_message=json.loads(typed)).signature.to_0x_hex())
else:
    from coincurve import PrivateKey
    from coincurve.utils import GROUP_ORDER_INT
    from cryptography.hazmat.primitives.asymmetric import utils
    r, s = utils.decode_dss_signature(PrivateKey.from_hex(secret).sign(bytes.fromhex(digest), None))
    print(utils.encode_dss_signature(r, GROUP_ORDER_INT - s).hex())
"""


def test_signer_hook_pays_without_exposing_key(app: Path, network: RunningNetwork) -> None:
    (app / "signers.js").write_text(SIGNER_SCRIPT)
    (app / "sign.py").write_text(SIGNING_HELPER_SCRIPT)
    secret = b"\x07" * 32
    key = LocalSigner(secret)
    account = network.open_account("bank-a", key)
    network.fund(account, "5.00")
    args = sys.executable, secret.hex(), key.key.hex(), account.hex()
    output = run_command("node", "signers.js", *args, network.account("bank-d").hex(), folder=app)
    assert json.loads(output) == {
        "wallet": "SETTLED",
        "highDer": "SETTLED",
        "anotherDigest": "BAD_SIGNATURE",
        "noSignature": "BAD_SIGNATURE",
        "declined": 4001,
    }
    with network.blocking_wallet("bank-a") as bank:
        assert bank.balance(account, confirmed=True).minor["USD"] == 3_00


EMAIL_SCRIPT = """
import { open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const read = (text) => { try { return bank.readRequest(text).reference; } catch (error) { return error.code; } };
console.log(JSON.stringify(JSON.parse(process.argv[2]).map(read)));
"""


def test_request_in_email_parses_as_in_python_sdk(app: Path, network: RunningNetwork) -> None:
    (app / "mails.js").write_text(EMAIL_SCRIPT)
    with network.blocking_wallet("bank-b") as shop:
        text = str(shop.request("1.00", "USD", "mail-1"))
    lines = textwrap.wrap(text, 60)
    readable = [
        "Please pay\n" + "\n".join(lines) + "\n\nKind regards\nAnna",
        "".join(f"> {line}\r\n" for line in [*lines, "", "Thanks"]),
        "".join(f">> | {line.lower()}\n" for line in lines),
        "https://shop.example/pay%23" + quote("\u200b".join(lines)),
    ]
    damaged = "\n".join([*lines[:1], *lines[2:], "Kind regards"])
    assert [PaymentRequest.read(email).reference for email in readable] == ["mail-1"] * 4
    results = json.loads(
        run_command("node", "mails.js", json.dumps([*readable, damaged]), folder=app)
    )
    assert results == [*["mail-1"] * 4, "BAD_FIELD"]


HELD_REQUEST_SCRIPT = """
import { OutcomeUnknown, open } from "tallystick";
const [text, account, token] = process.argv.slice(2);
const customer = await open("tallystick-demo", { as: "bank-a", account, token });
const told = (call) => call.then((each) => [each.status, each.reason, each.before], (error) => error instanceof OutcomeUnknown ? "unknown" : `${error}`);
const held = await customer.payRequest(text, null, { mayWait: true });
console.log(JSON.stringify({
  first: await told(Promise.resolve(held)),
  repeated: await told(customer.payRequest(text, null, { mayWait: true })),
  withoutConsent: await told(customer.payRequest(text)),
  impatient: await told(customer.waitForOutcome(held, { timeoutMs: 0 })),
  cancelled: await told(customer.cancel(held)),
  cancelledAgain: await told(customer.cancel(held.id)),
  lateRetry: await told(customer.payRequest(text, null, { mayWait: true })),
  nextAttempt: await told(customer.payRequest(text, null, { mayWait: true, again: true })),
  unused: await customer.outcomeOf("never-used"),
}));
"""


def test_request_is_not_paid_again_while_held(app: Path, network: RunningNetwork) -> None:
    (app / "held.js").write_text(HELD_REQUEST_SCRIPT)
    limit = {"asset": "USD", "tier": 2, "one_payment": "10.00", "review_limit": "500.00"}
    with network.blocking_wallet("central-bank") as governor:
        assert governor.apply_change({"limit": [limit]})
    account = network.open_account("bank-a", network.signer("bank-a"), tier=2)
    network.fund(account, "100.00")
    with network.blocking_wallet("bank-b") as shop:
        text = str(shop.request("20.00", "USD", "order-1004"))
    token = network.account_token("bank-a", account)
    assert json.loads(run_command("node", "held.js", text, account.hex(), token, folder=app)) == {
        "first": ["HELD", "A_PERSON_DECIDES", False],
        "repeated": ["HELD", "A_PERSON_DECIDES", True],
        "withoutConsent": "unknown",
        "impatient": "unknown",
        "cancelled": ["REJECTED", "CANCELLED", False],
        "cancelledAgain": ["REJECTED", "CANCELLED", True],
        "lateRetry": ["REJECTED", "CANCELLED", True],
        "nextAttempt": ["HELD", "A_PERSON_DECIDES", False],
        "unused": None,
    }


VERDICT_SCRIPT = """
import { readFileSync } from "node:fs";
import { verdictOf } from "tallystick";
const [genesis, ...receipts] = process.argv.slice(2).map((name) => readFileSync(name));
console.log(JSON.stringify(receipts.map((each) => verdictOf(each, genesis)).map(({ genuine, ok, paid }) => [genuine, ok, paid])));
"""


def test_only_settled_payment_of_known_type_counts_as_paid(app: Path) -> None:
    builder = ReceiptBuilder(ExampleNetwork())
    settled, holdable = (
        make_receipt_v2(builder, builder.transfer()),
        example_payment(builder.network),
    )
    cases = [
        (settled, [True, True, True]),
        (make_receipt_v2(builder, builder.transfer(), status=2, reason=200), [True, True, False]),
        (make_receipt_v2(builder, holdable, OVER_LIMIT_FINDINGS, **HELD), [True, False, False]),
        (make_receipt_v2(builder, holdable, **QUEUED), [True, False, False]),
        (make_unknown_kind_receipt(builder), [True, True, False]),
        (make_receipt_v2(builder, builder.transfer(), moved_minor=(1,)), [False, False, False]),
    ]
    files = [
        genesis_to_json(builder.network.genesis),
        *(receipt_to_bytes(receipt) for receipt, _ in cases),
    ]
    for number, content in enumerate(files):
        (app / f"proof-{number}.json").write_bytes(content)
    (app / "verdicts.js").write_text(VERDICT_SCRIPT)
    names = [f"proof-{number}.json" for number in range(len(files))]
    results = json.loads(run_command("node", "verdicts.js", *names, folder=app))
    assert results == [expected for _, expected in cases]


UNKNOWN_TYPE_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network } from "tallystick";
const [account, id, payee] = process.argv.slice(2);
const node = async () => ({ status: 200, bytes: readFileSync("later.json") });
const bank = new Network({ genesis: readFileSync("later-genesis.json"), nodes: [node], secret: "07".repeat(32), account });
const { final, moved } = await bank.outcomeOf(id);
console.log(JSON.stringify([final, moved, await bank.pay(payee, "1.00", "USD", id).catch(({ code }) => code)]));
"""


def test_unknown_transaction_type_is_not_treated_as_payment(app: Path) -> None:
    builder = ReceiptBuilder(ExampleNetwork())
    receipt = make_unknown_kind_receipt(builder)
    (app / "later.json").write_bytes(receipt_to_bytes(receipt))
    (app / "later-genesis.json").write_bytes(genesis_to_json(builder.network.genesis))
    (app / "later.js").write_text(UNKNOWN_TYPE_SCRIPT)
    args = receipt.outcome.account.hex(), receipt.outcome.id.hex(), "11" * 20
    assert json.loads(run_command("node", "later.js", *args, folder=app)) == [True, "0", "ID_TAKEN"]


BURST_SCRIPT = """
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import { open } from "tallystick";
const identity = { key: readFileSync("burst.key"), cert: readFileSync("burst.crt") };
const server = createServer(identity, (_, response) => response.writeHead(404).end("{}"));
let [connections, requests] = [0, 0];
server.on("connection", () => connections++).on("request", () => requests++);
await once(server.listen(0, "127.0.0.1"), "listening");
const endpoint = { name: "node", url: `https://127.0.0.1:${server.address().port}`, tls_key_hash: process.argv[2] };
writeFileSync("burst.json", JSON.stringify({ genesis: "burst-genesis.json", endpoints: [endpoint] }));
const bank = await open("burst.json", { secret: "07".repeat(32), account: "11".repeat(20) });
await Promise.allSettled(Array.from({ length: 200 }, (_, number) => bank.outcomeOf(`id-${number}`)));
console.log(JSON.stringify({ connections, requests }));
server.close();
"""


def test_concurrent_calls_share_a_limited_number_of_connections(app: Path) -> None:
    key_hash = create_tls_identity("node", app / "burst.key", app / "burst.crt")
    (app / "burst-genesis.json").write_bytes(genesis_to_json(ExampleNetwork().genesis))
    (app / "burst.js").write_text(BURST_SCRIPT)
    counts = json.loads(run_command("node", "burst.js", key_hash.hex(), folder=app))
    assert counts["requests"] == 200
    assert counts["connections"] <= 64


def test_package_includes_licenses_of_bundled_libraries(app: Path) -> None:
    package_dir = app / "node_modules" / "tallystick"
    bundled = re.findall(r"// (node_modules/@[^/]+/[^/]+)/", (package_dir / "node.mjs").read_text())
    licences = (package_dir / "THIRD-PARTY-LICENSES.txt").read_text()
    assert bundled
    for folder in set(bundled):
        assert (verifier.SOURCE / folder / "LICENSE").read_text().strip() in licences


CREDENTIAL_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const respond = (status, body) => ({ status, bytes: new TextEncoder().encode(JSON.stringify(body)) });
const credentials = [];
const nodes = bank.nodes.map((node) => async (method, path, body) => {
  if (path !== "/v1/transactions") return node(method, path, body);
  const sent = JSON.parse(body).payee_credentials;
  credentials.push(...sent);
  if (credentials.length <= bank.nodes.length) return respond(429, { code: "OVERLOADED" });
  return node(method, path, body);
});
const genesis = readFileSync("tallystick-demo/genesis.json");
const { status } = await new Network({ genesis, nodes, secret: bank.secret }).payRequest(process.argv[2]);
console.log(JSON.stringify([status, [...new Set(credentials)]]));
"""


def test_credential_is_sent_despite_overload(app: Path, network: RunningNetwork) -> None:
    (app / "credential.js").write_text(CREDENTIAL_SCRIPT)
    with network.blocking_wallet("bank-b") as shop:
        credential = shop.sign_payee_credential(shop.account, "Bäckerei Müller")
        request = shop.request("1.00", "USD", "order-credential", badge=credential)
    output = run_command("node", "credential.js", str(request), folder=app)
    assert json.loads(output) == ["SETTLED", [str(credential)]]


QUOTA_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
const spent = { status: 429, bytes: new TextEncoder().encode('{"code": "QUOTA_SPENT"}') };
const bodies = [];
const node = async (method, path, body) =>
  path === "/v1/transactions" && bodies.push(body) <= 4 ? spent : bank.nodes[0](method, path, body);
const genesis = readFileSync("tallystick-demo/genesis.json");
const client = new Network({ genesis, nodes: [node], secret: bank.secret });
const { status } = await client.pay(process.argv[2], "1.00", "USD");
console.log(JSON.stringify([status, bodies.length, new Set(bodies).size]));
"""


def test_same_bytes_are_sent_until_the_quota_admits_them(
    app: Path, network: RunningNetwork
) -> None:
    (app / "quota.js").write_text(QUOTA_SCRIPT)
    with network.blocking_wallet("bank-b") as shop:
        output = run_command("node", "quota.js", shop.account.hex(), folder=app)
    assert json.loads(output) == ["SETTLED", 5, 1]


GUARD_SCRIPT = """
import { readFileSync } from "node:fs";
import { Network, open } from "tallystick";
const bank = await open("tallystick-demo", { as: "bank-a" });
let [level, statusCount] = [9, 0];
const nodes = bank.nodes.map((node) => async (method, path, body) => {
  if (path !== "/v1/status") return node(method, path, body);
  statusCount++;
  return { status: 200, bytes: new TextEncoder().encode(JSON.stringify({ level })) };
});
const client = new Network({ genesis: readFileSync("tallystick-demo/genesis.json"), nodes, secret: bank.secret });
const pay = (payer, id, mayWait) => payer.pay(process.argv[2], "1.00", "USD", { id, mayWait }).catch((error) => error);
await pay(bank, "level-earlier", true);
const [earlier, transfer] = [await pay(client, "level-earlier", true), await pay(client, "level-transfer", false)];
const refusal = await pay(client, "level-new", true);
[level, statusCount] = [10, 0];
const later = [await pay(client, "level-new", true), await pay(client, "level-next", true)];
const statuses = [earlier, transfer, ...later].map(({ status }) => status);
console.log(JSON.stringify([statuses, refusal.code, refusal.message, statusCount / nodes.length]));
"""


def test_older_network_gets_only_transfers_until_it_is_raised(
    app: Path, network: RunningNetwork
) -> None:
    (app / "guard.js").write_text(GUARD_SCRIPT)
    output = run_command("node", "guard.js", network.account("bank-b").hex(), folder=app)
    statuses, code, message, lookups = json.loads(output)
    assert (statuses, code, lookups) == (["SETTLED"] * 4, "NOT_AT_THIS_LEVEL", 1)
    assert describe_required_upgrade(9) in message
