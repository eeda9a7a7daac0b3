"""A fake node API with real TLS and scripted behaviour, backed by a ledger with valid certificates.

The ledger's blocks are signed with the test network's vote keys. A fake node may misreport them.
"""

import asyncio
import datetime
import hashlib
import ssl
from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)
from msgspec.structs import replace

from tallystick.network.proofs.expiry_windows import (
    BYTES_ONLY,
    CLOSED_WINDOW,
    TOOK_ID,
    WINDOWS_KEY,
    WINDOWS_MARK,
    ClosedWindow,
    WindowsMark,
    window_key,
    window_start,
)
from tallystick.network.proofs.json_format import receipt_to_document, to_document
from tallystick.network.proofs.merkle import Tree, leaf_hash
from tallystick.network.proofs.non_inclusion import AbsenceProof, Neighbour, lowest_authorized_entry
from tallystick.network.proofs.quorum_certificates import Certificate, CertVote
from tallystick.network.proofs.receipts import (
    BUNDLE,
    OUTCOME,
    BlockProof,
    Bundle,
    BundleItem,
    Outcome,
    Receipt,
    Status,
    build_receipt,
)
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.wire.blocks import Header, Result, compute_link
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import body_id, decode, kind_number
from tallystick.network.wire.vote_signing import Phase, build_batch_ack_message, vote_message
from tallystick.wallet.core.required_level import REQUIRED_LEVEL
from tallystick.wallet.transport.network_file import EndpointEntry
from tests.unit.wallet.networks import NOW_MS, SmallNetwork

OPENED = bytes([5]) * 20
RECORD = msgspec.msgpack.encode((1, 2, 0, 1, 1, (bytes([2]) * 33,), (("USD", 12_345),), ()))


