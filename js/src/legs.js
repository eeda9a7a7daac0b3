// The legs of a transaction: who pays whom (docs/reference/wire-formats.md, section 3).

import { bytesEqual } from "./bytes.js";

export const MAY_HOLD = 1n;
export const MAY_QUEUE = 2n;

export const isZero = (bytes) => bytes.every((byte) => byte === 0);
export const isAuthorization = (transaction) => transaction.kind === "INSTRUCTION" && !isZero(transaction.capturer);
export const isDeal = ({ kind, account, legs }) =>
  kind === "INSTRUCTION" && legs.some(({ debtor }) => !bytesEqual(debtor, account));

/**
 * Returns every leg as { debtor, creditor, asset, amount_minor, own }. `own` is false for the legs
 * that the counterparty of a deal pays. The debtor of a seizure is the debited account.
 */
export function getLegs(transaction) {
  const { kind, account, holder, creditor, asset, amount_minor } = transaction;
  if (kind === "INSTRUCTION") return transaction.legs.map((leg) => ({ ...leg, own: bytesEqual(leg.debtor, account) }));
  if (!["ISSUE", "TRANSFER", "PAYMENT", "SEIZE"].includes(kind)) return [];
  return [{ debtor: kind === "SEIZE" ? holder : account, creditor, asset, amount_minor, own: true }];
}

/** Like `getLegs`, and adds `moved_minor`: what the payee of each leg received in this outcome. */
export function getPaidLegs({ transaction, outcome }) {
  const getMovedAmount = (leg, index) =>
    outcome?.status === "SETTLED" ? (outcome.moved_minor?.[index] ?? leg.amount_minor) : 0n;
  return getLegs(transaction).map((leg, index) => ({ ...leg, moved_minor: getMovedAmount(leg, index) }));
}
