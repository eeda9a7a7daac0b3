// The combinations of status, cause and reason that each form of instruction can have
// (docs/reference/wire-formats.md, "Outcomes of an instruction").

import { MAY_HOLD, MAY_QUEUE, isAuthorization, isDeal } from "./legs.js";
import { REASONS } from "./reasons.js";
import { assertProof } from "./refused.js";

/** The reasons that only a pending instruction has. */
export const RESERVING_REASONS = ["AWAITING_CAPTURE", "AWAITING_COUNTERPARTY"];
const QUEUE_REASONS = ["AWAITING_EARLIEST_TIME", "BEHIND_IN_QUEUE"];

// The possible reasons by status and cause. A settled outcome has none.
const IMMEDIATE_OUTCOMES = { "SETTLED TRANSACTION": [] };
const AUTHORIZATION_OUTCOMES = {
  "HELD TRANSACTION": ["AWAITING_CAPTURE"],
  "SETTLED POSTED": [],
  "REJECTED CANCELLED": ["VOIDED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["AUTHORIZATION_EXPIRED"],
};
const DEAL_OUTCOMES = {
  "HELD TRANSACTION": ["AWAITING_COUNTERPARTY"],
  "SETTLED FUNDED": [],
  "REJECTED CANCELLED": ["CANCELLED", "KEYS_REPLACED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["UNMATCHED"],
};
const REVIEW_OUTCOMES = {
  "HELD TRANSACTION": ["A_PERSON_DECIDES"],
  "SETTLED RELEASED": [],
  "REJECTED RELEASED": ["DECLINED", "KEYS_REPLACED"],
  "REJECTED CANCELLED": ["CANCELLED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["NOBODY_DECIDED"],
};
const QUEUE_OUTCOMES = {
  "QUEUED TRANSACTION": ["INSUFFICIENT_FUNDS", ...QUEUE_REASONS],
  "SETTLED FUNDED": [],
  "REJECTED FUNDED": ["DECLINED"],
  "REJECTED CANCELLED": ["REVOKED"],
  "REJECTED DENIED": ["REVOKED"],
  "REJECTED DAY_CLOSED": ["UNSETTLED_AT_CLOSE"],
  "EXPIRED LAPSED": ["NOT_FUNDED"],
};
const PENDING_ONLY_REASONS = [
  ...RESERVING_REASONS,
  ...QUEUE_REASONS,
  ...["A_PERSON_DECIDES", "AUTHORIZATION_EXPIRED", "CANCELLED", "DENIED", "KEYS_REPLACED"],
  ...["NOBODY_DECIDED", "NOT_FUNDED", "REVOKED", "UNMATCHED", "UNSETTLED_AT_CLOSE", "VOIDED"],
];

/** Checks that this form of instruction can have the outcome. `reasonCode` is its reason, if any. */
export function checkInstructionOutcome(instruction, { status, cause }, reasonCode, timeMs) {
  if (typeof cause === "bigint") return;
  const [formName, tables] = classifyInstruction(instruction);
  const statusAndCause = `${status} ${cause}`;
  const allowsReason = (codes) => codes !== undefined && (!REASONS.has(reasonCode) || codes.includes(reasonCode));
  const wasNeverPending = ["REJECTED TRANSACTION", "EXPIRED TRANSACTION"].includes(statusAndCause);
  const isPossible = wasNeverPending
    ? !PENDING_ONLY_REASONS.includes(reasonCode)
    : tables.some((table) => allowsReason(table[statusAndCause]));
  assertProof(isPossible, `${formName} cannot have this status, cause and reason`);
  if (cause === "LAPSED") {
    assertProof(instruction.settle_by_ms < timeMs, "the instruction expired before its deadline");
  }
  if (status === "SETTLED")
    assertProof(instruction.earliest_ms <= timeMs, "the payment was settled before earliest_ms");
}

/** Returns the form's name for messages, and the tables of its outcomes. */
function classifyInstruction(instruction) {
  if (isAuthorization(instruction)) return ["an authorization", [AUTHORIZATION_OUTCOMES]];
  if (isDeal(instruction)) return ["a side of a deal", [IMMEDIATE_OUTCOMES, DEAL_OUTCOMES]];
  const enabledOptions = [
    [MAY_HOLD, REVIEW_OUTCOMES],
    [MAY_QUEUE, QUEUE_OUTCOMES],
  ].filter(([option]) => instruction.options & option);
  return ["a payment with these options", [IMMEDIATE_OUTCOMES, ...enabledOptions.map(([, table]) => table)]];
}
