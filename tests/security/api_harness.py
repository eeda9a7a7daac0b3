"""Runs the node's full HTTP API over real TLS on loopback, backed by a small fake ledger and a fake
driver.

Everything between the socket and those fakes is production code. The clock is frozen at `NOW_MS`
unless a test advances it.
"""

import asyncio
import json
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path
from typing import Self

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID
from joserfc import jwt
from joserfc.jwk import ECKey, OKPKey
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from tallystick.consensus.stall_status import Phase, WaitStatus
from tallystick.contracts.deadlines import find_deadline_error
from tallystick.contracts.protocol_levels import NEWEST
from tallystick.contracts.state import Account
from tallystick.network.proofs.checkpoints import Checkpoint, CheckpointDocument, Statement
from tallystick.network.proofs.epoch_steps import EpochPage
from tallystick.network.proofs.equivocation_file import EvidenceFile
from tallystick.network.proofs.expiry_windows import WINDOWS_KEY, WindowsMark, window_key
from tallystick.network.proofs.non_inclusion import AbsenceProof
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
)
from tallystick.network.proofs.signed_notes import SignatureLine, SignedNote
from tallystick.network.proofs.state_map import StateMap
from tallystick.network.proofs.state_records import ProvenRecord
from tallystick.network.transport.tls import spki_hash
from tallystick.network.wire.blocks import Header, Result
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.ids import AccountId, BodyId, NodeId, ParticipantId
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import Payment, Ready, Transaction, Transfer
from tallystick.network.wire.transactions.codec import TRANSACTION, body_id, encode, kind_number
from tallystick.network.wire.validator_survey import ValidatorSurvey
from tallystick.node.api.app import make_app
from tallystick.node.api.dependencies import ApiDependencies, Network
from tallystick.node.api.metrics import NodeGauges, NodeRequestMetrics
from tallystick.node.api.routes import ROUTES, observer_routes
from tallystick.node.core.effects import Answer
from tallystick.node.core.events import InvalidBody, Wait
from tallystick.node.core.mempool.admission import BodyChecker
from tallystick.server import bounds
from tallystick.server.http.credential_store import CredentialStore
from tallystick.server.http.rationed_server import RationedApiServer
from tallystick.server.ratelimit.quotas import Quotas
from tests.security.raw_client import RawHttpsClient
from tests.unit.network.wire import examples

NOW_MS = 1_700_000_000_000
EXPIRES_S = NOW_MS // 1000 + 3_600
OWN, OTHER, THIRD = AccountId(b"\x02" * 20), AccountId(b"\x03" * 20), AccountId(b"\x04" * 20)
"""Accounts of participants 2, 3 and 4."""
NETWORK = Network(examples.genesis())
CHECKER = BodyChecker(NETWORK.genesis)


@dataclass(frozen=True)
class Place:
    height: int
    index: int
    digest: bytes


@dataclass(frozen=True)
class Block:
    header: Header
    result: Result
    certificate: Certificate | None
    body_ids: tuple[bytes, ...]
    bodies: tuple[bytes, ...]


WAITING = WaitStatus(Phase.PROPOSAL, (NodeId(3),), 1, NOW_MS, 2, "a proposal of member 3")


@dataclass(frozen=True)
class NodeStatus:
    node: int = 0
    engine: str = "pbft"
    epoch: int = 0
    view: int = 3
    leader: int = 3
    height: int = 1
    first: int = 1
    link: bytes = b"\x0c" * 32
    state_root: bytes = b"\x0d" * 32
    block_time_ms: int = NOW_MS
    pool_size: int = 5
    peers_up: tuple[NodeId, ...] = (NodeId(1), NodeId(2))
    in_flight: int = 1
    waiting_for: str = "nothing"
    waiting: WaitStatus = WAITING
    peers_down: tuple[tuple[NodeId, int], ...] = ((NodeId(3), NOW_MS - 5_000),)
    catch_up_to: int | None = None
    final_since_start: bool = True
    oldest_pending_ms: int = 0
    not_voting_ms: int = 0
    is_view_active: bool = True
    alarm: str | None = None
    halted: str | None = None


