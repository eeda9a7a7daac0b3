"""What to do now about a payment that did not settle: one plain sentence, before any technical detail.

Decided here: the words for each reason, for pages and commands alike, and the sentence that a rule's finding becomes. None of them
tells anybody how to get around a limit: to cut a payment into parts that no rule sees is what the rules look for.
Not here: who may read them (`services.books.visibility`; the books answer without what somebody may not see).
"""

from collections.abc import Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

from tallystick.contracts.aml.rule_outcome import HOLD, REPORT
from tallystick.contracts.aml.rules.fraud_score import NO_SCORE, R28
from tallystick.network.proofs.receipts import Finding, Status
from tallystick.network.wire.money import format_amount
from tallystick.network.wire.reason_codes import RejectReason
from tallystick.services.books.unknown_entries import EntryStatus, UnknownStatus
from tallystick.services.books.view_models import Asset
from tallystick.wallet.core.change_description import score

MINUS: Final = "\N{MINUS SIGN}"
CAP: Final = 1
"""R01: what one payment may be."""
PEOPLE: Final = 2
"""R02: up to which amount a person decides."""
ROLLING: Final = 4
"""R04: what may leave within 24 hours."""
MISSING_VERSION: Final = 0
"""Of a rule that nobody has set."""


@dataclass(frozen=True, slots=True)
class Advice:
    """A few words that name the cause, and what to do."""

    title: str
    do: str


_AGAIN: Final = "then pay again under a new id."
_SIGN_AGAIN: Final = "then sign the change again under a new id."

