// The combinations of status, cause and reason that each form of instruction can have
// (docs/reference/wire-formats.md, "Outcomes of an instruction").

import { MAY_HOLD, MAY_QUEUE, isAuthorization, isDeal } from "./legs.js";
import { REASONS } from "./reasons.js";
import { expect } from "./refused.js";

/** The reasons that only a pending instruction has. */
export const RESERVING = ["AWAITING_CAPTURE", "AWAITING_COUNTERPARTY"];
const QUEUE_REASONS = ["AWAITING_EARLIEST_TIME", "BEHIND_IN_QUEUE"];

// The possible reasons by status and cause. A settled outcome has none.
const IMMEDIATE = { "SETTLED TRANSACTION": [] };
const AUTHORIZATION = {
  "HELD TRANSACTION": ["AWAITING_CAPTURE"],
  "SETTLED POSTED": [],
  "REJECTED CANCELLED": ["VOIDED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["AUTHORIZATION_EXPIRED"],
};
const DEAL = {
  "HELD TRANSACTION": ["AWAITING_COUNTERPARTY"],
  "SETTLED FUNDED": [],
  "REJECTED CANCELLED": ["CANCELLED", "KEYS_REPLACED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["UNMATCHED"],
};
const REVIEW = {
  "HELD TRANSACTION": ["A_PERSON_DECIDES"],
  "SETTLED RELEASED": [],
  "REJECTED RELEASED": ["DECLINED", "KEYS_REPLACED"],
  "REJECTED CANCELLED": ["CANCELLED"],
  "REJECTED DENIED": ["DENIED"],
  "EXPIRED LAPSED": ["NOBODY_DECIDED"],
};
const QUEUE = {
  "QUEUED TRANSACTION": ["INSUFFICIENT_FUNDS", ...QUEUE_REASONS],
  "SETTLED FUNDED": [],
  "REJECTED FUNDED": ["DECLINED"],
  "REJECTED CANCELLED": ["REVOKED"],
  "REJECTED DENIED": ["REVOKED"],
  "REJECTED DAY_CLOSED": ["UNSETTLED_AT_CLOSE"],
  "EXPIRED LAPSED": ["NOT_FUNDED"],
};
const ONLY_IF_PENDING = [
  ...RESERVING,
  ...QUEUE_REASONS,
  ...["A_PERSON_DECIDES", "AUTHORIZATION_EXPIRED", "CANCELLED", "DENIED", "KEYS_REPLACED"],
  ...["NOBODY_DECIDED", "NOT_FUNDED", "REVOKED", "UNMATCHED", "UNSETTLED_AT_CLOSE", "VOIDED"],
];

/** Checks that this form of instruction can have the outcome. `code` is its reason, if any. */
export function checkInstruction(instruction, { status, cause }, code, timeMs) {
  if (typeof cause === "bigint") return;
  const [name, tables] = formOf(instruction);
  const event = `${status} ${cause}`;
  const allows = (codes) => codes !== undefined && (!REASONS.has(code) || codes.includes(code));
  const neverBegan = ["REJECTED TRANSACTION", "EXPIRED TRANSACTION"].includes(event);
  const possible = neverBegan ? !ONLY_IF_PENDING.includes(code) : tables.some((table) => allows(table[event]));
  expect(possible, `${name} cannot have this status, cause and reason`);
  if (cause === "LAPSED") {
    expect(instruction.settle_by_ms < timeMs, "the instruction expired before its deadline");
  }
  if (status === "SETTLED") expect(instruction.earliest_ms <= timeMs, "the payment was settled before earliest_ms");
}

/** Returns the form's name for messages, and the tables of its outcomes. */
function formOf(instruction) {
  if (isAuthorization(instruction)) return ["an authorization", [AUTHORIZATION]];
  if (isDeal(instruction)) return ["a side of a deal", [IMMEDIATE, DEAL]];
  const chosen = [[MAY_HOLD, REVIEW], [MAY_QUEUE, QUEUE]].filter(([option]) => instruction.options & option);
  return ["a payment with these options", [IMMEDIATE, ...chosen.map(([, table]) => table)]];
}
