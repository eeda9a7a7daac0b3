// The terms of a version 2 payment request, manual capture or a split, and the instruction that
// pays it (docs/reference/wire-formats.md, section 13).

import { fromHex } from "./bytes.js";
import { hashSplit } from "./eip712.js";
import { verifySpendSignature } from "./keys.js";
import { MAY_HOLD } from "./legs.js";

/** The longest time for which an instruction can be pending. */
export const PENDING_MS_MAX = 30 * 86_400_000;

/**
 * Returns a message for the first inconsistency in a version 2 request, or null. The caller must
 * still check that a split's `key` belongs to the payee.
 */
export function findTermsError({
  chain,
  asset,
  captureWithinMs,
  split,
  key,
  signature,
  payee,
  amountMinor,
  commitment,
}) {
  const accounts = split.map(({ account }) => account);
  if (captureWithinMs > 0 === accounts.length > 0)
    return "a version 2 request must ask for either manual capture or a split";
  if (accounts.length === 0) return key.length + signature.length > 0 ? "only a split is signed" : null;
  if (
    accounts.length < 2 ||
    accounts.some((account, index) => index > 0 && accounts[index - 1] >= account) ||
    !accounts.includes(payee)
  ) {
    return "a split must list the payee and other accounts, each once and in ascending order";
  }
  if (split.reduce((sum, share) => sum + share.amountMinor, 0n) !== amountMinor) {
    return "the shares of the split do not add up to the requested amount";
  }
  const shares = split.map((share) => ({ account: fromHex(share.account), amount_minor: share.amountMinor }));
  const isSigned = verifySpendSignature(key, hashSplit(chain, { asset, shares, commitment }), signature);
  return isSigned ? null : "the split was changed after the payee signed it; ask the payee for a new request";
}

/**
 * Returns the fields of the instruction that pays a version 2 request. Only an authorization can
 * settle after the request expires, and it must be ordered before then.
 */
export function buildInstruction(request, payer, amountToPay, { nowMs, validUntilMs, mayWait }) {
  const isManualCapture = request.capture === "manual";
  const shares = isManualCapture ? [{ account: request.payee, amountMinor: amountToPay }] : request.split;
  const toLeg = ({ account, amountMinor }) => ({
    debtor: fromHex(payer),
    creditor: fromHex(account),
    asset: request.asset,
    amount_minor: amountMinor,
  });
  return {
    kind: "INSTRUCTION",
    valid_until_ms: BigInt(isManualCapture ? Math.min(validUntilMs, request.untilMs) : validUntilMs),
    legs: shares.map(toLeg),
    settle_by_ms: BigInt(
      isManualCapture ? nowMs + request.captureWithinMs : Math.min(request.untilMs, nowMs + PENDING_MS_MAX),
    ),
    request: request.commitment,
    capturer: isManualCapture ? fromHex(request.payee) : new Uint8Array(20),
    options: mayWait && !isManualCapture ? MAY_HOLD : 0n,
    priority: 0n,
    earliest_ms: 0n,
  };
}

/** Returns whether an earlier outcome under one of the request's ids is a payment of it. */
export function isPaymentOfRequest({ payee, legs, capturer }, request) {
  if (request.split.length === 0)
    return payee === request.payee && capturer === (request.capture === "manual" ? payee : null);
  return request.split.every(({ account }) => legs.some((leg) => leg.payee === account && leg.asset === request.asset));
}
