// The terms of a version 2 payment request, manual capture or a split, and the instruction that
// pays it (docs/reference/wire-formats.md, section 13).

import { fromHex } from "./bytes.js";
import { hashSplit } from "./eip712.js";
import { verifySpend } from "./keys.js";
import { MAY_HOLD } from "./legs.js";

/** The longest time for which an instruction can be pending. */
export const PENDING_MS_MAX = 30 * 86_400_000;

/**
 * Returns a message for the first inconsistency in a version 2 request, or null. The caller must
 * still check that a split's `key` belongs to the payee.
 */
export function termsFault({ chain, asset, captureWithinMs, split, key, signature, payee, amountMinor, commitment }) {
  const accounts = split.map(({ account }) => account);
  if (captureWithinMs > 0 === accounts.length > 0) return "a version 2 request must ask for either manual capture or a split";
  if (accounts.length === 0) return key.length + signature.length > 0 ? "only a split is signed" : null;
  if (accounts.length < 2 || accounts.some((each, at) => at > 0 && accounts[at - 1] >= each) || !accounts.includes(payee)) {
    return "a split must list the payee and other accounts, each once and in ascending order";
  }
  if (split.reduce((sum, share) => sum + share.amountMinor, 0n) !== amountMinor) {
    return "the shares of the split do not add up to the requested amount";
  }
  const shares = split.map((share) => ({ account: fromHex(share.account), amount_minor: share.amountMinor }));
  const signed = verifySpend(key, hashSplit(chain, { asset, shares, commitment }), signature);
  return signed ? null : "the split was changed after the payee signed it; ask the payee for a new request";
}

/**
 * Returns the fields of the instruction that pays a version 2 request. Only an authorization can
 * settle after the request expires, and it must be ordered before then.
 */
export function instructionFor(asked, payer, minor, { nowMs, validUntilMs, mayWait }) {
  const manual = asked.capture === "manual";
  const shares = manual ? [{ account: asked.payee, amountMinor: minor }] : asked.split;
  const legOf = ({ account, amountMinor }) => ({ debtor: fromHex(payer), creditor: fromHex(account), asset: asked.asset, amount_minor: amountMinor });
  return {
    kind: "INSTRUCTION",
    valid_until_ms: BigInt(manual ? Math.min(validUntilMs, asked.untilMs) : validUntilMs),
    legs: shares.map(legOf),
    settle_by_ms: BigInt(manual ? nowMs + asked.captureWithinMs : Math.min(asked.untilMs, nowMs + PENDING_MS_MAX)),
    request: asked.commitment,
    capturer: manual ? fromHex(asked.payee) : new Uint8Array(20),
    options: mayWait && !manual ? MAY_HOLD : 0n,
    priority: 0n,
    earliest_ms: 0n,
  };
}

/** Returns whether an earlier outcome under one of the request's ids is a payment of it. */
export function paysRequest({ payee, legs, capturer }, asked) {
  if (asked.split.length === 0) return payee === asked.payee && capturer === (asked.capture === "manual" ? payee : null);
  return asked.split.every(({ account }) => legs.some((leg) => leg.payee === account && leg.asset === asked.asset));
}