def signed_transfer(account: AccountId, creditor: AccountId, number: int = 1) -> bytes:
    """Return a transfer signed by spend key 1."""
    draft = replace(
        examples.transfer(),
        chain=NETWORK.chain,
        account=account,
        creditor=creditor,
        id=number.to_bytes(32, "big"),
        valid_until_ms=NOW_MS + 60_000,
    )
    witness = examples.sign_digest(examples.spend_key(1), NETWORK.digest(draft))
    return encode(replace(draft, witnesses=(witness,)))


def signed_holdable_payment(account: AccountId, creditor: AccountId, number: int) -> bytes:
    """Return a payment that may be held, signed by spend key 1."""
    transfer = TRANSACTION.decode(signed_transfer(account, creditor, number))
    assert isinstance(transfer, Transfer)
    names = (
        "chain",
        "lane",
        "account",
        "id",
        "valid_until_ms",
        "payload_root",
        "creditor",
        "asset",
        "amount_minor",
    )
    draft = Payment(
        **{name: getattr(transfer, name) for name in names}, priority=0, request=bytes(32)
    )
    witness = examples.sign_digest(examples.spend_key(1), NETWORK.digest(draft))
    return encode(replace(draft, witnesses=(witness,)))


async def survey_no_validators() -> ValidatorSurvey:
    return ValidatorSurvey(0, (), ())


