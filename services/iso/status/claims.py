"""Decides to which payment a `TxId` belongs.

A resend that adds or drops the UETR has another ledger id (`messages.transaction_ids`). Before the
gateway pays a message with a `TxId`, it therefore submits a marker, the claim, under an id that
both forms share. The ledger admits only one.

A payment in the form that the bank has declared only reads the claim, unless the store has its
other form. Each message is stored before it looks for the other, so at least one of them finds it,
and makes the claim for the one that may have proceeded. A change of the declared form can break
that agreement, so the owner of a claim also passes `verify_claim`.

A lost claim can become readable again, when a gap in the books is filled. Before the gateway
rejects a message on an operator's word, it therefore uses up the ids under which either form can
still be paid (`apply_unpaid_resolution`). The id without a UETR comes first, because `verify_claim`
then also stops a message with a UETR that arrives later.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, NamedTuple

from tallystick.common.errors import require_present
from tallystick.network.iso20022.messages import Message
from tallystick.network.proofs.uetr_ids import derive_payment_id, list_attempt_ids, parse_uetr_id
from tallystick.services.iso.messages.header_totals import list_equivalent_messages
from tallystick.services.iso.messages.message_ids import deduplication_hash, get_uetr
from tallystick.services.iso.messages.payment_status import DUPLICATE_UETR, PENDING, Verdict
from tallystick.services.iso.messages.transaction_ids import (
    derive_transaction_uetr,
    lacks_uetr,
    remove_uetr_element,
)
from tallystick.services.iso.status.attempts import may_have_next_attempt
from tallystick.services.iso.status.comparison import RESOLVED_AS_UNPAID, get_id_status
from tallystick.services.iso.status.lookups import (
    Foreign,
    Lookup,
    Lookups,
    Remembered,
    Unavailable,
    Unknown,
    Unused,
    get_note,
    is_settled_payment,
    is_undecided,
)
from tallystick.services.iso.status.markers import Claim, Refusal, TransactionClaim

_HASH_BYTES: Final = 12
NOT_INDEXED: Final = Verdict(PENDING, None, "The gateway is still indexing its stored messages.")
_UETR_REQUIRED: Final = Verdict(
    PENDING,
    None,
    'This bank has declared payment_id = "uetr", which is permanent. Resend the payment with its '
    "UETR.",
    is_waiting=True,
)
_FORM_CHANGED: Final = Verdict(
    PENDING,
    None,
    "payment_id has changed. The payment waits until earlier ones have expired.",
    is_waiting=True,
)
_CLAIM_OUTDATED: Final = Verdict(
    PENDING,
    None,
    "Do not pay again: payment_id has changed since this TxId was first sent, so its other form may "
    "have been paid. An operator must run `tallystick iso resolve`.",
    is_waiting=True,
    is_unverifiable=True,
)
_STOPPED: Final = replace(
    RESOLVED_AS_UNPAID,
    text="An operator has stopped the payments with this TxId. This id cannot be used again.",
)
_ORIGINAL_ERASED: Final = Verdict(
    PENDING,
    None,
    "Do not pay again: an erased payment had this TxId and a UETR. Resend it with that UETR, or have "
    "an operator run `tallystick iso resolve`.",
    is_waiting=True,
    is_unverifiable=True,
)


class Standing(Enum):
    """What the claim on its `TxId` means for a message."""

    UNRELATED = auto()
    """No claim applies. Payments that have their own UETRs may share a `TxId`."""
    OWNER = auto()
    COPY = auto()
    """The message only adds or drops the UETR of the claim's owner."""
    POSSIBLE_COPY = auto()
    """A lost message without a UETR has used the `TxId`, and made no claim."""
    REUSED = auto()


@dataclass(frozen=True, slots=True)
class MustClaim:
    """The gateway must submit the result of `choose_claim`, and accept whichever claim wins."""


