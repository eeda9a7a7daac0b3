"""The reason codes for refused requests and rejected transactions.

Each reason has a stable number and code, a retry flag and a message. A reason with `on_ledger`
results from execution and appears in a receipt. The others occur before ordering, so nothing was
accepted and no receipt exists. Codes are part of the format: add new ones, but never rename or
renumber.

Some messages appear in `tests/vectors/receipts.json`, and all are repeated in
`js/src/reasons.js`.
"""

from functools import cache
from typing import Final

from tallystick.network.wire.reason_fields import ReasonFields, outcome, refusal

FIRST_BY_NUMBER: Final = 200
"""The first reason number that proof files store as a number instead of a name.

Every verifier accepts such reasons, including those that a later release adds.
"""


class RejectReason(ReasonFields):
    """The reason why a request was refused or a transaction did not settle.

    Reason numbers below 100 mean that a request was refused before it reached a block. Reason
    numbers of 100 and above appear in receipts.
    """

    MALFORMED = refusal(1, "The data cannot be decoded in a format that this release supports.")
    OVERSIZED = refusal(2, "The message exceeds its size limit.")
    NON_CANONICAL = refusal(3, "The data is not in canonical encoding.")
    WRONG_CHAIN = refusal(4, "The transaction was signed for a different network.")
    WRONG_LANE = refusal(5, "The transaction was signed for a different lane.")
    PAST_DEADLINE = refusal(
        6, "The transaction's deadline (valid_until_ms) has passed, according to the ledger's time."
    )
    TOO_FAR_DEADLINE = refusal(
        7,
        "The transaction's deadline (valid_until_ms) is further in the future than this "
        "network allows.",
    )
    BAD_SIGNATURE = refusal(8, "A signature is not valid for this transaction and public key.")
    HIGH_S_SIGNATURE = refusal(
        9, "A signature is in high-s form. Normalize it to low s, or sign again."
    )
    BAD_KEY = refusal(10, "A public key is not a valid compressed secp256k1 key.")
    NO_SIGNATURE = refusal(11, "The transaction is not signed.")
    TOO_MANY_SIGNATURES = refusal(12, "The transaction has too many signatures.")
    UNSORTED_SIGNATURES = refusal(
        13, "Signatures must be sorted by public key, with no duplicate keys."
    )
    UNKNOWN_SUITE = refusal(14, "This network does not support the signature suite.")
    BAD_FIELD = refusal(15, "A field has an invalid value.")
    BAD_CERTIFICATE = refusal(16, "The quorum certificate is invalid or has too few signatures.")
    BAD_PROOF = refusal(17, "The proof does not match the certified Merkle root.")
    ALREADY_ORDERED = refusal(
        18, "The transaction has already been ordered. Its first receipt shows the outcome."
    )
    BLOCK_TOO_LARGE = refusal(
        19, "The block exceeds the limit on transaction count or execution cost."
    )
    OVERLOADED = refusal(20, "The node is overloaded.", retryable=True)
    QUOTA_SPENT = refusal(21, "The quota has been exceeded.", retryable=True)
    NOT_READY = refusal(
        22,
        "The node is not ready to accept requests.",
        retryable=True,
    )
    UNAUTHENTICATED = refusal(
        30, "Authentication failed. Provide a valid access token or client certificate."
    )
    FORBIDDEN = refusal(31, "The caller does not have permission for this request.")
    NOT_FOUND = refusal(32, "The requested item was not found on the ledger.")
    BAD_REQUEST = refusal(33, "The request does not match the API specification.")
    FOREIGN_ACCOUNT = refusal(34, "The account does not belong to the caller's bank or token.")

    NOT_CONFIRMED = refusal(
        35,
        "The node could not confirm with a quorum in time that it is up to date, so nothing "
        "was read.",
        retryable=True,
    )
    NOT_LEADER = refusal(36, "This node is not the leader, so it cannot transfer leadership.")
    BELOW_SNAPSHOT = refusal(
        37,
        "This node does not store transactions from blocks this old, because it joined from a "
        "snapshot or archived them. Try another node.",
    )

    NOT_AT_THIS_LEVEL = refusal(
        38,
        "The network's protocol level does not support this transaction type yet. The "
        "governor can upgrade the network.",
    )
    WRONG_LEVEL = refusal(
        39,
        "An upgrade must go to the next protocol level, and this release must support that level.",
    )
    OTHER_MEANING = refusal(
        40,
        "The upgrade's definition of the protocol level does not match the definition in this "
        "release.",
    )
    TOO_FEW_READY = refusal(
        41,
        "Too few validators are ready for the upgrade, or a readiness statement is invalid or "
        "has expired.",
    )
    RAISE_NOT_ALONE = refusal(42, "A protocol upgrade must be the only transaction in its block.")
    WRONG_SHARD = refusal(43, "Another instance of the books service has this data.")
    ID_ALREADY_USED = refusal(
        44,
        "The account has already used this id, so this payment may have been made. Do not pay "
        "again with a new id.",
    )

    UNKNOWN_ACCOUNT = outcome(100, "The sending account does not exist.")
    WRONG_KEYS = outcome(
        101, "The signatures are not by the account's keys, or not exactly its threshold."
    )
    ID_TAKEN = outcome(102, "The account has already used this id for a different transaction.")
    UNKNOWN_CREDITOR = outcome(103, "The receiving account does not exist.")
    UNKNOWN_ASSET = outcome(104, "The asset does not exist.")
    INSUFFICIENT_FUNDS = outcome(105, "The balance does not cover the amount.")
    NOT_ISSUER = outcome(106, "Only the asset's issuer can issue it.")
    SUPPLY_CAP = outcome(107, "Issuing this amount would exceed the asset's supply cap.")
    NOT_PERMITTED = outcome(108, "The account does not have permission for this transaction.")
    SAME_ACCOUNT = outcome(109, "The payer and the payee are the same account.")
    SETTLE_BY_PASSED = outcome(110, "settle_by_ms had passed when the block was made.")
    CAP_PER_PAYMENT = outcome(120, "The amount exceeds the limit for a single payment (rule R01).")
    ROLLING_TOTAL = outcome(
        121, "The payments of the last 24 hours and this one exceed the limit (rule R04)."
    )
    MISSING_RULE = outcome(
        122, "No AML limit is set for this asset and tier, so payments are not allowed."
    )
    UNKNOWN_MEMBER = outcome(130, "The id does not belong to a validator in the current epoch.")
    UNKNOWN_SPARE = outcome(131, "The id is not an approved spare id of this participant.")
    MEMBER_ID_USED = outcome(
        132,
        "The id belongs to a validator or a spare. Before protocol level 7, the id of a former "
        "validator cannot be used either.",
    )
    MEMBER_KEY_USED = outcome(
        133,
        "The vote key or TLS key belongs to a current or former validator. Keys cannot be reused.",
    )
    MEMBER_COUNT = outcome(
        134,
        "The change would leave an invalid number of validators. A network needs 1 to 64, and "
        "PBFT does not allow 2 or 3.",
    )
    EPOCH_CLOSING = outcome(
        135,
        "Another validator set change in this block ends the epoch. Sign and submit this "
        "change again for the next epoch.",
    )
    UNKNOWN_PARTICIPANT = outcome(136, "The participant does not exist on this ledger.")
    TOO_MANY_SPARES = outcome(137, "The change would exceed the limit on unused spare ids.")
    TOO_MANY_EPOCHS = outcome(
        139,
        "The network has reached its limit of 64 validator set changes, or 56 for a key "
        "rotation. From protocol level 7, the governor can lift the limit.",
    )

    BAD_VOTE_KEY = outcome(140, "A vote key is not a valid Ed25519 public key.")
    BAD_CHECKPOINT_KEY = outcome(
        141,
        "A checkpoint key is missing, belongs to another validator, or has an invalid proof "
        "of possession.",
    )

    STALE = outcome(
        150,
        "A value that this change replaces was modified after the change was prepared. "
        "Prepare the change again.",
    )
    UNKNOWN_HOLDER = outcome(151, "The account that would receive the role or tier does not exist.")
    UNKNOWN_ROLE = outcome(152, "The role does not exist on this ledger.")
    UNKNOWN_RULE = outcome(
        153, "This ledger does not support the AML rule, or the limit is not valid for it."
    )
    ASSET_EXISTS = outcome(154, "The asset already exists.")
    MISSING_LIMITS = outcome(
        155,
        "A new asset needs limits for rules R01 and R04 in at least one tier. Without them, "
        "every payment in it would be rejected.",
    )
    TOO_MANY_ASSETS = outcome(156, "The change would exceed the maximum of 64 assets.")
    TOO_MANY_LIMITS = outcome(157, "The change would exceed the maximum of 1,000 AML limits.")
    GOVERNOR_ACTIVE = outcome(
        158,
        "The successor cannot take over until the governor has been inactive for the "
        "configured period.",
    )

    DENIED = outcome(
        160,
        "The payer's bank denied the held payment. The reserved funds were returned to the payer.",
    )
    CANCELLED = outcome(
        161, "The payer cancelled the held payment. The reserved funds were returned to the payer."
    )
    NOT_WAITING = outcome(
        162,
        "This bank has no such held payment. It may have been resolved, have expired, or have "
        "been held only in this same block.",
    )
    KEYS_REPLACED = outcome(
        163,
        "The payer's keys were replaced while the payment was held, so it is no longer "
        "authorized. The reserved funds were returned to the payer.",
    )
    TOO_MANY_WAITING = outcome(164, "The account already has its maximum number of held payments.")
    NOBODY_DECIDED = outcome(
        165, "Nobody let the payment go before its deadline; its money is free again."
    )
    OWN_PAYMENT = outcome(
        166,
        "A payment cannot be released by the account or key that signed it. Another reviewer "
        "must release it.",
    )
    SECOND_PERSON = outcome(
        167,
        "This payment requires dual approval, and this account or key has already approved "
        "it. A second reviewer must release it.",
    )
    NOT_APPROVED = outcome(
        168, "The account is not the approved service for this type of attestation."
    )

    A_PERSON_DECIDES = outcome(
        169,
        "The payment is held for manual review by the payer's bank. Its funds are reserved in "
        "the meantime.",
    )
    PAYMENT_DIFFERS = outcome(
        170, "The payee, asset or amount in the decision does not match the held payment."
    )

    # Level 4 and later. Number 200 is never assigned: the published vectors use it as an example of
    # an unknown reason.
    DECLINED = outcome(
        201, "The payment was declined and no money moved. Contact the payer's bank."
    )
    LIMIT_EXCEEDED = outcome(202, "The payment exceeds a limit of the paying account or its owner.")
    ENDORSEMENT_MISSING = outcome(
        203,
        "This transaction requires a second person, with a different account and different keys, "
        "to endorse it first.",
    )
    ALREADY_LINKED = outcome(
        204, "The account already belongs to another customer, and cannot be moved."
    )
    TOO_MANY_ACCOUNTS = outcome(
        205, "The customer would have more than the maximum of 32 accounts."
    )
    NO_CUSTOMER = outcome(206, "The account is not linked to a customer.")
    NO_RESTRICTION = outcome(
        207,
        "The account has no restriction with this reference that the sender can lift or seize "
        "under.",
    )
    TOO_MANY_RESTRICTIONS = outcome(
        208, "The account or customer already has its maximum number of restrictions."
    )
    NOT_A_BLOCKED_ACCOUNT = outcome(
        209,
        "A bank can seize money only into one of its own accounts whose debits are stopped, and "
        "that belongs to no customer.",
    )
    UNDER_ORDER = outcome(
        210,
        "The money is subject to an order of the freeze authority, which the bank cannot override.",
    )
    AWAITING_CAPTURE = outcome(
        220,
        "The payment is authorized. Its funds are reserved until it is captured, is voided or "
        "expires.",
    )
    AWAITING_COUNTERPARTY = outcome(
        221,
        "This side of the deal is committed. Its funds are reserved until the counterparty "
        "commits.",
    )
    VOIDED = outcome(
        222, "The authorization was voided. The reserved funds were returned to the payer."
    )
    AUTHORIZATION_EXPIRED = outcome(
        223, "The authorization expired before it was captured, and can no longer be captured."
    )
    UNMATCHED = outcome(
        224,
        "The counterparty did not commit before the deal's deadline. The reserved funds were "
        "returned.",
    )
    NOT_PENDING = outcome(
        225, "There is no such pending payment that this account can act on in this way."
    )
    ALREADY_CAPTURED = outcome(
        226, "The authorization has already been captured. It can be captured only once."
    )
    CAPTURE_TOO_LARGE = outcome(227, "The amount exceeds the authorized amount.")
    NOT_CANCELLABLE = outcome(
        228, "The payer cannot cancel an authorization. The payee or the payer's bank can void it."
    )
    TERMS_DIFFER = outcome(
        229, "The counterparty committed to this deal with different legs or a different deadline."
    )
    ALREADY_COMMITTED = outcome(230, "This account has already committed to this deal.")
    DEAL_SETTLED = outcome(231, "This deal has already settled.")
    QUEUES_NOT_ENABLED = outcome(
        232, "The network's protocol level does not support queued or timed payments yet."
    )
    REVOKED = outcome(
        240,
        "The payer's bank removed the payment from its queue, or replaced the keys that signed it. "
        "No money moved.",
    )
    NOT_FUNDED = outcome(241, "The payment was still queued at its deadline. No money moved.")
    QUEUE_FULL = outcome(
        242,
        "The bank's queue is full (1,000 payments per asset from at most 4 accounts, or 4,000 in "
        "all assets). Add funds or cancel queued payments, then pay again with a new id.",
    )
    AFTER_CUSTOMER_CUTOFF = outcome(
        243,
        "The customer cut-off of the business day has passed. Pay again on the next business day.",
    )
    AFTER_INTERBANK_CUTOFF = outcome(
        244,
        "The interbank cut-off of the business day has passed. Pay again on the next business day.",
    )
    BUSINESS_DAY_CLOSED = outcome(
        245,
        "No business day is open for this asset. Pay again after the opening, or give an earliest "
        "time within a business day.",
    )
    UNSETTLED_AT_CLOSE = outcome(
        246, "The payment was still queued when the business day closed. No money moved."
    )
    CALENDAR_CONFLICT = outcome(
        247,
        "The change conflicts with the asset's calendar. A day that is open can only be extended, "
        "a day that has closed cannot be changed, and days cannot overlap or last more than 14 "
        "days.",
    )
    AWAITING_EARLIEST_TIME = outcome(
        248, "The payment is queued until its earliest settlement time."
    )
    BEHIND_IN_QUEUE = outcome(
        249, "The payment is queued behind an urgent or high-priority payment of the same account."
    )
    NOT_A_SETTLEMENT_ACCOUNT = outcome(
        250,
        "Only a bank's root account or settlement account can send a payment with an earliest time.",
    )
    SEIZURE_OVER_LIMIT = outcome(
        260, "The seizure exceeds a limit that the network sets for the receiving account."
    )
    BLOCKED_BY_QUEUE = outcome(
        270, "The paying account has an urgent or high payment queued ahead."
    )
    TOO_MANY_COUNTERS = outcome(
        280,
        "The accounts have too many running totals for one link. Link fewer accounts at a time.",
    )

    BANK_EXISTS = outcome(300, "A bank has or had this id. Ids cannot be reused.")
    BANK_NAME_USED = outcome(
        301, "A bank has or had this name, or one that differs only in case or spacing."
    )
    TOO_MANY_BANKS = outcome(302, "The network has had the maximum of 4,096 banks.")
    BANK_SUSPENDED = outcome(303, "The bank is suspended.")
    BANK_LEAVING = outcome(304, "The bank is leaving the network.")
    BANK_LEFT = outcome(305, "The bank has left the network.")
    BANK_NOT_SUSPENDED = outcome(306, "The bank is not suspended.")
    BANK_NOT_LEAVING = outcome(307, "The bank has not started to leave the network.")
    GOVERNORS_BANK = outcome(
        308, "The governor's bank cannot be suspended or leave. Move the role first."
    )
    BANK_HOLDS_FUNDS = outcome(309, "An account of the bank still has funds or a pending payment.")
    ACCOUNTS_UNCHECKED = outcome(
        310, "The ledger is still checking the bank's accounts for funds. Try again later."
    )
    BANK_HAS_VALIDATOR = outcome(311, "The bank still operates a validator. Remove it first.")
    BANK_HAS_ROLE = outcome(
        312, "An account of the bank still holds a network role. Reassign it first."
    )
    BANK_ISSUES_ASSET = outcome(
        313, "The bank is still the issuer of an asset. Change the issuer first."
    )
    NO_PROPOSAL = outcome(314, "There is no such proposal of root keys, or it has expired.")
    RECOVERY_TOO_EARLY = outcome(
        315, "The seven days in which the bank can object have not passed."
    )
    RECOVERY_OBJECTED = outcome(
        316,
        "The bank has objected. Only the endorser that it appointed can override that, and only "
        "while the bank is suspended.",
    )
    ENDORSER_NOT_INDEPENDENT = outcome(
        317,
        "The endorser must be at another active bank that is not the governor's, and whose root "
        "keys were not recovered after the appointment.",
    )
    CAP_BELOW_SUPPLY = outcome(
        318, "The supply cap would be lower than the asset's current supply."
    )
    ROTATION_TOO_SOON = outcome(
        330, "This validator id got new keys today (UTC), or another validator has just left it."
    )
    SECOND_APPROVAL_NEEDED = outcome(
        340,
        "This change needs two people. The sender's approval is recorded, and the change takes "
        "effect when a second reviewer sends it within 24 hours.",
    )


BY_NUMBER = {reason.number: reason for reason in RejectReason}
BY_CODE = {reason.code: reason for reason in RejectReason}
_placeholder_reason = cache(RejectReason.placeholder)
"""Returns the one placeholder for a reason number that this release does not know. The cache holds
at most 65,336 entries.
"""


def reason_from_number(number: int) -> RejectReason | None:
    """Return the `RejectReason` with this number, or None for 0 and for numbers that are never
    used.

    A number reserved for later releases gives a placeholder whose code contains the number.
    """
    return BY_NUMBER.get(number) or (
        _placeholder_reason(number) if number >= FIRST_BY_NUMBER else None
    )
