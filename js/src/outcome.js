// The last check of a receipt: the outcome (version 1 or 2) must be consistent with itself and with
// its transaction.

import { equal } from "./bytes.js";
import { isLater, writtenKind } from "./document.js";
import { RESERVING, checkInstruction } from "./instruction_outcomes.js";
import { isAuthorization, legsOf } from "./legs.js";
import { leafHash } from "./merkle.js";
import { reasonOf } from "./reasons.js";
import { expect } from "./refused.js";
import { OUTCOME, OUTCOME_2, SHOWN_FINDINGS } from "./shapes.js";

/** Reasons that apply only to these exact bytes. The payer's own transaction may still settle. */
export const BYTES_ONLY = ["UNKNOWN_ACCOUNT", "WRONG_KEYS"];
/**
 * The interim statuses, which are valid only as of their height, and the reasons that each may
 * have.
 */
export const WAITS_FOR = new Map([
  ["QUEUED", ["INSUFFICIENT_FUNDS"]],
  ["HELD", ["CAP_PER_PAYMENT", "ROLLING_TOTAL", "MISSING_RULE", "A_PERSON_DECIDES"]],
]);
const DECISIONS = ["ALLOW", "REPORT", "HOLD", "REJECT"];
const HOLD = DECISIONS.indexOf("HOLD");
const MOVES_MONEY = ["ISSUE", "TRANSFER", "PAYMENT", "SEIZE", "REDEEM"];

/** Returns whether an outcome is version 2, which has two additional fields. */
const isSecond = (outcome) => outcome.moved_minor !== undefined;

/** Encodes an outcome as a leaf of the receipts tree. */
export const encodeOutcome = (outcome) => (isSecond(outcome) ? OUTCOME_2 : OUTCOME).encode(outcome);

/** Returns whether an earlier block ordered the transaction, which was then held or queued. */
export const endedLater = (outcome) => isSecond(outcome) && outcome.cause !== "TRANSACTION";

export function checkOutcome(receipt) {
  const { transaction, outcome, block: { header } } = receipt;
  const version = receipt.findings === undefined ? 1n : 2n;
  expect(receipt.version === version, `receipt version ${receipt.version} is not known`);
  expect(outcome.version === version, `outcome version ${outcome.version} is not known`);
  expect(
    outcome.lane === header.lane && outcome.height === header.height,
    "the outcome is of another lane or height",
  );
  const known = !isLater(transaction);
  if (known) {
    expect(outcome.kind === writtenKind(transaction), "the outcome is about another kind");
    expect(equal(outcome.account, transaction.account), "the outcome is about another account");
    expect(equal(outcome.id, transaction.id), "the outcome is about another id");
    checkWaiting(receipt);
  }
  checkStatus(receipt);
  if (known) {
    checkForm(receipt);
    if (isSecond(outcome)) checkMoved(transaction, outcome);
    const opens = outcome.status === "SETTLED" && transaction.kind === "OPEN_ACCOUNT";
    expect(outcome.opened.length === (opens ? 20 : 0), "the outcome opens what it cannot open");
  }
  return sentence(outcome);
}

/** Checks that only payments are held or queued, and that none settles after its deadline. */
function checkWaiting({ transaction, outcome, block: { header } }) {
  const interim = WAITS_FOR.has(outcome.status);
  const settled = outcome.status === "SETTLED";
  const waits = (isSecond(outcome) ? ["PAYMENT", "INSTRUCTION"] : ["TRANSFER"]).includes(transaction.kind);
  expect(waits || !(interim || endedLater(outcome)), "only a payment can wait");
  if (["TRANSFER", "INSTRUCTION"].includes(transaction.kind) && (interim || settled)) {
    const late = 0n < transaction.settle_by_ms && transaction.settle_by_ms < header.time_ms;
    expect(!late, `the payment ${interim ? "waits" : "was settled"} after settle_by_ms`);
  }
  if (transaction.kind === "PAYMENT" && settled && !causeIsLater(outcome)) {
    expect(transaction.valid_until_ms >= header.time_ms, "the payment was settled after its deadline");
  }
}

/**
 * Checks that status, finality, reason and findings agree. Reasons and causes from later releases
 * are not checked.
 */
