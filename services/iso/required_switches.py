"""The switches that `iso.toml` must set to true, and what each one changes for the payment hub.

They select no behaviour. Release 0.6.0 read an absent switch as false, so a file that has them all
shows that its operator knows what the hub receives. The upgrade plan prints the same sentences.
"""

from collections.abc import Mapping
from typing import Final

SWITCH_EFFECTS: Final[Mapping[str, str]] = {
    "safe_refunds": (
        "Every RJCT allows a refund: a failed payment is PDNG until its sanctions hits are "
        "decided, blocked funds stay PDNG, and AM05, AG03 and the refusal of a pain.001 file come "
        "in an admi.002. An invalid payment, one that is dated too far ahead (DT04) and a pain.001 "
        "order with INST each get their own RJCT, which uses up the id, so the hub cannot resend "
        "them later. A credit to a customer's ledger account arrives as `credited`, which the hub "
        "must not book and can return only with fund_customer_returns. Instant statuses have "
        "SEPA's fields, and an unusable answer to an offer is refused."
    ),
    "hold_back_hits": (
        "An incoming payment reaches the hub only after the bank's fraud service, which must be "
        "running with a sanctions list, has screened it and officers have cleared any hit; until "
        "then, the hub sees an unapplied credit, and cannot return it. The amount of another "
        "bank's credit without a message is blocked."
    ),
    "request_approval": (
        "A payment above the signing limits of the gateway's key is PDNG until an approver "
        "decides, instead of RJCT AM14."
    ),
    "may_wait": (
        "A payment that needs a review is PDNG until a reviewer decides, instead of RJCT, and a "
        "queued payment without RjctTm expires after hold_for_s."
    ),
    "hand_over": (
        "Each payment's message goes to the payee's bank first, so a payment gets RJCT if that "
        "bank refuses it or cannot be reached, and the hub receives other banks' messages; the "
        "banks must exchange descriptors with `iso descriptor` and `iso trust`."
    ),
    "directory": (
        "Only the governor's participant directory and your own payee entries route payments, so a "
        "payment to any other bank gets RJCT RC04. With a bank.toml or `directory = true`, it is "
        "PDNG until the first directory arrives."
    ),
}
"""Each switch's effect on a hub that has run without it. The last two may be absent."""

_REMEDY: Final = (
    "With a bank.toml, run `tallystick bank setup`, which shows the upgrade plan. Otherwise "
    "`tallystick books migrate --config BOOKS.toml --gateway ISO.toml` shows it. When your hub is "
    "certified, set these lines above the first table of this file:"
)


def find_missing_switches(config: object) -> list[str]:
    """Return the switches of an `IsoConfig` that are false, in the table's order."""
    return [name for name in SWITCH_EFFECTS if getattr(config, name) is False]


def find_switch_errors(config: object) -> list[str]:
    """Return one error that explains all missing switches and their remedy, or none."""
    if not (missing := find_missing_switches(config)):
        return []
    lines = [
        f"{', '.join(missing)} must be true, which changes what your payment hub receives:",
        *(f"  {name}: {SWITCH_EFFECTS[name]}" for name in missing),
        _REMEDY,
        *(f"  {name} = true" for name in missing),
    ]
    return ["\n".join(lines)]
