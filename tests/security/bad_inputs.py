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
from tests.security.edge import Edge, Reply

Draft = TypeVar("Draft", Transfer, OpenAccount)
SECP256K1_ORDER: Final = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141


@dataclass(frozen=True)
class Target:
    """A node under test, and an account that may pay through it."""

    edge: Edge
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
class Case:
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


def draft(target: Target, number: int, **changes: object) -> Transfer:
    """Return an unsigned transfer that is valid except for `changes`."""
    good = Transfer(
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
    return replace(good, **changes)


def witness(target: Target, transaction: Transaction, key: PrivateKey | None = None) -> Witness:
    return witness_of(target.digest(transaction), key or target.payer_key)


def witness_of(digest: bytes, key: PrivateKey) -> Witness:
    signature = key.sign_recoverable(digest, hasher=None)[:64]
    return Witness(0, key.public_key.format(), signature)


def sign(target: Target, transaction: Draft, *keys: PrivateKey) -> Draft:
    witnesses = [witness(target, transaction, key) for key in keys or (target.payer_key,)]
    witnesses.sort(key=lambda each: each.key)
    return replace(transaction, witnesses=tuple(witnesses))


def signed(target: Target, number: int, *keys: PrivateKey, **changes: object) -> Transfer:
    return sign(target, draft(target, number, **changes), *keys)


def opening(target: Target, number: int, threshold: int, *keys: PrivateKey) -> OpenAccount:
    """Return a transaction in which the payer, a root account, opens an account that requires
    `threshold` of `keys`.
    """
    like = draft(target, number)
    return sign(
        target,
        OpenAccount(
            like.chain,
            like.lane,
            like.account,
            like.id,
            like.valid_until_ms,
            like.payload_root,
            keys=tuple(sorted(key.public_key.format() for key in keys)),
            threshold=threshold,
            tier=1,
            seed=bytes(16),
        ),
    )


def good(target: Target, number: int) -> bytes:
    """Return a valid encoded transfer."""
    return encode(signed(target, number))


def bad_bytes(target: Target) -> Iterator[Case]:
    """Yield byte strings that are not transactions of this network."""
    raw = good(target, 1)
    lane_at = raw.index(b"\x00", 1 + 1 + 9)
    yield Case("garbage", b"\xde\xad\xbe\xef" * 8, 400, ("MALFORMED",))
    yield Case("one byte", b"\x00", 400, ("MALFORMED",))
    yield Case("text", b"pay me", 400, ("MALFORMED",))
    yield Case("oversized", raw + bytes(8_193 - len(raw)), 400, ("OVERSIZED",))
    yield Case("just not oversized", raw + bytes(8_192 - len(raw)), 400, ("MALFORMED",))
    yield Case("truncated", raw[:-1], 400, ("MALFORMED",))
    yield Case("truncated to half", raw[: len(raw) // 2], 400, ("MALFORMED",))
    yield Case("a byte too many", raw + b"\x00", 400, ("MALFORMED",))
    yield Case(
        "a wide zero", raw[:lane_at] + b"\xcc\x00" + raw[lane_at + 1 :], 400, ("NON_CANONICAL",)
    )
    fields = msgpack.decode(raw)
    yield Case("a field missing", msgpack.encode(fields[:-3]), 400, ("MALFORMED",))
    yield Case("defaults left out", msgpack.encode(fields[:-2]), 400, ("NON_CANONICAL",))
    yield Case("a field too many", msgpack.encode([*fields, 0]), 400, ("MALFORMED",))
    yield Case("an unknown kind", msgpack.encode([99, *fields[1:]]), 400, ("MALFORMED",))
    yield Case("a map", msgpack.encode({"kind": 3}), 400, ("MALFORMED",))
    yield Case("nested without end", b"\x91" * 5_000, 400, ("MALFORMED",))
    yield Case("amount zero", msgpack.encode([*fields[:-3], 0, *fields[-2:]]), 400, ("MALFORMED",))
    yield Case(
        "amount beyond 2**63",
        msgpack.encode([*fields[:-3], 2**63, *fields[-2:]]),
        400,
        ("MALFORMED",),
    )
    yield Case(
        "amount a float", msgpack.encode([*fields[:-3], 1.0, *fields[-2:]]), 400, ("MALFORMED",)
    )


def bad_fields(target: Target) -> Iterator[Case]:
    """Yield transactions whose fields are individually valid but inconsistent with each other."""
    one, two = PrivateKey(b"\x0a" * 32), PrivateKey(b"\x0b" * 32)
    above = encode(opening(target, 7, 3, one, two))
    yield Case("a threshold above the number of keys", above, 400, ("BAD_FIELD",))
    yield Case("one key twice", encode(opening(target, 8, 2, one, one)), 400, ("BAD_FIELD",))


def bad_places_and_times(target: Target) -> Iterator[Case]:
    """Yield transactions with the wrong network, lane or time."""
    yield Case(
        "wrong chain", encode(signed(target, 2, chain=target.chain - 1)), 400, ("WRONG_CHAIN",)
    )
    yield Case("wrong lane", encode(signed(target, 3, lane=1)), 400, ("WRONG_LANE",))
    past = encode(signed(target, 4, valid_until_ms=target.now_ms - 60_000))
    yield Case("past deadline", past, 400, ("PAST_DEADLINE",))
    far = target.now_ms + target.max_validity_ms + 120_000
    yield Case(
        "too far deadline",
        encode(signed(target, 5, valid_until_ms=far)),
        400,
        ("TOO_FAR_DEADLINE",),
    )


def bad_signatures(target: Target) -> Iterator[Case]:
    """Yield well-formed transactions with invalid signatures."""
    strangers = [PrivateKey(bytes([200 + n]) * 32) for n in range(11)]
    fine = signed(target, 6)
    (one,) = fine.witnesses

    def case(name: str, code: str, *witnesses: Witness) -> Case:
        return Case(name, encode(replace(fine, witnesses=witnesses)), 400, (code,))

    flipped = bytes([one.signature[0] ^ 1]) + one.signature[1:]
    s = int.from_bytes(one.signature[32:], "big")
    high = one.signature[:32] + (SECP256K1_ORDER - s).to_bytes(32, "big")
    two = sorted((one, witness(target, fine, strangers[0])), key=lambda each: each.key)
    yield case("no signature", "NO_SIGNATURE")
    yield case("a flipped bit", "BAD_SIGNATURE", replace(one, signature=flipped))
    yield case("a signature of zeros", "BAD_SIGNATURE", replace(one, signature=bytes(64)))
    yield case("high s", "HIGH_S_SIGNATURE", replace(one, signature=high))
    yield case("unsorted", "UNSORTED_SIGNATURES", *reversed(two))
    yield case("the same twice", "UNSORTED_SIGNATURES", one, one)
    yield case("unknown suite", "UNKNOWN_SUITE", replace(one, suite=1))
    yield case("a key off the curve", "BAD_KEY", replace(one, key=b"\x02" + b"\xff" * 32))
    yield case("an uncompressed prefix", "BAD_KEY", replace(one, key=b"\x04" + one.key[1:]))
    changed = replace(fine, amount_minor=2)
    yield Case("an amount changed after signing", encode(changed), 400, ("BAD_SIGNATURE",))
    many = sorted((witness(target, fine, key) for key in strangers), key=lambda each: each.key)
    eleven = Case(
        "eleven signatures",
        encode(replace(fine, witnesses=tuple(many))),
        400,
        ("TOO_MANY_SIGNATURES",),
    )
    yield eleven


def bad_for_the_ledger(target: Target) -> Iterator[Case]:
    """Yield valid transactions that only a node with a ledger can refuse, before ordering or with a
    receipt.
    """
    stranger = PrivateKey(b"\xc8" * 32)
    unknown = AccountId(b"\xee" * 20)
    yield Case(
        "unknown account",
        encode(signed(target, 20, account=unknown)),
        400,
        ("UNKNOWN_ACCOUNT", "FOREIGN_ACCOUNT"),
        needs_ledger=True,
    )
    yield Case(
        "somebody else's key", encode(signed(target, 21, stranger)), 400, ("WRONG_KEYS",), True
    )
    yield Case(
        "one signature too many",
        encode(signed(target, 22, target.payer_key, stranger)),
        400,
        ("WRONG_KEYS", "TOO_MANY_SIGNATURES"),
        True,
    )
    foreign = encode(signed(target, 23, target.foreign_key, account=target.foreign))
    yield Case("another participant's account", foreign, 403, ("FOREIGN_ACCOUNT",))


def all_cases(target: Target) -> tuple[Case, ...]:
    return (
        *bad_bytes(target),
        *bad_fields(target),
        *bad_places_and_times(target),
        *bad_signatures(target),
        *bad_for_the_ledger(target),
    )


def judge(target: Target, case: Case, wait: str = "final") -> str | None:
    """Submit one case. Return an error message if the response is wrong, otherwise None."""
    reply = target.edge.submit(target.token, case.raw, wait=wait)
    code, status = reply.code, reply.status
    if case.needs_ledger and status == 200:
        code = reason_of(reply)
        status = case.status
    if (status, code in case.codes) != (case.status, True):
        return f"{case.name}: {reply.status} {code}, expected {case.status} {case.codes}: {reply.body[:300]!r}"
    return None


def reason_of(reply: Reply) -> str | None:
    """Return the reason code of the only result, from its refusal or its receipt."""
    (result,) = reply.document["results"]
    if result["state"] == "final":
        reason: str | None = result["receipt"]["outcome"]["reason"]
        return reason
    return str(result["reason"])


def judge_reused_id(target: Target, number: int = 30) -> str | None:
    """Check that reusing an id with different content gives ID_TAKEN and leaves the first payment
    intact. Requires a ledger.
    """
    first = target.edge.submit(target.token, good(target, number), wait="final")
    if first.status != 200 or reason_of(first) is not None:
        return f"the first payment did not settle: {first.body[:300]!r}"
    other = encode(signed(target, number, amount_minor=2))
    second = target.edge.submit(target.token, other, wait="final")
    code = second.code or reason_of(second)
    return None if code == "ID_TAKEN" else f"a reused id: {second.status} {code}"


def judge_too_few_signatures(target: Target, number: int = 40) -> str | None:
    """Check that one signature on a 2-of-2 account moves no money and consumes no id. Requires a
    ledger.
    """
    both = PrivateKey(b"\x0a" * 32), PrivateKey(b"\x0b" * 32)

    def final(transaction: Transaction) -> Reply:
        return target.edge.submit(target.token, encode(transaction), wait="final")

    (opened,) = final(opening(target, number, 2, *both)).document["results"]
    joint = AccountId(bytes.fromhex(opened["receipt"]["outcome"]["opened"]))
    final(signed(target, number + 1, creditor=joint))
    payments = [signed(target, number + 2, *keys, account=joint) for keys in (both[:1], both)]
    reasons = [reply.code or reason_of(reply) for reply in map(final, payments)]
    return (
        None if reasons == ["WRONG_KEYS", None] else f"one signature of two, then both: {reasons}"
    )


def judge_all(target: Target) -> list[str]:
    """Run the whole table against a real node and return a message for each wrong response."""
    found = [sentence for case in all_cases(target) if (sentence := judge(target, case))]
    with_a_story = judge_reused_id(target), judge_too_few_signatures(target)
    return found + [sentence for sentence in with_a_story if sentence]
