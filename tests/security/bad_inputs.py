"""A table of every kind of invalid transaction, with the HTTP response that it must get.

The table is built for a `Target`: an address, a token, and an account that may pay. It runs against
an app with fake dependencies (`test_bad_input_http`) and, including the cases that need a ledger,
against a real node (`judge`).
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, TypeVar

from coincurve import PrivateKey
from msgspec import msgpack
from msgspec.structs import replace

from tallystick.network.wire.ids import AccountId, PaymentId
from tallystick.network.wire.transactions import OpenAccount, Transaction, Transfer, Witness
from tallystick.network.wire.transactions.codec import encode
from tests.security.raw_client import RawHttpsClient, Reply

Draft = TypeVar("Draft", Transfer, OpenAccount)
SECP256K1_ORDER: Final = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141


@dataclass(frozen=True)
class Target:
    """A node under test, and an account that may pay through it."""

    edge: RawHttpsClient
    token: str
    """A token with the `submit` scope for the participant of `payer`."""
    chain: int
    digest: Callable[[Transaction], bytes]
    payer: AccountId
    payer_key: PrivateKey
    """The only key of `payer`."""
    creditor: AccountId
    foreign: AccountId
    """An account of another participant."""
    foreign_key: PrivateKey
    now_ms: int
    """The ledger's time, accurate to a few seconds."""
    max_validity_ms: int
    asset: str = "USD"
    first_id: int = 900_000
    """Ids from this number up are reserved for this table."""


@dataclass(frozen=True)
class InvalidTransaction:
    """An invalid transaction. It must get one of `codes`, and `status` if it is refused before
    ordering.
    """

    name: str
    raw: bytes
    status: int
    codes: tuple[str, ...]
    needs_ledger: bool = False
    """If true, only an executing node can detect the problem, and the code may be a receipt's
    reason.
    """


def build_transfer(target: Target, number: int, **changes: object) -> Transfer:
    """Return an unsigned transfer that is valid except for `changes`."""
    transfer = Transfer(
        chain=target.chain,
        lane=0,
        account=target.payer,
        id=PaymentId((target.first_id + number).to_bytes(32, "big")),
        valid_until_ms=target.now_ms + 120_000,
        payload_root=bytes(32),
        creditor=target.creditor,
        asset=target.asset,
        amount_minor=1,
    )
    return replace(transfer, **changes)


def build_witness(
    target: Target, transaction: Transaction, key: PrivateKey | None = None
) -> Witness:
    return sign_digest(target.digest(transaction), key or target.payer_key)


def sign_digest(digest: bytes, key: PrivateKey) -> Witness:
    signature = key.sign_recoverable(digest, hasher=None)[:64]
    return Witness(0, key.public_key.format(), signature)


def sign(target: Target, transaction: Draft, *keys: PrivateKey) -> Draft:
    witnesses = [build_witness(target, transaction, key) for key in keys or (target.payer_key,)]
    witnesses.sort(key=lambda signature: signature.key)
    return replace(transaction, witnesses=tuple(witnesses))


def build_signed_transfer(
    target: Target, number: int, *keys: PrivateKey, **changes: object
) -> Transfer:
    return sign(target, build_transfer(target, number, **changes), *keys)


def build_open_account(
    target: Target, number: int, threshold: int, *keys: PrivateKey
) -> OpenAccount:
    """Return a transaction in which the payer, a root account, opens an account that requires
    `threshold` of `keys`.
    """
    template = build_transfer(target, number)
    return sign(
        target,
        OpenAccount(
            template.chain,
            template.lane,
            template.account,
            template.id,
            template.valid_until_ms,
            template.payload_root,
            keys=tuple(sorted(key.public_key.format() for key in keys)),
            threshold=threshold,
            tier=1,
            seed=bytes(16),
        ),
    )


def encode_valid_transfer(target: Target, number: int) -> bytes:
    """Return a valid encoded transfer."""
    return encode(build_signed_transfer(target, number))


