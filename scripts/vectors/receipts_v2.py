"""Valid and forged version 2 receipts, covering moved amounts, disclosed and undisclosed findings,
and held payments.

The quorum signs all of them, including the forged ones. Some use kinds, reasons and causes that
only future releases will define; verifiers must accept those too.
"""

from collections.abc import Iterator
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from tallystick.network.proofs.aml_findings import (
    DAY_S,
    EVER_S,
    SHOWN_FINDINGS,
    Finding2,
    ShownFindings,
    Unit,
    blinds_for,
    commitments_to,
)
from tallystick.network.proofs.merkle import Tree, leaf_hash
from tallystick.network.proofs.receipts import (
    OUTCOME,
    BlockProof,
    Cause,
    Outcome2,
    Receipt2,
    Status,
    without_findings,
)
from tallystick.network.wire.blocks import link_of
from tallystick.network.wire.transactions import MovesMoney, Transaction
from tallystick.network.wire.transactions.codec import body_id, encode
from vectors.examples import CREATED_MS, example_payment, example_payments
from vectors.receipts import FILLER, U63_MAX, Example, ReceiptBuilder

SEED: Final = b"\x02" * 16
"""The seed of bank A's root account in the genesis document."""
ALLOWED: Final = (
    Finding2(1, 1, 0, Unit.MINOR, 0, 125_075, 500_000, 374_925),
    Finding2(4, 1, 0, Unit.MINOR, DAY_S, 225_075, 5_000_000, 4_774_925),
)
OVER: Final = (ALLOWED[0], Finding2(4, 1, 2, Unit.MINOR, DAY_S, 6_000_000, 5_000_000, 0))
MANY: Final = (
    Finding2(7, 2, 1, Unit.COUNT, 3_600, 11, 10, 0),
    Finding2(28, 1, 0, Unit.BASIS_POINTS, 0, 120, 9_000, 8_880),
    Finding2(31, 1, 0, Unit.SECONDS, EVER_S, 86_400, 0, 0),
    Finding2(999, U63_MAX, 1, Unit.COUNT, EVER_S, U63_MAX, U63_MAX, U63_MAX),
)
WAITS: Final[dict[str, Any]] = {"status": Status.QUEUED, "final": False, "reason": 105}
HELD: Final[dict[str, Any]] = {"status": Status.HELD, "final": False, "reason": 121}
ON_TIME: Final[dict[str, Any]] = {"time_ms": CREATED_MS + 1_000}
A_DAY_LATER: Final[dict[str, Any]] = {"time_ms": CREATED_MS + 86_400_000}


def shown(
    make: ReceiptBuilder, transaction: Transaction, findings: tuple[Finding2, ...]
) -> ShownFindings:
    """Return `findings` with the blinding value that the ledger would use."""
    (blind,) = blinds_for([SEED + make.network.digester.digest(transaction)])
    return ShownFindings(1, blind, findings)


def receipt2(
    make: ReceiptBuilder,
    transaction: Transaction,
    findings: tuple[Finding2, ...] = (),
    header: dict[str, Any] | None = None,
    **said: Any,
) -> Receipt2:
    """Return a version 2 receipt. If the outcome's cause is not the transaction itself, the block
    contains only the outcome.
    """
    opening = shown(make, transaction, findings) if findings else None
    first = make.outcome(transaction)
    settled = said.get("status", Status.SETTLED) == Status.SETTLED
    moved = (transaction.amount_minor,) if settled and isinstance(transaction, MovesMoney) else ()
    hashed = b"" if opening is None else commitments_to([SHOWN_FINDINGS.encode(opening)])[0]
    fields = {name: getattr(first, name) for name in first.__struct_fields__}
    fields |= {"version": 2, "moved_minor": moved, "findings_hash": hashed} | said
    return sealed(make, encode(transaction), Outcome2(**fields), header, opening)


def sealed(
    make: ReceiptBuilder,
    raw: bytes,
    outcome: Outcome2,
    header: dict[str, Any] | None = None,
    opening: ShownFindings | None = None,
) -> Receipt2:
    """Return a quorum-certified receipt for `outcome`, whether or not the outcome is valid."""
    waited = outcome.cause != Cause.TRANSACTION
    top, result, ordered, executed = make.block(FILLER if waited else body_id(raw), outcome, **(header or ON_TIME))  # fmt: skip
    proof = BlockProof(top, result, make.certificate(top, link_of(top, result)))
    path = () if waited else ordered.path(0)
    return Receipt2(2, raw, outcome, path, executed.path(0), proof, opening)


def of_later_kind(make: ReceiptBuilder, chain: int | None = None, **said: Any) -> Receipt2:
    """Return a receipt for a transaction of kind 13, which no current release defines."""
    known = receipt2(make, make.transfer()).outcome
    chain = make.network.chain if chain is None else chain
    raw = msgspec.msgpack.encode([13, chain, 0, known.account, known.id, "whatever", [1, 2]])
    about = {"kind": 13, "body_id": body_id(raw), "digest": FILLER, "moved_minor": (1, 2)}
    return sealed(make, raw, replace(known, **(about | said)))