function checkStatus(receipt) {
  const { outcome } = receipt;
  const interim = WAITS_FOR.has(outcome.status);
  const reason = reasonOf(outcome.reason);
  const later = typeof outcome.reason === "bigint" || causeIsLater(outcome);
  expect(outcome.final !== interim, "the outcome's status and its finality do not agree");
  const found = findingsOf(receipt);
  const strongest = Math.max(0, ...(found ?? []).map((finding) => DECISIONS.indexOf(finding.outcome)));
  if (outcome.status === "SETTLED") {
    expect(reason === null, "a settled outcome has a reason to reject");
    const allowed = strongest < HOLD || outcome.cause === "RELEASED" || later;
    expect(allowed, "a settled outcome has a finding that forbids it");
  } else {
    expect(reason !== null && reason.onLedger, "the reason is not one for the ledger");
  }
  if (interim && !later) {
    expect(WAITS_FOR.get(outcome.status).includes(reason.code), "no payment waits for this reason");
    const holds = outcome.status === "HELD" ? strongest === HOLD : strongest < HOLD;
    expect(found === null || holds, "the findings do not say that the payment waits for this");
  }
}

/** Checks the outcomes that depend on an instruction's form, and that nothing else has them. */
function checkForm(receipt) {
  const { transaction, outcome, block: { header } } = receipt;
  const code = reasonOf(outcome.reason)?.code;
  const reserves = RESERVING.includes(code);
  if (transaction.kind !== "INSTRUCTION") {
    expect(!reserves, "only an instruction can await a capture or a counterparty");
    return;
  }
  checkInstruction(transaction, outcome, code, header.time_ms);
  const allowed = (findingsOf(receipt) ?? []).every((finding) => DECISIONS.indexOf(finding.outcome) < HOLD);
  expect(allowed || !reserves, "the funds are reserved although a finding forbids it");
}

const causeIsLater = (outcome) => typeof outcome.cause === "bigint";

/** Returns the payment's AML findings, or null if they are not disclosed. */
function findingsOf({ outcome, findings: shown }) {
  if (!isSecond(outcome)) return outcome.findings;
  expect([0, 32].includes(outcome.findings_hash.length), "the commitment to the findings is cut");
  if (shown === null) return outcome.findings_hash.length === 0 ? [] : null;
  const commitment = leafHash(SHOWN_FINDINGS.encode(shown));
  expect(equal(commitment, outcome.findings_hash), "the findings are not those of this outcome");
  return shown.findings;
}

/**
 * Checks the moved amount: the signed amount if settled, possibly part of it if a hold was posted,
 * and otherwise nothing. An instruction lists every leg, with 0 for its counterparty's.
 */
function checkMoved(transaction, { status, cause, moved_minor: moved }) {
  const moves = status === "SETTLED" && MOVES_MONEY.includes(transaction.kind);
  const parts = cause === "POSTED" || typeof cause === "bigint";
  const part = parts && 0n < moved[0] && moved[0] < transaction.amount_minor;
  let fits = moves ? moved.length === 1 && (moved[0] === transaction.amount_minor || part) : moved.length === 0;
  if (status === "SETTLED" && transaction.kind === "INSTRUCTION") {
    const legs = legsOf(transaction);
    const captured = (leg, at) => 0n < moved[at] && moved[at] <= leg.amount_minor;
    const whole = (leg, at) => moved[at] === (leg.own ? leg.amount_minor : 0n);
    fits = moved.length === legs.length && legs.every(isAuthorization(transaction) ? captured : whole);
  }
  expect(fits, "the outcome moves another amount than was signed");
}

function sentence(outcome) {
  const reason = reasonOf(outcome.reason);
  const finality = outcome.final ? "final" : `interim, true as of height ${outcome.height}`;
  const cause = causeIsLater(outcome) ? `, for cause ${outcome.cause}, which this release does not know` : "";
  const said = `the outcome is ${finality}: ${outcome.status.toLowerCase()}${cause}`;
  if (reason === null) return said;
  const bytesOnly = BYTES_ONLY.includes(reason.code) ? " It is about these bytes only." : "";
  return `${said}, ${reason.code}: ${reason.sentence}${bytesOnly}`;
}