def malformed_cases(target: Target) -> Iterator[InvalidTransaction]:
    """Yield byte strings that are not transactions of this network."""
    raw = encode_valid_transfer(target, 1)
    lane_offset = raw.index(b"\x00", 1 + 1 + 9)
    yield InvalidTransaction("garbage", b"\xde\xad\xbe\xef" * 8, 400, ("MALFORMED",))
    yield InvalidTransaction("one byte", b"\x00", 400, ("MALFORMED",))
    yield InvalidTransaction("text", b"pay me", 400, ("MALFORMED",))
    yield InvalidTransaction("oversized", raw + bytes(8_193 - len(raw)), 400, ("OVERSIZED",))
    yield InvalidTransaction(
        "just not oversized", raw + bytes(8_192 - len(raw)), 400, ("MALFORMED",)
    )
    yield InvalidTransaction("truncated", raw[:-1], 400, ("MALFORMED",))
    yield InvalidTransaction("truncated to half", raw[: len(raw) // 2], 400, ("MALFORMED",))
    yield InvalidTransaction("a byte too many", raw + b"\x00", 400, ("MALFORMED",))
    yield InvalidTransaction(
        "a wide zero",
        raw[:lane_offset] + b"\xcc\x00" + raw[lane_offset + 1 :],
        400,
        ("NON_CANONICAL",),
    )
    fields = msgpack.decode(raw)
    yield InvalidTransaction("a field missing", msgpack.encode(fields[:-3]), 400, ("MALFORMED",))
    yield InvalidTransaction(
        "defaults left out", msgpack.encode(fields[:-2]), 400, ("NON_CANONICAL",)
    )
    yield InvalidTransaction("a field too many", msgpack.encode([*fields, 0]), 400, ("MALFORMED",))
    yield InvalidTransaction(
        "an unknown kind", msgpack.encode([99, *fields[1:]]), 400, ("MALFORMED",)
    )
    yield InvalidTransaction("a map", msgpack.encode({"kind": 3}), 400, ("MALFORMED",))
    yield InvalidTransaction("nested without end", b"\x91" * 5_000, 400, ("MALFORMED",))
    yield InvalidTransaction(
        "amount zero", msgpack.encode([*fields[:-3], 0, *fields[-2:]]), 400, ("MALFORMED",)
    )
    yield InvalidTransaction(
        "amount beyond 2**63",
        msgpack.encode([*fields[:-3], 2**63, *fields[-2:]]),
        400,
        ("MALFORMED",),
    )
    yield InvalidTransaction(
        "amount a float", msgpack.encode([*fields[:-3], 1.0, *fields[-2:]]), 400, ("MALFORMED",)
    )


def bad_field_cases(target: Target) -> Iterator[InvalidTransaction]:
    """Yield transactions whose fields are individually valid but inconsistent with each other."""
    first_key, second_key = PrivateKey(b"\x0a" * 32), PrivateKey(b"\x0b" * 32)
    high_threshold = encode(build_open_account(target, 7, 3, first_key, second_key))
    yield InvalidTransaction(
        "a threshold above the number of keys", high_threshold, 400, ("BAD_FIELD",)
    )
    yield InvalidTransaction(
        "one key twice",
        encode(build_open_account(target, 8, 2, first_key, first_key)),
        400,
        ("BAD_FIELD",),
    )


def bad_envelope_cases(target: Target) -> Iterator[InvalidTransaction]:
    """Yield transactions with the wrong network, lane or time."""
    yield InvalidTransaction(
        "wrong chain",
        encode(build_signed_transfer(target, 2, chain=target.chain - 1)),
        400,
        ("WRONG_CHAIN",),
    )
    yield InvalidTransaction(
        "wrong lane", encode(build_signed_transfer(target, 3, lane=1)), 400, ("WRONG_LANE",)
    )
    expired = encode(build_signed_transfer(target, 4, valid_until_ms=target.now_ms - 60_000))
    yield InvalidTransaction("past deadline", expired, 400, ("PAST_DEADLINE",))
    far_deadline_ms = target.now_ms + target.max_validity_ms + 120_000
    yield InvalidTransaction(
        "too far deadline",
        encode(build_signed_transfer(target, 5, valid_until_ms=far_deadline_ms)),
        400,
        ("TOO_FAR_DEADLINE",),
    )


def bad_signature_cases(target: Target) -> Iterator[InvalidTransaction]:
    """Yield well-formed transactions with invalid signatures."""
    unknown_keys = [PrivateKey(bytes([200 + n]) * 32) for n in range(11)]
    transfer = build_signed_transfer(target, 6)
    (valid_witness,) = transfer.witnesses

    def build_case(name: str, code: str, *witnesses: Witness) -> InvalidTransaction:
        return InvalidTransaction(
            name, encode(replace(transfer, witnesses=witnesses)), 400, (code,)
        )

    flipped = bytes([valid_witness.signature[0] ^ 1]) + valid_witness.signature[1:]
    s = int.from_bytes(valid_witness.signature[32:], "big")
    high_s = valid_witness.signature[:32] + (SECP256K1_ORDER - s).to_bytes(32, "big")
    witness_pair = sorted(
        (valid_witness, build_witness(target, transfer, unknown_keys[0])),
        key=lambda signature: signature.key,
    )
    yield build_case("no signature", "NO_SIGNATURE")
    yield build_case("a flipped bit", "BAD_SIGNATURE", replace(valid_witness, signature=flipped))
    yield build_case(
        "a signature of zeros", "BAD_SIGNATURE", replace(valid_witness, signature=bytes(64))
    )
    yield build_case("high s", "HIGH_S_SIGNATURE", replace(valid_witness, signature=high_s))
    yield build_case("unsorted", "UNSORTED_SIGNATURES", *reversed(witness_pair))
    yield build_case("the same twice", "UNSORTED_SIGNATURES", valid_witness, valid_witness)
    yield build_case("unknown suite", "UNKNOWN_SUITE", replace(valid_witness, suite=1))
    yield build_case(
        "a key off the curve", "BAD_KEY", replace(valid_witness, key=b"\x02" + b"\xff" * 32)
    )
    yield build_case(
        "an uncompressed prefix",
        "BAD_KEY",
        replace(valid_witness, key=b"\x04" + valid_witness.key[1:]),
    )
    tampered = replace(transfer, amount_minor=2)
    yield InvalidTransaction(
        "an amount changed after signing", encode(tampered), 400, ("BAD_SIGNATURE",)
    )
    excess_witnesses = sorted(
        (build_witness(target, transfer, key) for key in unknown_keys),
        key=lambda signature: signature.key,
    )
    too_many_case = InvalidTransaction(
        "eleven signatures",
        encode(replace(transfer, witnesses=tuple(excess_witnesses))),
        400,
        ("TOO_MANY_SIGNATURES",),
    )
    yield too_many_case


def ledger_dependent_cases(target: Target) -> Iterator[InvalidTransaction]:
    """Yield valid transactions that only a node with a ledger can refuse, before ordering or with a
    receipt.
    """
    unknown_key = PrivateKey(b"\xc8" * 32)
    unknown_account = AccountId(b"\xee" * 20)
    yield InvalidTransaction(
        "unknown account",
        encode(build_signed_transfer(target, 20, account=unknown_account)),
        400,
        ("UNKNOWN_ACCOUNT", "FOREIGN_ACCOUNT"),
        needs_ledger=True,
    )
    yield InvalidTransaction(
        "somebody else's key",
        encode(build_signed_transfer(target, 21, unknown_key)),
        400,
        ("WRONG_KEYS",),
        True,
    )
    yield InvalidTransaction(
        "one signature too many",
        encode(build_signed_transfer(target, 22, target.payer_key, unknown_key)),
        400,
        ("WRONG_KEYS", "TOO_MANY_SIGNATURES"),
        True,
    )
    foreign = encode(build_signed_transfer(target, 23, target.foreign_key, account=target.foreign))
    yield InvalidTransaction("another participant's account", foreign, 403, ("FOREIGN_ACCOUNT",))


def all_cases(target: Target) -> tuple[InvalidTransaction, ...]:
    return (
        *malformed_cases(target),
        *bad_field_cases(target),
        *bad_envelope_cases(target),
        *bad_signature_cases(target),
        *ledger_dependent_cases(target),
    )


def check_case(target: Target, case: InvalidTransaction, wait: str = "final") -> str | None:
    """Submit one case. Return an error message if the response is wrong, otherwise None."""
    reply = target.edge.submit(target.token, case.raw, wait=wait)
    code, status = reply.code, reply.status
    if case.needs_ledger and status == 200:
        code = get_reason_code(reply)
        status = case.status
    if (status, code in case.codes) != (case.status, True):
        return f"{case.name}: {reply.status} {code}, expected {case.status} {case.codes}: {reply.body[:300]!r}"
    return None


def get_reason_code(reply: Reply) -> str | None:
    """Return the reason code of the only result, from its refusal or its receipt."""
    (result,) = reply.document["results"]
    if result["state"] == "final":
        reason: str | None = result["receipt"]["outcome"]["reason"]
        return reason
    return str(result["reason"])


def check_reused_id(target: Target, number: int = 30) -> str | None:
    """Check that reusing an id with different content gives ID_TAKEN and leaves the first payment
    intact. Requires a ledger.
    """
    first = target.edge.submit(target.token, encode_valid_transfer(target, number), wait="final")
    if first.status != 200 or get_reason_code(first) is not None:
        return f"the first payment did not settle: {first.body[:300]!r}"
    conflicting = encode(build_signed_transfer(target, number, amount_minor=2))
    second = target.edge.submit(target.token, conflicting, wait="final")
    code = second.code or get_reason_code(second)
    return None if code == "ID_TAKEN" else f"a reused id: {second.status} {code}"


def check_too_few_signatures(target: Target, number: int = 40) -> str | None:
    """Check that one signature on a 2-of-2 account moves no money and consumes no id. Requires a
    ledger.
    """
    joint_keys = PrivateKey(b"\x0a" * 32), PrivateKey(b"\x0b" * 32)

    def submit_and_wait(transaction: Transaction) -> Reply:
        return target.edge.submit(target.token, encode(transaction), wait="final")

    (open_result,) = submit_and_wait(build_open_account(target, number, 2, *joint_keys)).document[
        "results"
    ]
    joint_account = AccountId(bytes.fromhex(open_result["receipt"]["outcome"]["opened"]))
    submit_and_wait(build_signed_transfer(target, number + 1, creditor=joint_account))
    payments = [
        build_signed_transfer(target, number + 2, *keys, account=joint_account)
        for keys in (joint_keys[:1], joint_keys)
    ]
    reasons = [reply.code or get_reason_code(reply) for reply in map(submit_and_wait, payments)]
    return (
        None if reasons == ["WRONG_KEYS", None] else f"one signature of two, then both: {reasons}"
    )


def check_all_cases(target: Target) -> list[str]:
    """Run the whole table against a real node and return a message for each wrong response."""
    errors = [message for case in all_cases(target) if (message := check_case(target, case))]
    multi_step_errors = check_reused_id(target), check_too_few_signatures(target)
    return errors + [message for message in multi_step_errors if message]