class DeclaredFacts(NamedTuple):
    """What matters besides a claim. Once a bank has declared a form, payments may lack claims."""

    form: str
    claim: Lookup
    """`Unused` if no form was ever declared, because the claim is then read as it is submitted."""
    own: Lookup
    derived: Lookup
    """The lookup of the id that the message would have without a UETR."""
    has_other_form: bool
    """Whether the store has a payment with this `TxId` in the other form."""
    is_changing: bool
    """Whether a payment without a UETR may still reach the ledger without a claim."""
    requires_uetr: bool
    follows_declaration: bool
    """Whether the message is a first attempt that was stored after `form` was declared."""


class Claimant(NamedTuple):
    """A stored message for which a claim can be made."""

    message: Message
    is_signed: bool
    lookup: Lookup | None
    """None if no form was ever declared, so that its id has not been looked up."""


def find_claim(
    message: Message, declared: DeclaredFacts | None, is_store_indexed: bool
) -> Claim | MustClaim | Verdict | None:
    """Return the claim on a message's `TxId`, None if it needs none, or PDNG if it must wait."""
    derived_uetr = derive_transaction_uetr(message.content) or ""
    if lacks_uetr(message) and not is_store_indexed:
        return NOT_INDEXED
    if declared is None:
        return MustClaim()
    if _is_possible_use(declared.claim):
        return read_claim(declared.claim, derived_uetr)
    is_new = not _is_possible_use(declared.own)
    if is_new and declared.is_changing and not lacks_uetr(message):
        return _FORM_CHANGED
    if declared.has_other_form:
        return MustClaim()
    if is_new and declared.requires_uetr and lacks_uetr(message):
        return _UETR_REQUIRED
    if get_uetr(message) != derived_uetr and _is_possible_use(declared.derived):
        is_unknown = isinstance(declared.derived, Unknown)
        return get_id_status(declared.derived) if is_unknown else Claim(derived_uetr, b"")
    return None if get_form(message) == declared.form else MustClaim()


def check_erased_claim(claim: Claim | Verdict | None, derived_uetr: str) -> Verdict | None:
    """Return PDNG for a message without a UETR whose `TxId` an erased payment had, unless the claim
    assigns that `TxId` to a payment with a UETR.
    """
    if isinstance(claim, Verdict):
        return claim
    return _ORIGINAL_ERASED if claim is None or claim.uetr == derived_uetr else None


def verify_claim(claim: Claim, message: Message, declared: DeclaredFacts) -> Claim | Verdict:
    """Return the claim that applies to a message, PDNG if it may not rely on its own, or RJCT if a
    resolution has stopped its `TxId` while the claim was lost.

    Around a change of `payment_id`, a claim can reach the ledger after the other form has proceeded
    without one.
    """
    is_reused = classify_claim(claim, message) is Standing.REUSED
    if claim.uetr != get_uetr(message) or is_reused or _is_possible_use(declared.own):
        return claim
    if not lacks_uetr(message):
        is_refused_copy = get_id_status(declared.derived).reason == DUPLICATE_UETR
        if isinstance(declared.derived, Unavailable | Remembered):
            return get_id_status(declared.derived)
        if Refusal.decode_note(get_note(declared.derived)) == RESOLVED_AS_UNPAID.reason:
            return _STOPPED
        if _is_possible_use(declared.derived) and not is_refused_copy:
            return Claim(derive_transaction_uetr(message.content) or "", b"")
        if declared.is_changing:
            return _FORM_CHANGED
    is_undeclared = declared.follows_declaration and declared.form not in ("any", get_form(message))
    may_be_inherited = _is_possible_use(declared.claim) or declared.has_other_form
    return _CLAIM_OUTDATED if is_undeclared and may_be_inherited else claim


def may_have_other_form(claim: Claim | Verdict, message: Message) -> bool:
    """Return whether a message's claim is lost, or shows that it is a copy."""
    if isinstance(claim, Verdict):
        return claim.is_unverifiable
    return classify_claim(claim, message) is Standing.COPY


