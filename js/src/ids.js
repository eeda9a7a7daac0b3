// Parses account ids and idempotency keys, and attaches a payment's key to its errors.

import { encodeUtf8, fromHex, taggedHash, toHex } from "./bytes.js";
import { Refused } from "./refused.js";
import { OutcomeUnknown } from "./unknown.js";

/**
 * Runs `pay` with the given id, or with a random one if `id` is null. Errors carry the id, because
 * a retry without it would pay again.
 */
export async function withIdempotencyKey(id, pay) {
  const idBytes = toIdBytes(id);
  try {
    return await pay(idBytes);
  } catch (error) {
    if (!Object.isExtensible(error)) throw error; // a signer hook may throw anything
    error.id = id ?? toHex(idBytes);
    if (id === null && error instanceof OutcomeUnknown) error.message += `, with { id: "${error.id}" }`;
    throw error;
  }
}

export function parseAccountId(text) {
  const match = /^(?:0x)?([0-9a-f]{40})$/.exec(String(text).trim().toLowerCase());
  if (match === null) throw new Refused("BAD_FIELD", `account must be 40 hex digits, not ${text}`);
  return fromHex(match[1]);
}

/**
 * Returns a 32-byte id: random for null, decoded from 64 hex digits, or hashed from a text
 * reference.
 */
export function toIdBytes(id) {
  if (id === null) return crypto.getRandomValues(new Uint8Array(32));
  const digits = String(id).replace(/^0x/i, "");
  if (/^[0-9a-fA-F]{64}$/.test(digits)) return fromHex(digits.toLowerCase());
  if (
    !/^[A-Za-z0-9._/:-]{1,64}$/.test(id) ||
    /^[0-9a-fA-F]{40,}$/.test(digits) ||
    /^[0-9a-fA-F]+(-[0-9a-fA-F]+){4}$/.test(digits)
  ) {
    throw new Refused("BAD_FIELD", "id must be 64 hex digits, or 1 to 64 letters, digits and . _ / : -");
  }
  return taggedHash("payment-reference", encodeUtf8(id));
}