@dataclass
class FakeLedger:
    """A fake ledger of certified blocks, each with one or more transactions."""

    network: SmallNetwork
    height: int = 0
    time_ms: int = NOW_MS
    receipts: dict[bytes, Receipt] = field(default_factory=dict)
    """Receipts by body id."""

    def add_block(
        self,
        raw_transactions: list[bytes],
        reason: RejectReason | None = None,
        signers: int = 3,
        **outcome_fields: Any,
    ) -> None:
        """Add a block with these transactions. All settle, are rejected for `reason`, or get the
        given outcome fields.
        """
        self.height += 1
        ids = [body_id(raw) for raw in raw_transactions]
        outcomes = [
            replace(self._build_outcome(raw, index, reason), **outcome_fields)
            for index, raw in enumerate(raw_transactions)
        ]
        transaction_tree = Tree(ids)
        outcome_tree = Tree([leaf_hash(OUTCOME.encode(outcome)) for outcome in outcomes])
        proof = self.block(transaction_tree.root, outcome_tree.root, bytes(32), signers)
        for index, raw in enumerate(raw_transactions):
            item = BundleItem(
                outcomes[index], transaction_tree.path(index), outcome_tree.path(index)
            )
            self.receipts[ids[index]] = build_receipt(raw, proof, item)

    def block(
        self, tx_root: bytes, receipts_root: bytes, state_root: bytes, signers: int = 3
    ) -> BlockProof:
        """Return a block at the current height, signed by the first `signers` validators."""
        chain = self.network.terms.chain
        header = Header(
            1, chain, 0, 0, self.height, bytes([1]) * 32, bytes([2]) * 32, self.time_ms, 0, tx_root
        )
        result = Result(state_root, receipts_root)
        link = compute_link(header, result)
        message = vote_message(
            chain,
            0,
            Epoch(0),
            View(0),
            Height(self.height),
            Phase.COMMIT,
            link,
            Link(header.parent_link),
        )
        votes = tuple(
            CertVote(NodeId(index), key.sign(message))
            for index, key in enumerate(self.network.vote_keys[:signers])
        )
        certificate = Certificate(
            Phase.COMMIT,
            Epoch(0),
            View(0),
            Height(self.height),
            link,
            Link(header.parent_link),
            votes,
        )
        return BlockProof(header, result, certificate)

    def encode_bundles(self, ids: list[bytes]) -> list[bytes]:
        by_block: dict[int, list[Receipt]] = {}
        for transaction_id in ids:
            if (receipt := self.receipts.get(transaction_id)) is not None:
                by_block.setdefault(receipt.outcome.height, []).append(receipt)
        return [
            BUNDLE.encode(
                Bundle(
                    receipts[0].block,
                    tuple(
                        BundleItem(
                            included.outcome, included.transaction_path, included.outcome_path
                        )
                        for included in receipts
                    ),
                )
            )
            for _, receipts in sorted(by_block.items())
        ]

    def account(self, account: bytes) -> dict[str, Any]:
        """Return a response to GET account, at a new height whose state contains only this
        record.
        """
        self.height += 1
        key, blind = b"account/" + account, bytes([7]) * 32
        key_hash = hashlib.sha256(key).digest()
        state = StateMap()
        state.load([(key_hash, state_leaf(key, RECORD, blind))])
        return {
            "headroom": [],
            "proof": {
                "key": key.hex(),
                "value": RECORD.hex(),
                "blind": blind.hex(),
                "state": to_document(state.prove(key_hash)),
                "block": to_document(self.block(bytes(32), bytes(32), state.root)),
            },
        }

    def prove_absence(
        self, account: bytes, id_: bytes, digest: bytes, until_ms: int
    ) -> AbsenceProof | bytes | None:
        """Return the non-inclusion proof, the body id if the transaction was ordered, or None while
        its window is open.
        """
        window_ms = self.network.genesis.parameters.window_ms
        start_ms, oldest_ms = (
            window_start(until_ms, window_ms),
            window_start(self.time_ms, window_ms),
        )
        if start_ms >= oldest_ms:
            return None
        entries = sorted(
            receipt.outcome.account
            + receipt.outcome.id
            + receipt.outcome.digest
            + (BYTES_ONLY if receipt.outcome.reason == RejectReason.WRONG_KEYS.number else TOOK_ID)
            + receipt.outcome.body_id
            for receipt in self.receipts.values()
            if window_start(decode(receipt.transaction).valid_until_ms, window_ms) == start_ms
        )
        lower_bound = lowest_authorized_entry(account, id_, digest)
        position = bisect_left(entries, lower_bound)
        if position < len(entries) and entries[position][:84] == lower_bound[:84]:
            return entries[position][-32:]
        tree = Tree(leaf_hashes(entries))
        window = ClosedWindow(tree.size, tree.root) if entries else None
        mark = WindowsMark(1, oldest_ms, oldest_ms, 0, 0, b"")
        records = {WINDOWS_KEY: WINDOWS_MARK.encode(mark)}
        if window is not None:
            records[window_key(start_ms)] = CLOSED_WINDOW.encode(window)
        keys = {key: hashlib.sha256(key).digest() for key in (WINDOWS_KEY, window_key(start_ms))}
        state = StateMap()
        state.load(sorted((keys[key], state_leaf(key, value)) for key, value in records.items()))
        self.height += 1
        block = self.block(bytes(32), bytes(32), state.root)
        before, after = (
            Neighbour(index, entries[index], tree.path(index))
            if 0 <= index < len(entries)
            else None
            for index in (position - 1, position)
        )
        proofs = [state.prove(key) for key in keys.values()]
        return AbsenceProof(mark, proofs[0], window, proofs[1], before, after, block)

    def _build_outcome(self, raw: bytes, index: int, reason: RejectReason | None) -> Outcome:
        transaction = decode(raw)
        return Outcome(
            version=1,
            lane=0,
            height=self.height,
            index=index,
            cause=0,
            body_id=body_id(raw),
            digest=self.network.digester.digest(transaction),
            kind=kind_number(transaction),
            account=transaction.account,
            id=transaction.id,
            status=Status.REJECTED if reason else Status.SETTLED,
            final=True,
            reason=reason.number if reason else 0,
            opened=OPENED if isinstance(transaction, OpenAccount) and not reason else b"",
        )


NodeBehavior = Callable[["FakeNode", list[bytes]], Any]
"""A fake node's behaviour. Maps (node, raws) to JSON submission results, a `web.Response` or a
`RejectReason`.
"""


