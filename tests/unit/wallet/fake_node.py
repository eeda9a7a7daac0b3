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
    receipt_of,
)
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_proof import leaf_hash as state_leaf
from tallystick.network.wire.blocks import Header, Result, link_of
from tallystick.network.wire.digest import Tag
from tallystick.network.wire.hashing import leaf_hashes
from tallystick.network.wire.ids import Epoch, Height, Link, NodeId, View
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import OpenAccount
from tallystick.network.wire.transactions.codec import body_id, decode, kind_of
from tallystick.network.wire.vote_signing import Phase, held_message, vote_message
from tallystick.wallet.transport.network_file import EndpointEntry
from tests.unit.wallet.networks import NOW_MS, SmallNetwork

OPENED = bytes([5]) * 20
RECORD = msgspec.msgpack.encode((1, 2, 0, 1, 1, (bytes([2]) * 33,), (("USD", 12_345),), ()))


@dataclass
class Ledger:
    """A fake ledger of certified blocks, each with one or more transactions."""

    network: SmallNetwork
    height: int = 0
    time_ms: int = NOW_MS
    receipts: dict[bytes, Receipt] = field(default_factory=dict)
    """Receipts by body id."""

    def order(
        self,
        raws: list[bytes],
        reason: RejectReason | None = None,
        signers: int = 3,
        **said: Any,
    ) -> None:
        """Add a block with these transactions. All settle, are rejected for `reason`, or get the
        given outcome fields.
        """
        self.height += 1
        ids = [body_id(raw) for raw in raws]
        outcomes = [
            replace(self._outcome(raw, index, reason), **said) for index, raw in enumerate(raws)
        ]
        transactions = Tree(ids)
        results = Tree([leaf_hash(OUTCOME.encode(outcome)) for outcome in outcomes])
        proof = self.block(transactions.root, results.root, bytes(32), signers)
        for index, raw in enumerate(raws):
            item = BundleItem(outcomes[index], transactions.path(index), results.path(index))
            self.receipts[ids[index]] = receipt_of(raw, proof, item)

    def block(
        self, tx_root: bytes, receipts_root: bytes, state_root: bytes, signers: int = 3
    ) -> BlockProof:
        """Return a block at the current height, signed by the first `signers` validators."""
        chain = self.network.terms.chain
        header = Header(
            1, chain, 0, 0, self.height, bytes([1]) * 32, bytes([2]) * 32, self.time_ms, 0, tx_root
        )
        result = Result(state_root, receipts_root)
        link = link_of(header, result)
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

    def bundles(self, ids: list[bytes]) -> list[bytes]:
        by_block: dict[int, list[Receipt]] = {}
        for each in ids:
            if (receipt := self.receipts.get(each)) is not None:
                by_block.setdefault(receipt.outcome.height, []).append(receipt)
        return [
            BUNDLE.encode(
                Bundle(
                    receipts[0].block,
                    tuple(
                        BundleItem(each.outcome, each.transaction_path, each.outcome_path)
                        for each in receipts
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

    def absence(
        self, account: bytes, id_: bytes, digest: bytes, until_ms: int
    ) -> AbsenceProof | bytes | None:
        """Return the non-inclusion proof, the body id if the transaction was ordered, or None while
        its window is open.
        """
        width = self.network.genesis.parameters.window_ms
        start_ms, oldest_ms = window_start(until_ms, width), window_start(self.time_ms, width)
        if start_ms >= oldest_ms:
            return None
        entries = sorted(
            each.outcome.account
            + each.outcome.id
            + each.outcome.digest
            + (BYTES_ONLY if each.outcome.reason == RejectReason.WRONG_KEYS.number else TOOK_ID)
            + each.outcome.body_id
            for each in self.receipts.values()
            if window_start(decode(each.transaction).valid_until_ms, width) == start_ms
        )
        place = lowest_authorized_entry(account, id_, digest)
        at = bisect_left(entries, place)
        if at < len(entries) and entries[at][:84] == place[:84]:
            return entries[at][-32:]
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
            for index in (at - 1, at)
        )
        proofs = [state.prove(key) for key in keys.values()]
        return AbsenceProof(mark, proofs[0], window, proofs[1], before, after, block)

    def _outcome(self, raw: bytes, index: int, reason: RejectReason | None) -> Outcome:
        transaction = decode(raw)
        return Outcome(
            version=1,
            lane=0,
            height=self.height,
            index=index,
            cause=0,
            body_id=body_id(raw),
            digest=self.network.digester.digest(transaction),
            kind=kind_of(transaction),
            account=transaction.account,
            id=transaction.id,
            status=Status.REJECTED if reason else Status.SETTLED,
            final=True,
            reason=reason.number if reason else 0,
            opened=OPENED if isinstance(transaction, OpenAccount) and not reason else b"",
        )


Manner = Callable[["FakeNode", list[bytes]], Any]
"""A fake node's behaviour. Maps (node, raws) to JSON submission results, a `web.Response` or a
`RejectReason`.
"""


@dataclass
class FakeNode:
    """A fake node API. `manner` determines the response to POST and can be changed while the node
    runs.
    """

    name: str
    ledger: Ledger
    manner: Manner
    member: int | None
    asked: list[bytes] = field(default_factory=list)
    """Every raw transaction submitted, including duplicates."""
    tokens: list[str] = field(default_factory=list)
    request_ids: list[str] = field(default_factory=list)
    genesis_hash: bytes | None = None
    conceals: bool = False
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
    looked_up: int = 0
    """The number of receipt requests received."""
    id_lookups: list[int] = field(default_factory=list)
    """The number of ids in each bulk lookup received."""
    knows_id_lookups: bool = False
    """If false, the node simulates a release without the route for bulk lookups."""
    root_keys: tuple[bytes, ...] | None = None
    """The root keys reported for every bank, with a threshold of one. None simulates a release
    without this route.
    """
    url: str = ""
    key_hash: bytes = b""
    _runner: web.AppRunner | None = None

    async def start(self, folder: Path) -> EndpointEntry:
        certificate, key, self.key_hash = tls_files(folder, self.name)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(certificate, key)
        app = web.Application(client_max_size=8 * 1024 * 1024)
        app.router.add_post("/v1/transactions", self._submit)
        app.router.add_get("/v1/receipts/{account}/{id}", self._receipt)
        app.router.add_get("/v1/absences/{account}/{id}", self._absence)
        app.router.add_get("/v1/transactions/{account}/{id}", self._missing)
        app.router.add_get("/v1/accounts/{account}", self._account)
        app.router.add_get("/v1/accounts/{account}/limits", self._missing)  # as an earlier release
        if self.knows_id_lookups:
            app.router.add_post("/v1/accounts/{account}/ids", self._used_ids)
        app.router.add_get("/v1/banks/{bank}/keys", self._root_keys)
        app.router.add_get("/v1/status", self._status)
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

    async def _submit(self, request: web.Request) -> web.Response:
        self.tokens.append(request.headers.get("Authorization", ""))
        self.request_ids.append(request.headers.get("X-Request-Id", ""))
        binary = request.content_type == "application/msgpack"
        body = await request.read()
        if binary:
            raws = msgspec.msgpack.decode(body)[2]
        else:
            raws = [bytes.fromhex(text) for text in msgspec.json.decode(body)["transactions"]]
        self.asked += raws
        results = self.manner(self, raws)
        if asyncio.iscoroutine(results):
            results = await results
        if isinstance(results, web.Response):
            return results
        if isinstance(results, RejectReason):
            return problem(results)
        if binary:
            return self._binary(raws, results)
        return web.json_response({"results": results})

    def _binary(self, raws: list[bytes], results: list[dict[str, Any]]) -> web.Response:
        rows = []
        for raw, result in zip(raws, results, strict=True):
            state = ("refused", "received", "accepted", "final").index(result["state"])
            reason = RejectReason[result["reason"]].number if result.get("reason") else 0
            receipt = self.ledger.receipts.get(body_id(raw))
            place = (receipt.outcome.height, receipt.outcome.index) if receipt else (0, 0)
            rows.append((state, body_id(raw), reason, *place))
        bundles = self.ledger.bundles([body_id(raw) for raw in raws])
        body = msgspec.msgpack.encode((rows, bundles))
        return web.Response(body=body, content_type="application/msgpack")

    async def _receipt(self, request: web.Request) -> web.Response:
        self.looked_up += 1
        if self.denies:
            return problem(RejectReason.FORBIDDEN, 403)
        if self.pruned:
            facts = {} if self.pruned_at is None else {"height": self.pruned_at}
            return problem(RejectReason.BELOW_SNAPSHOT, **facts)
        if self.lags:
            return problem(RejectReason.NOT_FOUND)
        for receipt in self.ledger.receipts.values():
            outcome = receipt.outcome
            names = {"account": outcome.account, "id": outcome.id}
            wanted = {**request.match_info, **request.query}
            for each in ("valid_until_ms", "min_height"):
                wanted.pop(each, None)
            wanted_bytes = {name: bytes.fromhex(text) for name, text in wanted.items()}
            names |= {"digest": outcome.digest, "body_id": outcome.body_id}
            if all(names[name] == value for name, value in wanted_bytes.items()):
                return web.json_response(receipt_to_document(receipt))
        return problem(RejectReason.NOT_FOUND)

    async def _used_ids(self, request: web.Request) -> web.Response:
        ids = (await request.json())["ids"]
        self.id_lookups.append(len(ids))
        if self.denies:
            return problem(RejectReason.FORBIDDEN, 403)
        known = {each.outcome.id.hex() for each in self.ledger.receipts.values()}
        used = [] if self.lags or self.pruned else [each for each in ids if each in known]
        return web.json_response({"used": used, "complete": not self.pruned})

    async def _absence(self, request: web.Request) -> web.Response:
        account, id_ = (bytes.fromhex(request.match_info[name]) for name in ("account", "id"))
        digest, until_ms = (
            bytes.fromhex(request.query["digest"]),
            int(request.query["valid_until_ms"]),
        )
        if self.conceals:
            return problem(RejectReason.NOT_FOUND)
        found = self.ledger.absence(account, id_, digest, until_ms)
        if found is None:
            return problem(RejectReason.NOT_FOUND)
        if isinstance(found, bytes):
            return web.json_response(
                {"code": RejectReason.ALREADY_ORDERED.code, "body_id": found.hex()},
                status=400,
                content_type="application/problem+json",
            )
        return web.json_response(to_document(found))

    async def _missing(self, request: web.Request) -> web.Response:
        return problem(RejectReason.NOT_FOUND)

    async def _account(self, request: web.Request) -> web.Response:
        return web.json_response(self.ledger.account(bytes.fromhex(request.match_info["account"])))

    async def _root_keys(self, request: web.Request) -> web.Response:
        if self.root_keys is None:
            return problem(RejectReason.NOT_FOUND)
        return web.json_response({"keys": [key.hex() for key in self.root_keys], "threshold": 1})

    async def _status(self, request: web.Request) -> web.Response:
        zeros = bytes(32).hex()
        genesis = self.genesis_hash or self.ledger.network.terms.genesis_hash
        return web.json_response(
            {
                "network": "small", "genesis_hash": genesis.hex(), "node": self.member or 0, "role": "member",
                "engine": "pbft", "epoch": 0, "view": 0, "leader": 0, "height": self.ledger.height, "link": zeros,
                "state_root": zeros, "block_time_ms": self.ledger.time_ms, "pool_size": 0, "in_flight": 0,
                "peers_up": [1, 2, 3], "halted": None, "ready": True,
            }
            | self.says
        )  # fmt: skip


def problem(reason: RejectReason, status: int | None = None, **facts: object) -> web.Response:
    statuses = {RejectReason.OVERLOADED: 429, RejectReason.NOT_FOUND: 404, RejectReason.UNAUTHENTICATED: 401,
                RejectReason.NOT_READY: 503, RejectReason.BELOW_SNAPSHOT: 410}  # fmt: skip
    return web.json_response(
        {
            "code": reason.code,
            "detail": reason.sentence,
            "title": "",
            "retryable": reason.retryable,
            **facts,
        },
        status=status or statuses.get(reason, 400),
        content_type="application/problem+json",
        headers={"Retry-After": "0"} if reason.retryable else {},
    )


def settling(node: FakeNode, raws: list[bytes]) -> list[dict[str, Any]]:
    """Behave like an honest node: order new transactions and return the known results."""
    new = [raw for raw in raws if body_id(raw) not in node.ledger.receipts]
    if new:
        node.ledger.order(new)
    return [
        {"state": "final", "receipt": receipt_to_document(node.ledger.receipts[body_id(raw)])}
        for raw in raws
    ]


def queueing(node: FakeNode, raws: list[bytes]) -> list[dict[str, Any]]:
    """Order new transactions as queued for insufficient funds."""
    new = [raw for raw in raws if body_id(raw) not in node.ledger.receipts]
    if new:
        node.ledger.order(new, RejectReason.INSUFFICIENT_FUNDS, status=Status.QUEUED, final=False)
    return settling(node, raws)


def rejecting(reason: RejectReason) -> Manner:
    def manner(node: FakeNode, raws: list[bytes]) -> list[dict[str, Any]]:
        node.ledger.order(raws, reason)
        return settling(node, raws)

    return manner


def refusing(reason: RejectReason) -> Manner:
    """Return a behaviour that refuses each transaction of a batch, or the whole request if it has
    only one or the reason is retryable.
    """

    def manner(node: FakeNode, raws: list[bytes]) -> Any:
        if len(raws) == 1 or reason.retryable:
            return reason
        return [{"state": "refused", "reason": reason.code} for _ in raws]

    return manner


async def _never() -> None:
    await asyncio.sleep(3_600)


def silent(node: FakeNode, raws: list[bytes]) -> Any:
    return _never()


def received(node: FakeNode, raws: list[bytes]) -> list[dict[str, Any]]:
    return [{"state": "received"} for _ in raws]


def accepted(node: FakeNode, raws: list[bytes], holders: int = 2) -> list[dict[str, Any]]:
    siblings = [body_id(raw) for raw in raws] + [bytes([9]) * 32]
    batch = Tag(b"tallystick/batch").hash(b"".join(siblings))
    network = node.ledger.network
    message = held_message(network.terms.chain, 0, batch)
    signed = [
        {"node": index, "signature": key.sign(message).hex()}
        for index, key in enumerate(network.vote_keys[:holders])
    ]
    return [
        {
            "state": "accepted",
            "holders": signed,
            "batch": batch.hex(),
            "siblings": [each.hex() for each in siblings],
        }
        for _ in raws
    ]


def tls_files(folder: Path, name: str) -> tuple[Path, Path, bytes]:
    """Create a long-expired self-signed certificate. Nodes are identified by key, so dates do not
    matter.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    begin = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(begin)
        .not_valid_after(begin + datetime.timedelta(days=1))
        .sign(key, hashes.SHA256())
    )
    paths = folder / f"{name}.crt", folder / f"{name}.key"
    paths[0].write_bytes(certificate.public_bytes(Encoding.PEM))
    paths[1].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    spki = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return *paths, hashlib.sha256(spki).digest()
