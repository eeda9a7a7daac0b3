"""Stateless validation of transactions, performed before they can be ordered.

It checks canonical encoding, chain id, lane and field limits, computes the EIP-712 digest, and
verifies the signatures against the included keys, which must be sorted and unique. Each node checks
each transaction once. This takes about 45 µs and is off the critical path of a proposal.

Checks against the ledger state (account, keys, id and deadline) are in
`node.core.mempool.prechecks`.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise

from tallystick.network.wire import bounds
from tallystick.network.wire.eip712 import Digester, Domain
from tallystick.network.wire.errors import Refused
from tallystick.network.wire.genesis import Genesis, chain_of, genesis_hash
from tallystick.network.wire.ids import BodyId, TxDigest
from tallystick.network.wire.keys import is_low_s, is_valid_spend_key, verify_spend_signature
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.network.wire.transactions import SUITE_SECP256K1_EIP712, Witness
from tallystick.network.wire.transactions.codec import body_id as id_of
from tallystick.network.wire.transactions.codec import decode, decode_canonical
from tallystick.node.core.events import BodyVerdict, CheckedBody, InvalidBody


class BodyChecker:
    """Verifies raw transactions for one network. It has no mutable state and may run in another
    thread or process.
    """

    __slots__ = ("_chain", "_digester", "_lane")

    def __init__(self, genesis: Genesis) -> None:
        network_hash = genesis_hash(genesis)
        self._chain = chain_of(network_hash)
        self._lane = genesis.lane
        self._digester = Digester(Domain(self._chain, network_hash))

    def check(self, raw: bytes) -> BodyVerdict:
        """Verify one raw transaction and return it decoded, or return the reason why it is
        invalid.
        """
        return self.check_all([raw], [id_of(raw)])[0]

    def check_all(self, raws: list[bytes], ids: Sequence[BodyId]) -> list[BodyVerdict]:
        """Verify several raw transactions and return a result for each. The digests of transfers
        are computed in bulk for speed.

        `ids` contains the body id of each transaction.
        """
        # Two passes are faster than one, in which decoding and libsecp256k1 would alternate.
        return [
            _verify_signatures(body) if isinstance(body, CheckedBody) else body
            for body in self._decode_all(raws, ids)
        ]

    def decode_unverified(self, bodies: Mapping[BodyId, bytes]) -> list[CheckedBody]:
        """Return the transactions that would be valid if their signatures were. The results must
        never enter the mempool.
        """
        results = self._decode_all(list(bodies.values()), bodies)
        return [result for result in results if isinstance(result, CheckedBody)]

    def _decode_all(self, raws: list[bytes], ids: Iterable[BodyId]) -> list[BodyVerdict]:
        digests = self._digester.digest_transfers(raws)
        return [
            self._decode(raw, body_id, digest)
            for raw, body_id, digest in zip(raws, ids, digests, strict=True)
        ]

    def _decode(self, raw: bytes, body_id: BodyId, digest: TxDigest | None) -> BodyVerdict:
        """Check one transaction's encoding and fields, and return either the decoded transaction
        or the reason why it is invalid.

        `digest` is its precomputed digest if `raw` is known to be canonical, and None otherwise.
        """
        try:
            transaction = decode(raw) if digest is None else decode_canonical(raw)
        except Refused as error:
            return InvalidBody(body_id, error.reason, error.detail)
        if transaction.chain != self._chain:
            return InvalidBody(body_id, RejectReason.WRONG_CHAIN)
        if transaction.lane != self._lane:
            return InvalidBody(body_id, RejectReason.WRONG_LANE)
        field_error = transaction.find_field_error()
        if field_error is not None:
            return InvalidBody(body_id, RejectReason.BAD_FIELD, field_error)
        if digest is None:
            digest = self._digester.digest(transaction)
        idempotency_key = transaction.account + transaction.id
        return CheckedBody(raw, transaction, body_id, digest, idempotency_key)


def _verify_signatures(body: CheckedBody) -> BodyVerdict:
    """Return `body` if all of its signatures are valid, or else the first problem with them."""
    witnesses = body.transaction.witnesses
    if len(witnesses) != 1:  # the usual single signature needs none of these checks
        if not witnesses:
            return InvalidBody(body.body_id, RejectReason.NO_SIGNATURE)
        if len(witnesses) > bounds.SIGNATURES_MAX:
            return InvalidBody(body.body_id, RejectReason.TOO_MANY_SIGNATURES)
        if any(left.key >= right.key for left, right in pairwise(witnesses)):
            return InvalidBody(body.body_id, RejectReason.UNSORTED_SIGNATURES)
    for witness in witnesses:
        if witness.suite != SUITE_SECP256K1_EIP712:
            return InvalidBody(body.body_id, RejectReason.UNKNOWN_SUITE)
        if not verify_spend_signature(witness.key, body.digest, witness.signature):
            return InvalidBody(body.body_id, _classify_bad_signature(witness))
    return body


def _classify_bad_signature(witness: Witness) -> RejectReason:
    if not is_valid_spend_key(witness.key):
        return RejectReason.BAD_KEY
    return (
        RejectReason.BAD_SIGNATURE if is_low_s(witness.signature) else RejectReason.HIGH_S_SIGNATURE
    )