class FakeLedger:
    """One certified block of settled transfers, and one account for each of three participants."""

    def __init__(self, raws: Sequence[bytes]) -> None:
        self.height, self.time_ms, self.level = 1, NOW_MS, NEWEST
        self.link, self.state_root = b"\x0c" * 32, b"\x0d" * 32
        self.raws = list(raws)
        self.evidence_files: list[EvidenceFile] = []
        self.outcome_fields: tuple[Status, bool, int] = (Status.SETTLED, True, 0)
        """The status, finality and reason that every outcome reports."""
        self.waited = 0
        """The number of trailing transactions that were ordered in an earlier block and became
        final in this one.
        """
        self.accounts = {
            name: Account(
                number,
                1,
                0,
                1,
                (examples.spend_key(1).public_key.format(),),
                (("USD", 10_000),),
            )
            for name, number in ((OWN, 2), (OTHER, 3), (THIRD, 4))
        }

    def account(self, account: AccountId, /) -> Account | None:
        return self.accounts.get(account)

    def record(self, key: bytes, /) -> None:
        """Return None, because the ledger has only accounts."""

    def pending(self, account: bytes, payment_id: bytes, /) -> None:
        """Return None, because nothing is pending."""

    def last_modified_height(self, account: bytes, /) -> int:
        return 1

    def prove_record(self, key: bytes, /) -> ProvenRecord:
        record = self.accounts.get(AccountId(key.removeprefix(b"account/")))
        value = None if record is None else record.encode()
        state = StateMap()
        state.load([(sha256(key).digest(), bytes(32))])
        proof = state.prove(sha256(key).digest())
        return ProvenRecord(
            "tallystick/record", 1, key, value, bytes(32), proof, self._block_proof()
        )

    def prepare_absence_proof(
        self, account: bytes, payment_id: bytes, digest: bytes, valid_until_ms: int, /
    ) -> Callable[[], AbsenceProof]:
        """Return a proof builder. Every window up to now is closed and empty."""
        if valid_until_ms > NOW_MS:
            raise Refused(RejectReason.NOT_FOUND, "The window is not closed.")
        state = StateMap()
        mark = WindowsMark(1, NOW_MS + 1, NOW_MS + 1, 0, 0, b"")
        proofs = [state.prove(sha256(key).digest()) for key in (WINDOWS_KEY, window_key(0))]
        block = self._block_proof()
        return lambda: AbsenceProof(mark, proofs[0], None, proofs[1], None, None, block)

    def locate(self, account: bytes, payment_id: bytes, /) -> Place | None:
        for index, raw in enumerate(self.raws):
            transaction = TRANSACTION.decode(raw)
            if (transaction.account, transaction.id) == (account, payment_id):
                return Place(1, index, NETWORK.digest(transaction))
        return None

    def require_history(self, valid_until_ms: int | None, /) -> None:
        """Do nothing, because no blocks are pruned."""

    def locate_rejected_transaction(self, target_id: bytes, /) -> Place | None:
        for index, raw in enumerate(self.raws):
            if body_id(raw) == target_id:
                return Place(1, index, NETWORK.digest(TRANSACTION.decode(raw)))
        return None

    def is_block_cached(self, height: int, /) -> bool:
        return True

    def receipt(self, height: int, index: int, /) -> Receipt:
        return Receipt(1, self.raws[index], self._outcome(index), (), (), self._block_proof())

    def build_bundle(self, height: int, indexes: Sequence[int], /) -> bytes:
        items = tuple(BundleItem(self._outcome(index), (), ()) for index in indexes)
        return BUNDLE.encode(Bundle(self._block_proof(), items))

    def run(self, first: int, /) -> bytes:
        """Return a block range that contains no verifiable block."""
        return msgspec.msgpack.encode((self.height, None))

    def list_evidence(self) -> list[EvidenceFile]:
        return self.evidence_files

    def checkpoint(self, height: int | None, /) -> tuple[CheckpointDocument, SignedNote]:
        if height not in (None, 1):
            raise Refused(RejectReason.NOT_FOUND, "There is no such checkpoint.")
        statement = Statement(0, 1, self.link, bytes(32))
        checkpoint = Checkpoint(statement, bytes(8), bytes(96))
        note = SignedNote(
            statement.head(NETWORK.genesis), (SignatureLine("a", bytes(4), bytes(64)),)
        )
        return CheckpointDocument("tallystick/checkpoint", 1, checkpoint), note

    def read_epoch_page(self, first: int, /) -> EpochPage:
        return EpochPage(0, ())

    def read_block_hashes(self, first: int, count: int, /) -> bytes:
        return self.link * 2

    def prove_consistency(self, first: int, second: int, /) -> tuple[bytes, bytes, list[bytes]]:
        if second > 2:
            raise Refused(RejectReason.NOT_FOUND, "There is no such height.")
        return bytes(32), bytes(32), []

    def block(self, height: int, /) -> Block | None:
        proof = self._block_proof()
        bodies = tuple(body_id(raw) for raw in self.raws)
        ordered = len(self.raws) - self.waited
        raws = tuple(self.raws[:ordered])
        block = Block(proof.header, proof.result, proof.certificate, bodies[:ordered], raws)
        return block if height == 1 else None

    def _outcome(self, index: int) -> Outcome:
        raw = self.raws[index]
        transaction: Transaction = TRANSACTION.decode(raw)
        outcome = Outcome(
            1,
            0,
            1,
            index,
            0,
            body_id(raw),
            NETWORK.digest(transaction),
            kind_number(transaction),
            transaction.account,
            transaction.id,
            *self.outcome_fields,
        )
        return OUTCOME.decode(OUTCOME.encode(outcome))

    def _block_proof(self) -> BlockProof:
        root = bytes(32)
        header = Header(1, NETWORK.chain, 0, 0, 1, root, root, NOW_MS, 0, root)
        votes = tuple(CertVote(NodeId(n), bytes(64)) for n in range(3))
        certificate = Certificate(2, 0, 3, 1, self.link, root, votes)  # type: ignore[arg-type]
        return BlockProof(header, Result(self.state_root, root), certificate)


