"""The statements with which reviewers sign screening decisions, as EIP-712 typed data.

A statement says in words what is decided, and ends with a reference that makes it valid only once,
at one bank (`services.compliance.screening.policy`).
"""

from collections.abc import Iterable
from operator import itemgetter
from typing import Any, Final

from tallystick.network.wire.eip712 import build_struct_hasher, keccak
from tallystick.network.wire.ids import TxDigest

_DOMAIN: Final = {"name": "Tallystick screening", "version": "1"}
_TYPES: Final = {
    "EIP712Domain": (("string", "name"), ("string", "version")),
    "ScreeningDecision": (("string", "statement"),),
}
_SENTENCES: Final = {
    "clear_hit": "Clear the sanctions hit {}.",
    "return_payment": "Return the blocked payment {} to its payer.",
    "waive_step": "Waive the outstanding step of the payment {}.",
}


def describe_action(action: str, target: str) -> str:
    """Return the first sentence of a statement on a hit's id or a payment's digest, in hex."""
    return _SENTENCES[action].format(target[:12])


def parse_cleared_hit(sentence: str) -> str:
    """Return the start of the id that the sentence of a clearance names."""
    return sentence.removesuffix(".").rpartition(" ")[2]


def describe_batch(sentences: Iterable[str]) -> str:
    """Return the text of a statement that makes several decisions, without its reference."""
    ordered = sorted(sentences)
    return f"Batch of {len(ordered)}: {' '.join(ordered)}"


def compute_statement_digest(statement: str) -> TxDigest:
    """Return the digest that a reviewer signs."""
    hash_domain, hash_message = (build_struct_hasher(name, _TYPES, itemgetter) for name in _TYPES)
    hashes = hash_domain(_DOMAIN) + hash_message({"statement": statement})
    return TxDigest(keccak(b"\x19\x01" + hashes))


def compute_change_id(statement: str) -> str:
    """Return the id by which a reviewer names the statement that they have read."""
    return compute_statement_digest(statement).hex()[:32]


def build_statement_typed_data(statement: str) -> dict[str, Any]:
    """Return the argument of `eth_signTypedData_v4`."""
    return {
        "types": {
            struct: [{"name": name, "type": kind} for kind, name in fields]
            for struct, fields in _TYPES.items()
        },
        "primaryType": "ScreeningDecision",
        "domain": _DOMAIN,
        "message": {"statement": statement},
    }