@dataclass
class FakeNode:
    """A fake node API. `manner` determines the response to POST and can be changed while the node
    runs.
    """

    name: str
    ledger: FakeLedger
    manner: NodeBehavior
    member: int | None
    asked: list[bytes] = field(default_factory=list)
    """Every raw transaction submitted, including duplicates."""
    tokens: list[str] = field(default_factory=list)
    request_ids: list[str] = field(default_factory=list)
    submissions: list[tuple[str, str]] = field(default_factory=list)
    """The content type and query string of every submission."""
    genesis_hash: bytes | None = None
    hides_absences: bool = False
    """If true, the node denies having any non-inclusion proof."""
    pruned: bool = False
    """If true, the node knows what was ordered but no longer has the transactions."""
    pruned_at: int | None = None
    """The block height that the node reports for a pruned transaction."""
    lags: bool = False
    """If true, the node is behind and knows no transactions."""
    denies: bool = False
    """If true, the node denies the caller's token access to receipts."""
    says: dict[str, Any] = field(default_factory=dict)
    """Overrides for fields of the status response."""
    status_requests: int = 0
    receipt_requests: int = 0
    """The number of receipt requests received."""
    id_lookups: list[int] = field(default_factory=list)
    """The number of ids in each bulk lookup received."""
    root_keys: tuple[bytes, ...] | None = None
    """The root keys reported for every bank, with a threshold of one. None means each bank's
    keys in the genesis document.
    """
    admitted_name: str | None = ""
    """The name reported for every bank. None simulates a node that does not know the bank."""
    url: str = ""
    key_hash: bytes = b""
    _runner: web.AppRunner | None = None

    async def start(self, folder: Path) -> EndpointEntry:
        certificate, key, self.key_hash = write_tls_files(folder, self.name)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(certificate, key)
        app = web.Application(client_max_size=8 * 1024 * 1024)
        app.router.add_post("/v1/transactions", self._handle_submit)
        app.router.add_get("/v1/receipts/{account}/{id}", self._handle_receipt)
        app.router.add_get("/v1/absences/{account}/{id}", self._handle_absence)
        app.router.add_get("/v1/transactions/{account}/{id}", self._handle_not_found)
        app.router.add_get("/v1/accounts/{account}", self._handle_account)
        app.router.add_get("/v1/accounts/{account}/limits", self._handle_limits)
        app.router.add_post("/v1/accounts/{account}/ids", self._handle_used_ids)
        app.router.add_get("/v1/banks/{bank}/keys", self._handle_root_keys)
        app.router.add_get("/v1/status", self._handle_status)
        self._runner = web.AppRunner(app, shutdown_timeout=0.1)
        await self._runner.setup()
        site = web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=context)
        await site.start()
        port = self._runner.addresses[0][1]
        self.url = f"https://127.0.0.1:{port}"
        return EndpointEntry(self.name, self.url, self.key_hash.hex(), self.member)

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()

    async def _handle_submit(self, request: web.Request) -> web.Response:
        self.tokens.append(request.headers.get("Authorization", ""))
        self.request_ids.append(request.headers.get("X-Request-Id", ""))
        self.submissions.append((request.content_type, request.query_string))
        is_msgpack = request.content_type == "application/msgpack"
        body = await request.read()
        if is_msgpack:
            transactions = msgspec.msgpack.decode(body)[2]
        else:
            transactions = [
                bytes.fromhex(text) for text in msgspec.json.decode(body)["transactions"]
            ]
        self.asked += transactions
        results = self.manner(self, transactions)
        if asyncio.iscoroutine(results):
            results = await results
        if isinstance(results, web.Response):
            return results
        if isinstance(results, RejectReason):
            return problem_response(results)
        if is_msgpack:
            return self._build_msgpack_response(transactions, results)
        return web.json_response({"results": results})

    def _build_msgpack_response(
        self, transactions: list[bytes], results: list[dict[str, Any]]
    ) -> web.Response:
        rows = []
        for raw, result in zip(transactions, results, strict=True):
            state = ("refused", "received", "accepted", "final").index(result["state"])
            reason = RejectReason[result["reason"]].number if result.get("reason") else 0
            receipt = self.ledger.receipts.get(body_id(raw))
            position = (receipt.outcome.height, receipt.outcome.index) if receipt else (0, 0)
            rows.append((state, body_id(raw), reason, *position))
        bundles = self.ledger.encode_bundles([body_id(raw) for raw in transactions])
        body = msgspec.msgpack.encode((rows, bundles))
        return web.Response(body=body, content_type="application/msgpack")

    async def _handle_receipt(self, request: web.Request) -> web.Response:
        self.receipt_requests += 1
        if self.denies:
            return problem_response(RejectReason.FORBIDDEN, 403)
        if self.pruned:
            details = {} if self.pruned_at is None else {"height": self.pruned_at}
            return problem_response(RejectReason.BELOW_SNAPSHOT, **details)
        if self.lags:
            return problem_response(RejectReason.NOT_FOUND)
        for receipt in self.ledger.receipts.values():
            outcome = receipt.outcome
            fields = {"account": outcome.account, "id": outcome.id}
            filters = {**request.match_info, **request.query}
            for parameter in ("valid_until_ms", "min_height"):
                filters.pop(parameter, None)
            filter_bytes = {name: bytes.fromhex(text) for name, text in filters.items()}
            fields |= {"digest": outcome.digest, "body_id": outcome.body_id}
            if all(fields[name] == value for name, value in filter_bytes.items()):
                return web.json_response(receipt_to_document(receipt))
        return problem_response(RejectReason.NOT_FOUND)

    async def _handle_used_ids(self, request: web.Request) -> web.Response:
        ids = (await request.json())["ids"]
        self.id_lookups.append(len(ids))
        if self.denies:
            return problem_response(RejectReason.FORBIDDEN, 403)
        known_ids = {receipt.outcome.id.hex() for receipt in self.ledger.receipts.values()}
        used = (
            []
            if self.lags or (self.pruned and not self.pruned_at)
            else [payment_id for payment_id in ids if payment_id in known_ids]
        )
        return web.json_response({"used": used, "complete": not self.pruned})

    async def _handle_absence(self, request: web.Request) -> web.Response:
        account, id_ = (bytes.fromhex(request.match_info[name]) for name in ("account", "id"))
        digest, until_ms = (
            bytes.fromhex(request.query["digest"]),
            int(request.query["valid_until_ms"]),
        )
        if self.hides_absences:
            return problem_response(RejectReason.NOT_FOUND)
        result = self.ledger.prove_absence(account, id_, digest, until_ms)
        if result is None:
            return problem_response(RejectReason.NOT_FOUND)
        if isinstance(result, bytes):
            return web.json_response(
                {"code": RejectReason.ALREADY_ORDERED.code, "body_id": result.hex()},
                status=400,
                content_type="application/problem+json",
            )
        return web.json_response(to_document(result))

    async def _handle_not_found(self, request: web.Request) -> web.Response:
        return problem_response(RejectReason.NOT_FOUND)

    async def _handle_limits(self, request: web.Request) -> web.Response:
        lists = {"limits": [], "deferred": [], "reserved": []}
        return web.json_response({"height": self.ledger.height, **lists})

    async def _handle_account(self, request: web.Request) -> web.Response:
        return web.json_response(self.ledger.account(bytes.fromhex(request.match_info["account"])))

    async def _handle_root_keys(self, request: web.Request) -> web.Response:
        if self.lags:
            return problem_response(RejectReason.NOT_READY)
        if self.admitted_name is None:
            return problem_response(RejectReason.BAD_REQUEST)
        founders = {bank.id: bank.keys for bank in self.ledger.network.genesis.participants}
        keys = [key.hex() for key in self.root_keys or founders[int(request.match_info["bank"])]]
        return web.json_response({"keys": keys, "threshold": 1, "name": self.admitted_name})

    async def _handle_status(self, request: web.Request) -> web.Response:
        self.status_requests += 1
        zeros = bytes(32).hex()
        genesis = self.genesis_hash or self.ledger.network.terms.genesis_hash
        return web.json_response(
            {
                "network": "small",
                "genesis_hash": genesis.hex(),
                "node": self.member or 0,
                "role": "member",
                "engine": "pbft",
                "epoch": 0,
                "view": 0,
                "leader": 0,
                "height": self.ledger.height,
                "link": zeros,
                "state_root": zeros,
                "block_time_ms": self.ledger.time_ms,
                "pool_size": 0,
                "in_flight": 0,
                "peers_up": [1, 2, 3],
                "halted": None,
                "ready": True,
                "release": "0.6.0",
                "level": REQUIRED_LEVEL,
                "level_newest": REQUIRED_LEVEL,
            }
            | self.says
        )