@dataclass
class FakeNode:
    """A fake `Node` and `Submitter`. `answers` sets the outcome per body; all others are reported
    as received.
    """

    ledger: FakeLedger
    current_status: NodeStatus = NodeStatus()
    answers: dict[bytes, Answer] = field(default_factory=dict)
    submissions: list[tuple[tuple[bytes, ...], Wait, ParticipantId | None, float]] = field(
        default_factory=list
    )
    refusal: Refused | None = None
    block_event: threading.Event | None = None
    """If set, submissions block on it, which simulates a slow driver."""
    room: bool = True

    @property
    def reader(self) -> FakeLedger:
        return self.ledger

    def status(self) -> NodeStatus:
        return self.current_status

    @property
    def has_capacity(self) -> bool:
        return self.room

    async def submit(
        self,
        bodies: Sequence[bytes],
        wait: Wait,
        participant: ParticipantId | None,
        timeout_s: float,
    ) -> tuple[Answer, ...]:
        self.submissions.append((tuple(bodies), wait, participant, timeout_s))
        if self.refusal is not None:
            raise self.refusal
        if self.block_event is not None:
            await asyncio.to_thread(self.block_event.wait)
        return tuple(self._build_answer(raw, participant) for raw in bodies)

    def _build_answer(self, raw: bytes, participant: ParticipantId | None) -> Answer:
        if raw in self.answers:
            return self.answers[raw]
        if raw in self.ledger.raws:
            payer = self.ledger.accounts[TRANSACTION.decode(raw).account]
            if participant not in (None, payer.participant):
                return Answer("refused", body_id(raw), RejectReason.FOREIGN_ACCOUNT)
            return Answer("final", body_id(raw), height=1, index=self.ledger.raws.index(raw))
        verdict = CHECKER.check(raw)
        if isinstance(verdict, InvalidBody):
            return Answer("refused", body_id(raw), verdict.reason, verdict.detail)
        until_ms, validity_ms = (
            verdict.transaction.valid_until_ms,
            NETWORK.genesis.parameters.max_validity_ms,
        )
        if reason := find_deadline_error(until_ms, self.ledger.time_ms, validity_ms):
            return Answer("refused", body_id(raw), reason)
        record = self.ledger.accounts.get(verdict.transaction.account)
        if participant is not None and record is not None and record.participant != participant:
            return Answer("refused", body_id(raw), RejectReason.FOREIGN_ACCOUNT)
        return Answer("received", body_id(raw))


@dataclass
class FakeLeadership:
    """Confirms every read and transfers leadership to validator 1, unless `refusal` is set."""

    refusal: RejectReason | None = None
    reads: int = 0
    handed_to: list[NodeId | None] = field(default_factory=list)

    async def confirm_quorum_read(self) -> None:
        self.reads += 1
        if self.refusal is not None:
            raise Refused(self.refusal)

    async def hand_over(self, to: NodeId | None) -> bool:
        self.handed_to.append(to)
        if self.refusal is not None:
            raise Refused(self.refusal)
        return True

    async def sign_level_readiness(self, level: int) -> Ready:
        if self.refusal is not None:
            raise Refused(self.refusal)
        return Ready(NodeId(0), NOW_MS + level, bytes(64))


@dataclass
class FakeAudit:
    lag_ms: int = 120
    blocks_executed: int = 7
    divergence: str | None = None


class FakeClock:
    def __init__(self) -> None:
        self.ms = NOW_MS

    def now_ms(self) -> int:
        return self.ms

    def now_s(self) -> float:
        return self.ms / 1000


def write_certificate_files(folder: Path, name: str) -> tuple[Path, Path]:
    """Write a self-signed certificate and its key, and return their paths."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    not_before = datetime.now(UTC) - timedelta(days=1)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(not_before)
        .not_valid_after(not_before + timedelta(days=365))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    crt, pem = folder / f"{name}.crt", folder / f"{name}.key"
    crt.write_bytes(certificate.public_bytes(Encoding.PEM))
    pem.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return crt, pem


def principal_entry(certificate: Path, participant: int = 2) -> str:
    """Return a principals file entry for a client that submits for a bank."""
    return f"""