_ADVICE: Final[Mapping[RejectReason, Advice]] = MappingProxyType(
    {
        RejectReason.INSUFFICIENT_FUNDS: Advice(
            "Not enough money in the account", f"Bring money into the account, {_AGAIN}"
        ),
        RejectReason.CAP_PER_PAYMENT: Advice(
            "Above the limit for one payment",
            "Ask the network's compliance office whether this account may have a higher limit. Nothing was paid.",
        ),
        RejectReason.ROLLING_TOTAL: Advice(
            "Above the limit for 24 hours",
            f"Wait until earlier payments are more than 24 hours old, {_AGAIN}",
        ),
        RejectReason.MISSING_RULE: Advice(
            "No limit is set for this account",
            "Ask the network's operator to set a limit for this asset and tier; until then nothing of it can leave.",
        ),
        RejectReason.UNKNOWN_CREDITOR: Advice(
            "The receiving account does not exist",
            f"Ask the receiver for the account number, compare every digit, {_AGAIN}",
        ),
        RejectReason.UNKNOWN_ASSET: Advice(
            "The network has no such asset", f"Correct the asset's code, {_AGAIN}"
        ),
        RejectReason.UNKNOWN_ACCOUNT: Advice(
            "The paying account does not exist",
            "Check the account number in the system that sent this payment.",
        ),
        RejectReason.WRONG_KEYS: Advice(
            "Signed with the wrong keys",
            "Sign with the account's own keys, as many as it asks for, and pay again under the same id: then nothing is paid twice. If you did not"
            " send this, tell your security team.",
        ),
        RejectReason.ID_TAKEN: Advice(
            "The id was used before",
            "Look at the first payment with this id: it may have paid already. Only if this is another payment, send it under a new id.",
        ),
        RejectReason.SETTLE_BY_PASSED: Advice(
            "It came too late to settle",
            "Nothing was paid. If it is still wanted, pay again under a new id.",
        ),
        RejectReason.SAME_ACCOUNT: Advice(
            "Payer and receiver are the same account",
            "No money moved. The ISO 20022 gateway records rejections, recalls, returns and customer"
            " files this way; those need no action. If you meant to pay another receiver, correct"
            " the account and pay again under a new id.",
        ),
        RejectReason.NOT_PERMITTED: Advice(
            "This account may not do that", "Use your bank's root account for it."
        ),
        RejectReason.NOT_ISSUER: Advice(
            "Only the issuer may create this asset", "Ask the asset's issuer to create the amount."
        ),
        RejectReason.SUPPLY_CAP: Advice(
            "More than may ever exist of this asset",
            "Issue no more than the asset's supply cap leaves.",
        ),
        RejectReason.UNKNOWN_MEMBER: Advice(
            "No member has this id", f"Compare the id with the members of today, {_SIGN_AGAIN}"
        ),
        RejectReason.UNKNOWN_SPARE: Advice(
            "No such spare was approved",
            "Ask the network's governor to approve the spare id for your bank first.",
        ),
        RejectReason.MEMBER_ID_USED: Advice(
            "The member's id was used before", f"Choose an id that nobody ever had, {_SIGN_AGAIN}"
        ),
        RejectReason.MEMBER_KEY_USED: Advice(
            "The member's key was used before", f"Make new keys for the node, {_SIGN_AGAIN}"
        ),
        RejectReason.MEMBER_COUNT: Advice(
            "Too few or too many members would remain",
            f"Let as many join as leave, or change fewer, {_SIGN_AGAIN}",
        ),
        RejectReason.EPOCH_CLOSING: Advice(
            "Another change of members came first",
            "Look at who is a member now. If this change is still wanted, sign it again under a new id.",
        ),
        RejectReason.UNKNOWN_PARTICIPANT: Advice(
            "No such bank is on this network", f"Correct the bank's number, {_SIGN_AGAIN}"
        ),
        RejectReason.TOO_MANY_SPARES: Advice(
            "Too many spares wait already",
            "Use or drop some of those that wait before adding more.",
        ),
        RejectReason.TOO_MANY_EPOCHS: Advice(
            "This network has changed its members too often",
            "Keep the members as they are: receipts cannot prove more changes.",
        ),
        RejectReason.BAD_VOTE_KEY: Advice(
            "The vote key is not sound", f"Make the node's vote key again, {_SIGN_AGAIN}"
        ),
        RejectReason.BAD_CHECKPOINT_KEY: Advice(
            "The checkpoint key is not sound",
            f"Make the node's checkpoint key and its proof again, {_SIGN_AGAIN}",
        ),
        RejectReason.STALE: Advice(
            "Somebody else changed it first",
            f"Look at what holds now. If this change is still wanted, make it anew, {_SIGN_AGAIN}",
        ),
        RejectReason.UNKNOWN_HOLDER: Advice(
            "The account that was named does not exist",
            f"Compare every digit of the account, {_SIGN_AGAIN}",
        ),
        RejectReason.UNKNOWN_ROLE: Advice(
            "There is no such role", f"Correct the role's name, {_SIGN_AGAIN}"
        ),
        RejectReason.UNKNOWN_RULE: Advice(
            "There are no limits of this rule", f"Correct the rule's number, {_SIGN_AGAIN}"
        ),
        RejectReason.ASSET_EXISTS: Advice(
            "The network has this asset already",
            f"Choose another code, or change the limits of the asset that is there, {_SIGN_AGAIN}",
        ),
        RejectReason.MISSING_LIMITS: Advice(
            "The new asset has no limits",
            f"Add both limits for at least one tier, {_SIGN_AGAIN}",
        ),
        RejectReason.TOO_MANY_ASSETS: Advice(
            "The network has as many assets as it can hold", "No further asset can be added."
        ),
        RejectReason.TOO_MANY_LIMITS: Advice(
            "The network has as many limits as it can hold",
            f"Change limits that are there instead of adding more, {_SIGN_AGAIN}",
        ),
        RejectReason.GOVERNOR_ACTIVE: Advice(
            "The governor is still active",
            "The successor may take over only after the silence that was agreed on.",
        ),
        RejectReason.DENIED: Advice(
            "The payer's bank refused it",
            "The money is back in the account. Ask the bank before paying again.",
        ),
        RejectReason.CANCELLED: Advice(
            "The payer took it back",
            "The money is back in the account. If it is still wanted, pay again under a new id.",
        ),
        RejectReason.NOT_WAITING: Advice(
            "That payment waits no more", "Look at how it ended: nothing is left to decide."
        ),
        RejectReason.KEYS_REPLACED: Advice(
            "The account got other keys while it waited",
            "The money is back in the account. If it is still wanted, pay again with the new keys, under a new id.",
        ),
        RejectReason.TOO_MANY_WAITING: Advice(
            "Too many payments of this account wait",
            "Ask the bank to decide about those that wait, or take some of them back.",
        ),
        RejectReason.NOBODY_DECIDED: Advice(
            "Nobody decided in time",
            "The money is back in the account. Ask the bank, and pay again under a new id.",
        ),
        RejectReason.OWN_PAYMENT: Advice(
            "Somebody else has to decide", "Ask another person of the bank to let it go."
        ),
        RejectReason.SECOND_PERSON: Advice(
            "A second person has to decide",
            "It takes two people, and you have agreed already: ask another one.",
        ),
        RejectReason.PAYMENT_DIFFERS: Advice(
            "The payment is another one than was shown",
            "Nothing was decided. Look at the payment again, and tell whoever runs the page or the program that showed it.",
        ),
        RejectReason.NOT_APPROVED: Advice(
            "The service is not approved for this", "Ask the network's governor to approve it."
        ),
        RejectReason.A_PERSON_DECIDES: Advice(
            "Somebody at the bank looks at it", "Nothing has to be done: it goes on, or comes back."
        ),
    }
)