def problem_response(
    reason: RejectReason, status: int | None = None, **details: object
) -> web.Response:
    statuses = {
        RejectReason.OVERLOADED: 429,
        RejectReason.NOT_FOUND: 404,
        RejectReason.UNAUTHENTICATED: 401,
        RejectReason.NOT_READY: 503,
        RejectReason.BELOW_SNAPSHOT: 410,
    }
    return web.json_response(
        {
            "code": reason.code,
            "detail": reason.sentence,
            "title": "",
            "retryable": reason.retryable,
            **details,
        },
        status=status or statuses.get(reason, 400),
        content_type="application/problem+json",
        headers={"Retry-After": "0"} if reason.retryable else {},
    )


def settle_all(node: FakeNode, transactions: list[bytes]) -> list[dict[str, Any]]:
    """Behave like an honest node: order new transactions and return the known results."""
    unordered = [raw for raw in transactions if body_id(raw) not in node.ledger.receipts]
    if unordered:
        node.ledger.add_block(unordered)
    return [
        {"state": "final", "receipt": receipt_to_document(node.ledger.receipts[body_id(raw)])}
        for raw in transactions
    ]


def queue_all(node: FakeNode, transactions: list[bytes]) -> list[dict[str, Any]]:
    """Order new transactions as queued for insufficient funds."""
    unordered = [raw for raw in transactions if body_id(raw) not in node.ledger.receipts]
    if unordered:
        node.ledger.add_block(
            unordered, RejectReason.INSUFFICIENT_FUNDS, status=Status.QUEUED, final=False
        )
    return settle_all(node, transactions)