def list_copy_ids(message: Message, claims: Iterable[Claim | Verdict]) -> list[bytes]:
    """Return the first ids of the claims' payments that only add or drop this message's UETR."""
    uetrs = {
        claim.uetr
        for claim in claims
        if isinstance(claim, Claim) and classify_claim(claim, message) is Standing.COPY
    }
    return [derive_payment_id(message.name, uetr) for uetr in sorted(uetrs)]


def apply_unpaid_resolution(
    claim: Claim | Verdict, message: Message, first_id: bytes, lookups: Lookups
) -> Claim | Verdict | Refusal:
    """Return the claim for a message that an operator has resolved as not paid, or the marker that
    must first stop one of its forms.

    `first_id` is the id of that form's first attempt, and `lookups` has all its attempts.
    """
    if not may_have_other_form(claim, message):
        return claim
    uetr = require_present(parse_uetr_id(first_id), "a form has no ledger id").uetr
    for id_ in list_attempt_ids(first_id):
        lookup = lookups[id_]
        if is_undecided(lookup):
            return get_id_status(lookup)
        if not _is_possible_use(lookup):
            return Refusal(id_, RESOLVED_AS_UNPAID.reason or "")
        if is_settled_payment(lookup) and isinstance(claim, Verdict) and uetr != get_uetr(message):
            return Claim(uetr, b"")  # the ledger's evidence outweighs the resolution
        if not may_have_next_attempt(lookup):
            break
    return claim


def choose_claim(claimants: Sequence[Claimant], declared_form: str) -> Claim | Verdict:
    """Return the claim of the message that may have been paid without one, or PDNG.

    If the ledger and the store show none, that is the declared form, or else the one with a UETR,
    for which earlier releases made no claims.
    """

    def rank(claimant: Claimant) -> tuple[bool, ...]:
        return (
            claimant.lookup is None or not _is_possible_use(claimant.lookup),
            not claimant.is_signed,
            get_form(claimant.message) != declared_form,
            lacks_uetr(claimant.message),
        )

    for claimant in claimants:
        if isinstance(claimant.lookup, Unavailable):
            return get_id_status(claimant.lookup)
    return build_claim(min(claimants, key=rank).message)


def classify_claim(claim: Claim | None, message: Message) -> Standing:
    """Return what the claim on a message's `TxId` means for it."""
    uetr = get_uetr(message)
    if claim is None or derive_transaction_uetr(message.content) not in (uetr, claim.uetr):
        return Standing.UNRELATED
    if not claim.content_hash:
        return Standing.POSSIBLE_COPY
    if claim.content_hash not in map(_hash_content, list_equivalent_messages(message)):
        return Standing.REUSED
    return Standing.OWNER if uetr == claim.uetr else Standing.COPY


def may_bypass_claim(
    claim: Claim | Verdict | None, message: Message, declared_forms: Sequence[str]
) -> bool:
    """Return whether a message may have been signed although its claim names another id.

    `declared_forms` has every form that was ever declared, and an empty one if that is unknown.
    """
    if not isinstance(claim, Claim) or claim.uetr == get_uetr(message):
        return False
    return get_form(message) in declared_forms or "" in declared_forms


def build_claim(message: Message) -> Claim:
    """Return the claim that a payment message makes on its `TxId`."""
    return Claim(get_uetr(message) or "", _hash_content(message))


def read_claim(lookup: Lookup, derived_uetr: str) -> Claim | Verdict:
    """Return the claim in a marker, or PDNG. Any other transaction matches no message."""
    if isinstance(lookup, Unused | Unknown):
        return get_id_status(lookup)
    return TransactionClaim.decode_note(get_note(lookup)) or Claim(derived_uetr, bytes(_HASH_BYTES))


def get_form(message: Message) -> str:
    """Return the value of `payment_id` that describes a message."""
    return "txid" if lacks_uetr(message) else "uetr"


def _is_possible_use(lookup: Lookup) -> bool:
    """Disregard other accounts, or a customer could claim a `TxId`."""
    return not isinstance(lookup, Unused | Foreign)


def _hash_content(message: Message) -> bytes:
    document = remove_uetr_element(message.canonical)
    return deduplication_hash(replace(message, canonical=document))[:_HASH_BYTES]