[[principal]]
name = "{certificate.stem}"
certificate = "{certificate}"
key_hash = "{spki_hash(certificate.read_bytes()).hex()}"
scopes = ["submit"]
participant = {participant}
"""


class FakeTokenIssuer:
    """A test identity provider with an ES256 key and an Ed25519 key."""

    def __init__(self) -> None:
        self.es256 = ECKey.generate_key("P-256", parameters={"kid": "p"})
        self.ed25519 = OKPKey.generate_key("Ed25519", parameters={"kid": "e"})

    def jwks(self) -> bytes:
        keys = [key.as_dict(private=False) for key in (self.es256, self.ed25519)]
        return json.dumps({"keys": keys}).encode()

    def token(self, scope: str, participant: int | None = None, **claims: object) -> str:
        """Return a valid token. `claims` override the defaults, and None removes a claim."""
        payload: dict[str, object] = {
            "sub": "tester",
            "scope": scope,
            "aud": str(NETWORK.chain),
            "exp": EXPIRES_S,
            "participant": participant,
        }
        payload = {name: value for name, value in (payload | claims).items() if value is not None}
        return jwt.encode({"alg": "ES256", "kid": "p"}, payload, self.es256)


class NodeApiHarness:
    """Context manager that runs the server in a separate thread."""

    def __init__(
        self,
        folder: Path,
        observer: bool = False,
        requests_per_s: int = 10_000,
        transactions_per_s: int = 10_000,
        idle_s: float = bounds.IDLE_CONNECTION_S,
        host: str = "127.0.0.1",
        issuers: Path | None = None,
    ) -> None:
        self._host = host
        self._issuers = issuers
        self.clock = FakeClock()
        self.issuer = FakeTokenIssuer()
        self.settled = signed_transfer(OWN, OTHER, 1)
        self.foreign = signed_transfer(OTHER, THIRD, 2)
        self.node = FakeNode(FakeLedger([self.settled, self.foreign]))
        self.waiting: set[tuple[bytes, bytes]] = set()
        """The (account, id) pairs that the node reports as pending."""
        self.audit = FakeAudit()
        self.leadership = FakeLeadership()
        self.principal_files = write_certificate_files(folder, "treasury")
        self.stranger_files = write_certificate_files(folder, "stranger")
        crt, key = write_certificate_files(folder, "node")
        self.jwks, self.principals = folder / "jwks.json", folder / "principals.toml"
        self.jwks.write_bytes(self.issuer.jwks())
        self.principals.write_text(principal_entry(self.principal_files[0]))
        self.parts = self._build_parts(observer, requests_per_s, transactions_per_s)
        self.app = make_app(self.parts, observer_routes() if observer else ROUTES)
        self.context = self.credentials.create_tls_context(crt, key)
        self.certificate = crt.read_text()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever)
        self.server = RationedApiServer(self.app, self.context, idle_s=idle_s)

    def _build_parts(
        self, observer: bool, requests_per_s: int, transactions_per_s: int
    ) -> ApiDependencies:
        registry = CollectorRegistry()
        registry.register(NodeGauges(self.node.status, self.clock.now_ms))
        audience = str(NETWORK.chain)
        self.credentials = CredentialStore(
            self.jwks, self.principals, audience, self.clock.now_ms, registry, self._issuers
        )
        return ApiDependencies(
            network=NETWORK,
            node=self.node,
            submitter=None if observer else self.node,
            gate=self.credentials.create_access_control(),
            credentials=self.credentials,
            quotas=Quotas(requests_per_s, transactions_per_s, 10_000, self.clock.now_s),
            waits=lambda account, payment_id: (account, payment_id) in self.waiting,
            now_ms=self.clock.now_ms,
            registry=registry,
            meters=NodeRequestMetrics(registry),
            audit=(lambda: self.audit) if observer else None,
            leading=None if observer else self.leadership,
            survey_validators=None if observer else survey_no_validators,
            ledger_rows=None if observer else lambda: iter([[(b"m/final", bytes(40))]]),
        )

    def __enter__(self) -> Self:
        self._thread.start()
        port = asyncio.run_coroutine_threadsafe(
            self.server.start(self._host, 0), self._loop
        ).result()
        self.edge = RawHttpsClient("127.0.0.1", port, self.certificate)
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.run_coroutine_threadsafe(self.server.stop(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


def refused_answer(raw: bytes, reason: RejectReason) -> Answer:
    return Answer("refused", BodyId(body_id(raw)), reason)
