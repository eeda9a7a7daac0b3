// The last check of a receipt: the outcome (version 1 or 2) must be consistent with itself and with
// its transaction.

import { bytesEqual } from "./bytes.js";
import { getSerializedKind, isUndecoded } from "./document.js";
import { RESERVING_REASONS, checkInstructionOutcome } from "./instruction_outcomes.js";
import { getLegs, isAuthorization } from "./legs.js";
import { hashLeaf } from "./merkle.js";
import { lookUpReason } from "./reasons.js";
import { assertProof } from "./refused.js";
import { OUTCOME, OUTCOME_2, SHOWN_FINDINGS } from "./shapes.js";

/** Reasons that apply only to these exact bytes. The payer's own transaction may still settle. */
export const BYTES_ONLY_REASONS = ["UNKNOWN_ACCOUNT", "WRONG_KEYS"];
/**
 * The interim statuses, which are valid only as of their height, and the reasons that each may
 * have.
 */
export const INTERIM_REASONS = new Map([
  ["QUEUED", ["INSUFFICIENT_FUNDS"]],
  ["HELD", ["CAP_PER_PAYMENT", "ROLLING_TOTAL", "MISSING_RULE", "A_PERSON_DECIDES"]],
]);
const DECISIONS = ["ALLOW", "REPORT", "HOLD", "REJECT"];
const HOLD = DECISIONS.indexOf("HOLD");
const MONEY_MOVING_KINDS = ["ISSUE", "TRANSFER", "PAYMENT", "SEIZE", "REDEEM"];

/** Returns whether an outcome is version 2, which has two additional fields. */
const isVersion2 = (outcome) => outcome.moved_minor !== undefined;

/** Encodes an outcome as a leaf of the receipts tree. */
export const encodeOutcome = (outcome) => (isVersion2(outcome) ? OUTCOME_2 : OUTCOME).encode(outcome);

/** Returns whether an earlier block ordered the transaction, which was then held or queued. */
export const wasOrderedEarlier = (outcome) => isVersion2(outcome) && outcome.cause !== "TRANSACTION";

export function checkOutcome(receipt) {
  const {
    transaction,
    outcome,
    block: { header },
  } = receipt;
  const version = receipt.findings === undefined ? 1n : 2n;
  assertProof(receipt.version === version, `receipt version ${receipt.version} is not known`);
  assertProof(outcome.version === version, `outcome version ${outcome.version} is not known`);
  assertProof(
    outcome.lane === header.lane && outcome.height === header.height,
    "the outcome is of another lane or height",
  );
  const isKnownKind = !isUndecoded(transaction);
  if (isKnownKind) {
    assertProof(outcome.kind === getSerializedKind(transaction), "the outcome is about another kind");
    assertProof(bytesEqual(outcome.account, transaction.account), "the outcome is about another account");
    assertProof(bytesEqual(outcome.id, transaction.id), "the outcome is about another id");
    checkPendingRules(receipt);
  }
  checkStatus(receipt);
  if (isKnownKind) {
    checkInstructionForm(receipt);
    if (isVersion2(outcome)) checkMovedAmounts(transaction, outcome);
    const opensAccount = outcome.status === "SETTLED" && transaction.kind === "OPEN_ACCOUNT";
    assertProof(outcome.opened.length === (opensAccount ? 20 : 0), "the outcome opens what it cannot open");
  }
  return describeOutcome(outcome);
}

/** Checks that only payments are held or queued, and that none settles after its deadline. */
function checkPendingRules({ transaction, outcome, block: { header } }) {
  const isInterim = INTERIM_REASONS.has(outcome.status);
  const isSettled = outcome.status === "SETTLED";
  const canBePending = (isVersion2(outcome) ? ["PAYMENT", "INSTRUCTION"] : ["TRANSFER"]).includes(transaction.kind);
  assertProof(canBePending || !(isInterim || wasOrderedEarlier(outcome)), "only a payment can wait");
  if (["TRANSFER", "INSTRUCTION"].includes(transaction.kind) && (isInterim || isSettled)) {
    const isPastDeadline = 0n < transaction.settle_by_ms && transaction.settle_by_ms < header.time_ms;
    assertProof(!isPastDeadline, `the payment ${isInterim ? "waits" : "was settled"} after settle_by_ms`);
  }
  if (transaction.kind === "PAYMENT" && isSettled && !hasUnknownCause(outcome)) {
    assertProof(transaction.valid_until_ms >= header.time_ms, "the payment was settled after its deadline");
  }
}

/**
 * Checks that status, finality, reason and findings agree. Reasons and causes from later releases
 * are not checked.
 */