def advice_for(reason: RejectReason | None, status: EntryStatus) -> Advice:
    """What a person reads first. `reason` None: it is not for him to know."""
    if status is UnknownStatus.UNKNOWN:
        return Advice(
            "The outcome is unknown",
            "A later release wrote this entry. Do not pay again until this service is upgraded.",
        )
    if status in {Status.QUEUED, Status.HELD}:
        waits = "money" if status is Status.QUEUED else "a decision"
        return Advice(
            f"It waits for {waits}", "Nothing has been paid yet, and it may still settle."
        )
    if reason is None:
        return Advice("It did not settle", "Nothing was paid. Your bank can tell you more.")
    return _ADVICE.get(reason) or Advice(reason.sentence.rstrip("."), f"Correct that, {_AGAIN}")


def finding_says(finding: Finding, asset: Asset, asked_minor: int) -> str:
    """A rule's finding as a sentence: `9,800.00 of 10,000.00 USD used in 24 hours; this payment needs 500.00.`"""

    def written(minor: int) -> str:
        return money(minor, asset.exponent)

    limit = f"{written(finding.threshold_minor)} {asset.code}"
    if finding.version == MISSING_VERSION:
        return f"No limit is set for {asset.code} at this account's tier, and what is not set is not allowed."
    if finding.rule == CAP:
        return f"One payment may be at most {limit}; this one is {written(asked_minor)}."
    if finding.rule == PEOPLE:
        return f"A person of the payer's bank may let it go, up to {limit}."
    if finding.rule == ROLLING:
        used = written(max(0, finding.observed_minor - asked_minor))
        return f"{used} of {limit} used in 24 hours; this payment needs {written(asked_minor)}."
    if finding.rule == R28:
        return _score_says(finding)
    return f"Rule R{finding.rule:02} saw {written(finding.observed_minor)} of {limit}."


def _score_says(finding: Finding) -> str:
    """What rule R28 saw, and what followed from it."""
    follows = {REPORT: " That is only noted.", HOLD: " So a person is asked."}.get(
        finding.outcome, ""
    )
    if finding.observed_minor == NO_SCORE:
        return f"No service has given a fraud score.{follows}"
    seen, high = score(finding.observed_minor), score(finding.threshold_minor)
    return f"The approved service gives a fraud score of {seen}; {high} or more is high.{follows}"


def strongest(findings: tuple[Finding, ...]) -> Finding | None:
    """The finding that decided: the gravest outcome, of equals the first."""
    return max(findings, key=lambda each: each.outcome, default=None)


def money(minor: int, exponent: int) -> str:
    """`1,250.75`, with a minus sign in front of what is below zero."""
    whole, point, fraction = format_amount(abs(minor), exponent).partition(".")
    return f"{MINUS if minor < 0 else ''}{int(whole):,}{point}{fraction}"
