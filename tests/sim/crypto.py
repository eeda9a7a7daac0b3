"""Keys for a simulation run: fast fake vote keys behind the real interfaces, and real client keys.

A fake signature is a keyed BLAKE2b hash that takes about a microsecond. It is deterministic, 64
bytes long, and can be made only by the key's owner, which is all that the protocol relies on. One
run in twenty uses Ed25519.

Transactions carry real secp256k1 signatures. Verification is pure, so each body is verified once
per run and the nodes share the result.
"""

from dataclasses import dataclass, field
from functools import cache
from hashlib import blake2b, sha256

from coincurve import PrivateKey
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import replace

from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import BodyId, NodeId
from tallystick.network.wire.keys import verify_vote
from tallystick.network.wire.transactions import Transaction, Witness
from tallystick.network.wire.transactions.codec import encode
from tallystick.node.core.events import BodyVerdict, CheckedBody
from tallystick.node.core.mempool.admission import BodyChecker


class VoteKeys:
    """The validators' vote keys, fake or real."""

    def __init__(self, members: int, real: bool) -> None:
        self._real = real
        self._secrets: dict[int, bytes] = {}
        self._private_keys: dict[int, Ed25519PrivateKey] = {}
        self._secret_by_key: dict[bytes, bytes] = {}
        self.public: dict[int, bytes] = {}
        self.numbers: dict[bytes, int] = {}
        for node in range(members):
            self.add_key(node)

    def add_key(self, number: int) -> bytes:
        """Derive a key and return its public half. Each node starts with the key of its id."""
        secret = self._secrets[number] = sha256(b"vote key %d" % number).digest()
        private_key = self._private_keys[number] = Ed25519PrivateKey.from_private_bytes(secret)
        public_key = self.public[number] = private_key.public_key().public_bytes_raw()
        self._secret_by_key[public_key], self.numbers[public_key] = secret, number
        return public_key

    def sign(self, node: int, message: bytes) -> bytes:
        if self._real:
            return self._private_keys[node].sign(message)
        return blake2b(message, key=self._secrets[node]).digest()

    def sign_with_real_key(self, node: int, message: bytes) -> bytes:
        """Return a real signature with the node's vote key, because contracts always verify real
        signatures.
        """
        return self._private_keys[node].sign(message)

    def verify(self, key: bytes, message: bytes, signature: bytes) -> bool:
        if self._real:
            return verify_vote(key, message, signature)
        secret = self._secret_by_key.get(key)
        return secret is not None and blake2b(message, key=secret).digest() == signature


@dataclass(frozen=True, slots=True)
class Signer:
    """The simulator's implementation of `node.core.ports.VoteSigner`."""

    node: NodeId
    keys: VoteKeys

    def sign(self, message: bytes) -> bytes:
        return self.keys.sign(self.node, message)


@cache
def derive_spend_key(number: int) -> PrivateKey:
    """Return a client's private key, which is the same in every run."""
    return PrivateKey(sha256(b"spend key %d" % number).digest())


@cache
def derive_spend_public_key(number: int) -> bytes:
    return derive_spend_key(number).public_key.format()


class TransactionSigner:
    """Signs transactions for one network."""

    def __init__(self, genesis: Genesis) -> None:
        hash_ = genesis_hash(genesis)
        self.chain = chain_of(hash_)
        self.digest = Digester(Domain(self.chain, hash_)).digest

    def sign(self, draft: Transaction, *keys: int) -> bytes:
        """Return the encoded transaction with one valid signature per key, sorted by key."""
        digest = self.digest(draft)
        witnesses = [
            Witness(
                0,
                derive_spend_public_key(key),
                derive_spend_key(key).sign_recoverable(digest, hasher=None)[:64],
            )
            for key in keys
        ]
        witnesses.sort(key=lambda witness: witness.key)
        return encode(replace(draft, witnesses=tuple(witnesses)))


@dataclass(slots=True)
class CachingBodyChecker:
    """A `BodyChecker` that caches its results."""

    checker: BodyChecker
    known: dict[bytes, BodyVerdict] = field(default_factory=dict)
    by_id: dict[BodyId, BodyVerdict] = field(default_factory=dict)

    def check(self, raw: bytes) -> BodyVerdict:
        verdict = self.known.get(raw)
        if verdict is None:
            verdict = self.known[raw] = self.checker.check(raw)
            self.by_id[verdict.body_id] = verdict
        return verdict

    def get_result(self, body: BodyId) -> BodyVerdict:
        """Return the cached result for a body that has already been checked."""
        return self.by_id[body]

    def get_raw(self, body: BodyId) -> bytes:
        """Return the bytes of a valid transaction."""
        verdict = self.by_id[body]
        if not isinstance(verdict, CheckedBody):
            raise KeyError(body)
        return verdict.raw
