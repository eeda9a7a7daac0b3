// The reason codes. Each row has the signed number, the code, whether it can appear in a receipt,
// and the message. A test compares every row with `network/wire/reason_codes.py`.

const TABLE = [
  [1n, "MALFORMED", false, "The data cannot be decoded in a format that this release supports."],
  [2n, "OVERSIZED", false, "The message exceeds its size limit."],
  [3n, "NON_CANONICAL", false, "The data is not in canonical encoding."],
  [4n, "WRONG_CHAIN", false, "The transaction was signed for a different network."],
  [5n, "WRONG_LANE", false, "The transaction was signed for a different lane."],
  [6n, "PAST_DEADLINE", false, "The transaction's deadline (valid_until_ms) has passed, according to the ledger's time."],
  [7n, "TOO_FAR_DEADLINE", false, "The transaction's deadline (valid_until_ms) is further in the future than this network allows."],
  [8n, "BAD_SIGNATURE", false, "A signature is not valid for this transaction and public key."],
  [9n, "HIGH_S_SIGNATURE", false, "A signature is in high-s form. Normalize it to low s, or sign again."],
  [10n, "BAD_KEY", false, "A public key is not a valid compressed secp256k1 key."],
  [11n, "NO_SIGNATURE", false, "The transaction is not signed."],
  [12n, "TOO_MANY_SIGNATURES", false, "The transaction has too many signatures."],
  [13n, "UNSORTED_SIGNATURES", false, "Signatures must be sorted by public key, with no duplicate keys."],
  [14n, "UNKNOWN_SUITE", false, "This network does not support the signature suite."],
  [15n, "BAD_FIELD", false, "A field has an invalid value."],
  [16n, "BAD_CERTIFICATE", false, "The quorum certificate is invalid or has too few signatures."],
  [17n, "BAD_PROOF", false, "The proof does not match the certified Merkle root."],
  [18n, "ALREADY_ORDERED", false, "The transaction has already been ordered. Its first receipt shows the outcome."],
  [19n, "BLOCK_TOO_LARGE", false, "The block exceeds the limit on transaction count or execution cost."],
  [20n, "OVERLOADED", false, "The node is overloaded."],
  [21n, "QUOTA_SPENT", false, "The quota has been exceeded."],
  [22n, "NOT_READY", false, "The node is not ready to accept requests."],
  [30n, "UNAUTHENTICATED", false, "Authentication failed. Provide a valid access token or client certificate."],
  [31n, "FORBIDDEN", false, "The caller does not have permission for this request."],
  [32n, "NOT_FOUND", false, "The requested item was not found on the ledger."],
  [33n, "BAD_REQUEST", false, "The request does not match the API specification."],
  [34n, "FOREIGN_ACCOUNT", false, "The account does not belong to the caller's bank."],
  [35n, "NOT_CONFIRMED", false, "The node could not confirm with a quorum in time that it is up to date, so nothing was read."],
  [36n, "NOT_LEADER", false, "This node is not the leader, so it cannot transfer leadership."],
  [37n, "BELOW_SNAPSHOT", false, "This node does not store transactions from blocks this old, because it joined from a snapshot or archived them. Try another node."],
  [38n, "NOT_AT_THIS_LEVEL", false, "The network's protocol level does not support this transaction type yet. The governor can upgrade the network."],
  [39n, "WRONG_LEVEL", false, "An upgrade must go to the next protocol level, and this release must support that level."],
  [40n, "OTHER_MEANING", false, "The upgrade's definition of the protocol level does not match the definition in this release."],
  [41n, "TOO_FEW_READY", false, "Too few validators are ready for the upgrade, or a readiness statement is invalid or has expired."],
  [42n, "RAISE_NOT_ALONE", false, "A protocol upgrade must be the only transaction in its block."],
  [100n, "UNKNOWN_ACCOUNT", true, "The sending account does not exist."],
  [101n, "WRONG_KEYS", true, "The signatures are not by the account's keys, or not exactly its threshold."],
  [102n, "ID_TAKEN", true, "The account has already used this id for a different transaction."],
  [103n, "UNKNOWN_CREDITOR", true, "The receiving account does not exist."],
  [104n, "UNKNOWN_ASSET", true, "The asset does not exist."],
  [105n, "INSUFFICIENT_FUNDS", true, "The balance does not cover the amount."],
  [106n, "NOT_ISSUER", true, "Only the asset's issuer can issue it."],
  [107n, "SUPPLY_CAP", true, "Issuing this amount would exceed the asset's supply cap."],
  [108n, "NOT_PERMITTED", true, "The account does not have permission for this transaction."],
  [109n, "SAME_ACCOUNT", true, "The payer and the payee are the same account."],
  [110n, "SETTLE_BY_PASSED", true, "settle_by_ms had passed when the block was made."],
  [120n, "CAP_PER_PAYMENT", true, "The amount exceeds the limit for a single payment (rule R01)."],
  [121n, "ROLLING_TOTAL", true, "The payments of the last 24 hours and this one exceed the limit (rule R04)."],
  [122n, "MISSING_RULE", true, "No AML limit is set for this asset and tier, so payments are not allowed."],
  [130n, "UNKNOWN_MEMBER", true, "The id does not belong to a validator in the current epoch."],
  [131n, "UNKNOWN_SPARE", true, "The id is not an approved spare id of this participant."],
  [132n, "MEMBER_ID_USED", true, "The id is already assigned to a current validator, a former validator or a spare. Ids cannot be reused."],
  [133n, "MEMBER_KEY_USED", true, "The vote key or TLS key belongs to a current or former validator. Keys cannot be reused."],
  [134n, "MEMBER_COUNT", true, "The change would leave an invalid number of validators. A network needs 1 to 64, and PBFT does not allow 2 or 3."],
  [135n, "EPOCH_CLOSING", true, "Another validator set change in this block ends the epoch. Sign and submit this change again for the next epoch."],
  [136n, "UNKNOWN_PARTICIPANT", true, "The participant does not exist on this ledger."],
  [137n, "TOO_MANY_SPARES", true, "The change would exceed the limit on unused spare ids."],
  [139n, "TOO_MANY_EPOCHS", true, "The network has reached the maximum number of validator set changes that a receipt can prove."],
  [140n, "BAD_VOTE_KEY", true, "A vote key is not a valid Ed25519 public key."],
  [141n, "BAD_CHECKPOINT_KEY", true, "A checkpoint key is missing, belongs to another validator, or has an invalid proof of possession."],
  [150n, "STALE", true, "A value that this change replaces was modified after the change was prepared. Prepare the change again."],
  [151n, "UNKNOWN_HOLDER", true, "The account that would receive the role or tier does not exist."],
  [152n, "UNKNOWN_ROLE", true, "The role does not exist on this ledger."],
  [153n, "UNKNOWN_RULE", true, "This ledger does not support the AML rule, or the limit is not valid for it."],
  [154n, "ASSET_EXISTS", true, "The asset already exists."],
  [155n, "MISSING_LIMITS", true, "A new asset needs limits for rules R01 and R04 in at least one tier. Without them, every payment in it would be rejected."],
  [156n, "TOO_MANY_ASSETS", true, "The change would exceed the maximum of 64 assets."],
  [157n, "TOO_MANY_LIMITS", true, "The change would exceed the maximum of 1,000 AML limits."],
  [158n, "GOVERNOR_ACTIVE", true, "The successor cannot take over until the governor has been inactive for the configured period."],
  [160n, "DENIED", true, "The payer's bank denied the held payment. The reserved funds were returned to the payer."],
  [161n, "CANCELLED", true, "The payer cancelled the held payment. The reserved funds were returned to the payer."],
  [162n, "NOT_WAITING", true, "This bank has no such held payment. It may have been resolved, have expired, or have been held only in this same block."],
  [163n, "KEYS_REPLACED", true, "The payer's keys were replaced while the payment was held, so it is no longer authorized. The reserved funds were returned to the payer."],
  [164n, "TOO_MANY_WAITING", true, "The account already has the maximum of 1,000 held payments."],
  [165n, "NOBODY_DECIDED", true, "Nobody let the payment go before its deadline; its money is free again."],
  [166n, "OWN_PAYMENT", true, "A payment cannot be released by the account or key that signed it. Another reviewer must release it."],
  [167n, "SECOND_PERSON", true, "This payment requires dual approval, and this account or key has already approved it. A second reviewer must release it."],
  [168n, "NOT_APPROVED", true, "The account is not the approved service for this type of attestation."],
  [169n, "A_PERSON_DECIDES", true, "The payment is held for manual review by the payer's bank. Its funds are reserved in the meantime."],
  [170n, "PAYMENT_DIFFERS", true, "The payee, asset or amount in the decision does not match the held payment."],
];

/**
 * Reasons from this number on belong to later releases. Files write them as numbers, with no
 * message.
 */
export const FIRST_BY_NUMBER = 200n;

/** The reasons, by code. */
export const REASONS = new Map(
  TABLE.map(([number, code, onLedger, sentence]) => [code, { number, code, onLedger, sentence }]),
);

/** Returns an outcome's reason from its code or number, or null if it has none. */
export const reasonOf = (said) => {
  if (typeof said !== "bigint") return REASONS.get(said) ?? null;
  const sentence = "This release does not know the reason; a newer one says it in words.";
  return { number: said, code: `REASON_${said}`, onLedger: true, sentence };
};