def reject_with(reason: RejectReason) -> NodeBehavior:
    def behavior(node: FakeNode, transactions: list[bytes]) -> list[dict[str, Any]]:
        node.ledger.add_block(transactions, reason)
        return settle_all(node, transactions)

    return behavior


def refuse_with(reason: RejectReason) -> NodeBehavior:
    """Return a behaviour that refuses each transaction of a batch, or the whole request if it has
    only one or the reason is retryable.
    """

    def behavior(node: FakeNode, transactions: list[bytes]) -> Any:
        if len(transactions) == 1 or reason.retryable:
            return reason
        return [{"state": "refused", "reason": reason.code} for _ in transactions]

    return behavior


async def _hang_forever() -> None:
    await asyncio.sleep(3_600)


def never_respond(node: FakeNode, transactions: list[bytes]) -> Any:
    return _hang_forever()


def reply_received(node: FakeNode, transactions: list[bytes]) -> list[dict[str, Any]]:
    return [{"state": "received"} for _ in transactions]


def reply_accepted(
    node: FakeNode, transactions: list[bytes], holders: int = 2
) -> list[dict[str, Any]]:
    siblings = [body_id(raw) for raw in transactions] + [bytes([9]) * 32]
    batch = Tag(b"tallystick/batch").hash(b"".join(siblings))
    network = node.ledger.network
    message = build_batch_ack_message(network.terms.chain, 0, batch)
    signatures = [
        {"node": index, "signature": key.sign(message).hex()}
        for index, key in enumerate(network.vote_keys[:holders])
    ]
    return [
        {
            "state": "accepted",
            "holders": signatures,
            "batch": batch.hex(),
            "siblings": [sibling.hex() for sibling in siblings],
        }
        for _ in transactions
    ]


def write_tls_files(folder: Path, name: str) -> tuple[Path, Path, bytes]:
    """Create a long-expired self-signed certificate. Nodes are identified by key, so dates do not
    matter.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    not_before = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(not_before)
        .not_valid_after(not_before + datetime.timedelta(days=1))
        .sign(key, hashes.SHA256())
    )
    paths = folder / f"{name}.crt", folder / f"{name}.key"
    paths[0].write_bytes(certificate.public_bytes(Encoding.PEM))
    paths[1].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    spki = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return *paths, hashlib.sha256(spki).digest()