def genuine2(make: ReceiptBuilder) -> Iterator[Example]:
    """Yield one valid version 2 receipt of each kind."""
    payment, waits = make.transfer(), example_payment(make.network)
    opening, issue, _ = example_payments(make.network)
    settled = receipt2(make, payment, ALLOWED)
    part: dict[str, Any] = {"cause": Cause.POSTED, "moved_minor": (25_000,)}
    for name, receipt in {
        "a payment settles, with its findings": settled,
        "a payment settles, without its findings": without_findings(settled),
        "a payment on which no rule ran": receipt2(make, issue),
        "an account opens": receipt2(make, opening, opened=b"\x0f" * 20),
        "a payment is rejected by a rule": receipt2(make, payment, OVER, status=2, reason=121),
        "counts, shares and ages, over several windows": receipt2(make, payment, MANY),
        "a payment waits for money": receipt2(make, waits, ALLOWED, **WAITS),
        "a payment waits for a decision": receipt2(make, waits, OVER, **HELD),
        "it waits, and nobody says what the rules saw": without_findings(receipt2(make, waits, OVER, **HELD)),
        "somebody released it a day later": receipt2(make, waits, OVER, A_DAY_LATER, cause=Cause.RELEASED),
        "there was money a day later": receipt2(make, waits, ALLOWED, A_DAY_LATER, cause=Cause.FUNDED),
        "a part of it was posted": receipt2(make, waits, ALLOWED, A_DAY_LATER, **part),
        "its deadline passed": receipt2(make, waits, (), {"time_ms": CREATED_MS + 31 * 86_400_000}, cause=Cause.LAPSED, status=3, reason=165),
        "a reason of a later release": receipt2(make, payment, OVER, status=2, reason=200),
        "it waits for a reason of a later release": receipt2(make, waits, ALLOWED, **(HELD | {"reason": 65_535})),
        "it ended for a cause of a later release": receipt2(make, waits, (), A_DAY_LATER, cause=255, moved_minor=(25_000,)),
        "a finding in a unit of a later release": receipt2(make, payment, (Finding2(29, 1, 0, 4, 0, 1, 2, 1),)),
        "a kind of a later release": of_later_kind(make),
    }.items():  # fmt: skip
        yield Example(f"version 2: {name}", "pbft", receipt)


def forgeries2(make: ReceiptBuilder) -> Iterator[Example]:
    """Yield forged version 2 receipts, each with one defect and correctly signed."""
    payment, waits = make.transfer(), example_payment(make.network)
    opening = example_payments(make.network)[0]
    good = receipt2(make, payment, ALLOWED)
    later = receipt2(make, waits, (), A_DAY_LATER, cause=Cause.FUNDED)
    other = shown(make, waits, ALLOWED)
    for name, receipt in {
        "findings of another payment": replace(good, findings=other),
        "findings with a number changed": replace(good, findings=shown(make, payment, OVER)),
        "findings where none were committed to": replace(receipt2(make, payment), findings=other),
        "half a commitment": receipt2(make, payment, findings_hash=bytes(16)),
        "more moved than was signed": receipt2(make, payment, moved_minor=(125_076,)),
        "a part of a payment that nobody held": receipt2(make, payment, moved_minor=(25_000,)),
        "settled, and nothing moved": receipt2(make, payment, moved_minor=()),
        "two amounts of one payment": receipt2(make, payment, moved_minor=(125_075, 1)),
        "rejected, and money moved": receipt2(make, payment, status=2, reason=105, moved_minor=(1,)),
        "an opening that moves money": receipt2(make, opening, opened=bytes(20), moved_minor=(1,)),
        "settled, though a rule holds it": receipt2(make, payment, OVER),
        "a transfer that waits": receipt2(make, payment, **WAITS),
        "a transfer that waited": receipt2(make, payment, cause=Cause.FUNDED),
        "held, though no rule says so": receipt2(make, waits, ALLOWED, **HELD),
        "a reason of a later release, and settled": receipt2(make, payment, reason=200),
        "a later cause that moves more than was signed": receipt2(make, waits, cause=8, moved_minor=(125_076,)),
        "let go after its deadline": receipt2(make, waits, (), {"time_ms": CREATED_MS + 31 * 86_400_000}, cause=Cause.RELEASED),
        "a kind of a later release that is both final and not": of_later_kind(make, final=False),
        "a posted part of nothing": receipt2(make, waits, cause=Cause.POSTED, moved_minor=(0,)),
        "a receipt of version 3": replace(good, version=3),
        "an outcome of version 1 in the form of version 2": receipt2(make, payment, version=1),
    }.items():  # fmt: skip
        yield Example(f"version 2: {name}", "pbft", receipt, "outcome")
    elsewhere = of_later_kind(make, chain=make.network.chain ^ 1)
    yield Example("version 2: a kind of a later release, on another network", "pbft", elsewhere, "transaction")  # fmt: skip
    other_bytes = of_later_kind(make, body_id=FILLER)
    yield Example("version 2: a kind of a later release, other bytes", "pbft", other_bytes, "identity")  # fmt: skip
    early = receipt2(make, waits, header={"time_ms": CREATED_MS + 86_400_001})
    yield Example("version 2: ordered a day after its deadline", "pbft", early, "transaction")
    placed = replace(later, transaction_path=(Tree([FILLER, leaf_hash(OUTCOME.encode(later.outcome))]).root,))  # fmt: skip
    yield Example("version 2: it waited, and this block orders it", "pbft", placed, "ordered")
