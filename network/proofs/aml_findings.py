"""The results of a payment's anti-money-laundering (AML) checks, called findings.

Findings accompany a receipt. The payment's outcome on the ledger holds only a salted hash of them,
which is a blinded commitment.

In version 1, findings are part of the outcome, so a payee's receipt reveals the payer's totals.
From version 2, only the payer's bank and the supervisor receive the findings, and any holder can
remove them from a receipt. The observed values (sums, counts) could be guessed, so the commitment
includes a blinding value.

The rules are in `tallystick.contracts.aml`. Access control is in `tallystick.node.api` and
`tallystick.services.database.visibility`.
"""

from collections import Counter
from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta, Struct

from tallystick.common.time_units import DAY_S
from tallystick.network.wire.blocks import U64
from tallystick.network.wire.codec import Codec
from tallystick.network.wire.hashing import leaf_hashes

FINDINGS_MAX: Final = 64
"""The maximum findings per payment. A rule produces one for each period that it examines."""

RULE_MAX: Final = 999
"""The highest AML rule number. Genesis documents can use only the first 30."""

FIRST_CONTROL_RULE: Final = 100
"""Rule numbers from here on are those of limit rows and restrictions."""

BLIND_BYTES: Final = 16

DECISIONS: Final = ("ALLOW", "REPORT", "HOLD", "REJECT")
"""The names of the AML rule outcomes, indexed by their number."""

EVER_S: Final = 2**32 - 1
"""The `window_s` value for a rule that looks back to the opening of the account."""


class Unit(IntEnum):
    """The unit of the numbers in an AML finding."""

    MINOR = 0
    """Minor units of the payment's asset."""
    COUNT = 1
    """A count, for example of payments, accounts or approvals."""
    BASIS_POINTS = 2
    """A ratio or score, where 10,000 is 100%."""
    SECONDS = 3
    """A duration, such as an age or the time since an event."""


class Finding2(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The result of one AML rule for one payment and one look-back period (version 2)."""

    rule: Annotated[int, Meta(ge=1, le=RULE_MAX)]
    version: U64
    """The rule's version, or 0 if the rule is not set for this asset and tier."""
    outcome: Annotated[int, Meta(ge=0, le=3)]
    """The rule's outcome, as an index into `DECISIONS`."""
    unit: Annotated[int, Meta(ge=0, lt=256)]
    """A `Unit` value, possibly from a later release."""
    window_s: Annotated[int, Meta(ge=0, lt=2**32)]
    """The look-back period in seconds: 0 for this payment alone, or `EVER_S` for all history."""
    observed: U64
    threshold: U64
    headroom: U64
    """The remaining allowance under this rule after the payment."""


class ShownFindings(Struct, array_like=True, frozen=True, forbid_unknown_fields=True, gc=False):
    """The results of a payment's AML checks, with the salt needed to verify them against their
    hash.

    The payment's outcome stores that hash as its commitment to the findings.
    """

    version: Annotated[int, Meta(ge=1, le=1)]
    blind: Annotated[bytes, Meta(min_length=BLIND_BYTES, max_length=BLIND_BYTES)]
    findings: Annotated[tuple[Finding2, ...], Meta(min_length=1, max_length=FINDINGS_MAX)]


SHOWN_FINDINGS: Final = Codec(ShownFindings, bytes_max=8_192)


def blinds_for(seeds_and_digests: Sequence[bytes]) -> list[bytes]:
    """Derive the 16-byte salt that hides each payment's AML findings in their hash commitment.

    Each input is the sender's account seed followed by the transaction digest.
    """
    return [digest[:BLIND_BYTES] for digest in leaf_hashes(seeds_and_digests)]


def matches_commitment(disclosed: ShownFindings, findings_hash: bytes) -> bool:
    """Return whether disclosed AML findings match the hash in the payment's outcome."""
    return commitments_to([SHOWN_FINDINGS.encode(disclosed)]) == [findings_hash]


def commitments_to(encoded_findings: Sequence[bytes]) -> list[bytes]:
    """Return the 32-byte hash commitment to each payment's AML findings.

    Each input is an encoded `ShownFindings`, which includes the salt.
    """
    return leaf_hashes(encoded_findings)


def label_findings(findings: Sequence[Finding2]) -> list[str]:
    """Return a label for each of a receipt's findings, such as `R151/24h`. No two are equal.

    A limit row's number says who set it and what it measures, so rows can share one. The label adds
    the period and, for findings that still coincide, a count in the receipt's order (`R101#2`).
    """
    labels = []
    label_counts = Counter[str]()
    for finding in findings:
        label = f"R{finding.rule:02}"
        if finding.rule >= FIRST_CONTROL_RULE and finding.window_s:
            hours = finding.window_s // 3_600
            label += f"/{hours}h" if finding.window_s <= DAY_S else f"/{hours // 24}d"
        label_counts[label] += 1
        labels.append(label if label_counts[label] == 1 else f"{label}#{label_counts[label]}")
    return labels
