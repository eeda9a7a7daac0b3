"""Validators' signed statements about which payment ids an account has used, and their tally.

No certified root covers the used ids, so a conclusion needs f+1 validators. Each signs the query
together with its response, which lets one validator relay the others' statements.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from struct import Struct as Packing
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from tallystick.network.proofs.cosignatures import Cosignature, check_cosignature
from tallystick.network.proofs.payment_events import signed_legs
from tallystick.network.proofs.receipts import Status
from tallystick.network.proofs.validator_set import MemberSet
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.transactions import Bytes32, Leg, Transaction

RETENTION_DAYS: Final = 3_653
"""Ten years. A validator that has every id of this period reports its ids as complete."""
IDS_MAX: Final = 2_048
"""Maximum number of ids in one query."""
RELAY_TIMEOUT_MS: Final = 1_200
"""How long a validator waits for the others' statements. Its client must wait that much longer."""
NONCE_BYTES: Final = 16
NO_TERMS: Final = bytes(16)
"""Replaces the terms of a transaction whose bytes a validator never had."""

_SIGNED: Final = Packing(">15sQH32s32s")


class IdQuery(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=1):
    """Asks which of these ids an account has used."""

    account: Annotated[bytes, Meta(min_length=20, max_length=20)]
    ids: Annotated[tuple[Bytes32, ...], Meta(max_length=IDS_MAX)]
    nonce: Annotated[bytes, Meta(max_length=NONCE_BYTES)]


class IdUse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The position and outcome of the latest transaction that used an id."""

    height: U64
    index: U64
    time_ms: U64
    status: int = 0
    """The `Status`, or 0 if the validator still has the block and serves the receipt instead."""
    reason: int = 0
    terms: Annotated[bytes, Meta(max_length=len(NO_TERMS))] = NO_TERMS

    @property
    def is_settled(self) -> bool:
        return self.status == Status.SETTLED

    @property
    def has_failed(self) -> bool:
        return self.status in (Status.REJECTED, Status.EXPIRED)

    @property
    def lacks_terms(self) -> bool:
        """Whether the block is pruned and it is unknown what the transaction paid to whom."""
        return self.status != 0 and self.terms == NO_TERMS

    def differs_from(self, transaction: Transaction) -> bool:
        """Return whether the id is known to have been used for other payees, assets or amounts."""
        return self.terms not in (NO_TERMS, hash_terms(transaction))


class IdStatement(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """One validator's response to an `IdQuery`."""

    time_ms: U64
    """The timestamp of its last final block."""
    from_height: U64
    """The height from which it has every id."""
    is_complete: bool
    """Whether that includes the account's whole life, or the last `RETENTION_DAYS`."""
    uses: Annotated[tuple[tuple[Bytes32, IdUse], ...], Meta(max_length=IDS_MAX)]