function checkStatus(receipt) {
  const { outcome } = receipt;
  const isInterim = INTERIM_REASONS.has(outcome.status);
  const reason = lookUpReason(outcome.reason);
  const isFromNewerRelease = typeof outcome.reason === "bigint" || hasUnknownCause(outcome);
  assertProof(outcome.final !== isInterim, "the outcome's status and its finality do not agree");
  const findings = getVerifiedFindings(receipt);
  const strongestDecision = Math.max(0, ...(findings ?? []).map((finding) => DECISIONS.indexOf(finding.outcome)));
  if (outcome.status === "SETTLED") {
    assertProof(reason === null, "a settled outcome has a reason to reject");
    const isAllowed = strongestDecision < HOLD || outcome.cause === "RELEASED" || isFromNewerRelease;
    assertProof(isAllowed, "a settled outcome has a finding that forbids it");
  } else {
    assertProof(reason !== null && reason.onLedger, "the reason is not one for the ledger");
  }
  if (isInterim && !isFromNewerRelease) {
    assertProof(INTERIM_REASONS.get(outcome.status).includes(reason.code), "no payment waits for this reason");
    const findingsMatchStatus = outcome.status === "HELD" ? strongestDecision === HOLD : strongestDecision < HOLD;
    assertProof(findings === null || findingsMatchStatus, "the findings do not say that the payment waits for this");
  }
}

/** Checks the outcomes that depend on an instruction's form, and that nothing else has them. */
function checkInstructionForm(receipt) {
  const {
    transaction,
    outcome,
    block: { header },
  } = receipt;
  const code = lookUpReason(outcome.reason)?.code;
  const reservesFunds = RESERVING_REASONS.includes(code);
  if (transaction.kind !== "INSTRUCTION") {
    assertProof(!reservesFunds, "only an instruction can await a capture or a counterparty");
    return;
  }
  checkInstructionOutcome(transaction, outcome, code, header.time_ms);
  const isAllowed = (getVerifiedFindings(receipt) ?? []).every((finding) => DECISIONS.indexOf(finding.outcome) < HOLD);
  assertProof(isAllowed || !reservesFunds, "the funds are reserved although a finding forbids it");
}

const hasUnknownCause = (outcome) => typeof outcome.cause === "bigint";

/** Returns the payment's AML findings, or null if they are not disclosed. */
function getVerifiedFindings({ outcome, findings: disclosed }) {
  if (!isVersion2(outcome)) return outcome.findings;
  assertProof([0, 32].includes(outcome.findings_hash.length), "the commitment to the findings is cut");
  if (disclosed === null) return outcome.findings_hash.length === 0 ? [] : null;
  const commitment = hashLeaf(SHOWN_FINDINGS.encode(disclosed));
  assertProof(bytesEqual(commitment, outcome.findings_hash), "the findings are not those of this outcome");
  return disclosed.findings;
}

/**
 * Checks the moved amount: the signed amount if settled, possibly part of it if a hold was posted,
 * and otherwise nothing. An instruction lists every leg, with 0 for its counterparty's.
 */
function checkMovedAmounts(transaction, { status, cause, moved_minor: movedAmounts }) {
  const movesMoney = status === "SETTLED" && MONEY_MOVING_KINDS.includes(transaction.kind);
  const allowsPartial = cause === "POSTED" || typeof cause === "bigint";
  const isPartial = allowsPartial && 0n < movedAmounts[0] && movedAmounts[0] < transaction.amount_minor;
  let amountsMatch = movesMoney
    ? movedAmounts.length === 1 && (movedAmounts[0] === transaction.amount_minor || isPartial)
    : movedAmounts.length === 0;
  if (status === "SETTLED" && transaction.kind === "INSTRUCTION") {
    const legs = getLegs(transaction);
    const isValidCapture = (leg, index) => 0n < movedAmounts[index] && movedAmounts[index] <= leg.amount_minor;
    const isPaidInFull = (leg, index) => movedAmounts[index] === (leg.own ? leg.amount_minor : 0n);
    amountsMatch =
      movedAmounts.length === legs.length && legs.every(isAuthorization(transaction) ? isValidCapture : isPaidInFull);
  }
  assertProof(amountsMatch, "the outcome moves another amount than was signed");
}

function describeOutcome(outcome) {
  const reason = lookUpReason(outcome.reason);
  const finality = outcome.final ? "final" : `interim, true as of height ${outcome.height}`;
  const cause = hasUnknownCause(outcome) ? `, for cause ${outcome.cause}, which this release does not know` : "";
  const summary = `the outcome is ${finality}: ${outcome.status.toLowerCase()}${cause}`;
  if (reason === null) return summary;
  const bytesOnlyNote = BYTES_ONLY_REASONS.includes(reason.code) ? " It is about these bytes only." : "";
  return `${summary}, ${reason.code}: ${reason.sentence}${bytesOnlyNote}`;
}