class SignedResponse(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An encoded response, with a validator's signature of `build_response_statement`."""

    payload: bytes
    signature: Cosignature

    def verify(self, query: bytes, chain: int, lane: int, members: MemberSet) -> None:
        """Raise `Refused(BAD_PROOF)` unless one of `members` gave this response to `query`."""
        statement = build_response_statement(chain, lane, query, self.payload)
        check_cosignature(self.signature, statement, chain, lane, members)


ID_QUERY: Final = Codec(IdQuery, bytes_max=128 * 1024)
ID_STATEMENT: Final = Codec(IdStatement, bytes_max=256 * 1024)
SIGNED_RESPONSE: Final = Codec(SignedResponse, bytes_max=1024 * 1024)


def build_response_statement(chain: int, lane: int, query: bytes, payload: bytes) -> bytes:
    """Return the statement that `payload` is the response to the encoded `query`."""
    hashes = sha256(query).digest(), sha256(payload).digest()
    return _SIGNED.pack(b"tallystick/ids\0", chain, lane, *hashes)


def hash_terms(transaction: Transaction) -> bytes:
    """Return a hash of who pays what to whom. Validators store it, so it must never change."""
    return hash_legs(signed_legs(transaction))


def hash_legs(legs: Sequence[Leg]) -> bytes:
    rows = [(leg.debtor, leg.creditor, leg.asset, leg.amount_minor) for leg in legs]
    return sha256(msgspec.msgpack.encode(rows)).digest()[: len(NO_TERMS)]


def select_agreed_terms(reported_terms: Sequence[bytes], needed: int) -> bytes:
    """Return the terms that `needed` validators report, or else `NO_TERMS`."""
    counts = Counter(terms for terms in reported_terms if terms != NO_TERMS)
    return next((terms for terms, count in counts.items() if count >= needed), NO_TERMS)


@dataclass(frozen=True, slots=True)
class IdFinding:
    """What the validators' statements say about one id."""

    is_unused: bool = False
    """Whether f+1 validators with complete ids report no use."""
    use: IdUse | None = None
    """The use on which f+1 validators agree."""
    claims: tuple[IdUse, ...] = ()
    """Every reported use, true or not."""
    has_unsigned_claim: bool = False
    """Whether a node reports a use, but no statement of the current epoch does."""
    lacks_relay: bool = False
    """Whether too few validators are listed, and no relayed statements show the id as unused."""

    @property
    def is_conclusive(self) -> bool:
        """Whether further statements could add nothing."""
        return self.is_unused or (self.use is not None and not self.use.lacks_terms)


class IdTally:
    """The verified statements for one query, one for each validator."""

    def __init__(self, query: IdQuery, fresh_from_ms: int) -> None:
        """A validator whose last block precedes `fresh_from_ms` cannot report an id as unused."""
        self.query = query
        self.encoded_query = ID_QUERY.encode(query)
        self._fresh_from_ms = fresh_from_ms
        self._needed = 1
        self._epoch = 0
        self._claims: dict[bytes, dict[int, IdUse]] = {}
        self.statements: dict[int, IdStatement] = {}
        self.complete_signers: set[int] = set()

    def add_response(self, response: SignedResponse, members: MemberSet) -> None:
        """Count a response whose signature is verified. Raises `Refused` if it is malformed."""
        if response.signature.epoch > self._epoch:  # the keys of an earlier epoch may have leaked
            self._epoch, self._needed = response.signature.epoch, 1
            self._claims, self.statements, self.complete_signers = {}, {}, set()
        signer = response.signature.signer
        if signer in self.statements:
            return
        statement = self.statements[signer] = ID_STATEMENT.decode(response.payload)
        self._needed = max(self._needed, members.faults + 1)
        if statement.is_complete and statement.time_ms >= self._fresh_from_ms:
            self.complete_signers.add(signer)
        for payment_id, use in statement.uses:
            self._claims.setdefault(payment_id, {})[signer] = use

    @property
    def is_complete(self) -> bool:
        """Whether f+1 validators have complete ids."""
        return len(self.complete_signers) >= self._needed

    @property
    def claimed_ids(self) -> set[bytes]:
        """The ids of the query that any validator reports as used."""
        return self._claims.keys() & self.query.ids

    @property
    def is_decided(self) -> bool:
        """Whether f+1 validators agree on every id, including the terms of each use."""
        findings = map(self.build_finding, self.claimed_ids)
        return self.is_complete and all(finding.is_conclusive for finding in findings)

    def build_finding(self, payment_id: bytes) -> IdFinding:
        """Return what the statements so far say about one id of the query."""
        claims_by_signer = self._claims.get(payment_id, {})
        claims = tuple(claims_by_signer.values())
        for use, count in Counter(replace(claim, terms=NO_TERMS) for claim in claims).items():
            if count >= self._needed:
                reported_terms = [claim.terms for claim in claims if claim.height == use.height]
                terms = select_agreed_terms(reported_terms, self._needed)
                return IdFinding(use=replace(use, terms=terms), claims=claims)
        is_unused = len(self.complete_signers - claims_by_signer.keys()) >= self._needed
        return IdFinding(is_unused, claims=claims)
