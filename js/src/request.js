// Parses and verifies payment requests, which state a payee, an amount, a reference and a deadline
// (docs/reference/wire-formats.md, section 13).

import { concat, equal, fromHex, tagged, toHex, utf8 } from "./bytes.js";
import { hashBadge } from "./eip712.js";
import { verifySpend } from "./keys.js";
import { arrayHead, binary, integer, text as packed, truth } from "./msgpack.js";
import { Refused } from "./refused.js";
import { PENDING_MS_MAX, termsFault } from "./request_terms.js";
import { bytes, int, list, struct } from "./schema.js";
import { AMOUNT } from "./shapes.js";
import { isName } from "./text.js";
import { unpacked } from "./unpacking.js";

const LETTERS = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const CLOCK_MS = 300_000;
/** What mail programs, messengers and editors insert into a long text, including quotation markers. */
const BREAK = /[\s>|\u00ad\u200b-\u200f\u2060\ufeff]+/;
/** Limits of the Python SDK: breaks that are tried as the end of a request, and its length. */
const [BREAKS_MAX, LETTERS_MAX] = [256, 4_096];
/** The fields that version 2 appends to a request. */
const TERMS = struct("Terms", {
  capture_s: int(0n, BigInt(PENDING_MS_MAX / 1000)),
  shares: list(struct("Share", { account: bytes(20), amount_minor: AMOUNT }), 0, 16),
  key: bytes(0, 33),
  signature: bytes(0, 64),
});
const wrong = (detail) => new Refused("BAD_FIELD", detail);

/**
 * Parses a request from a text or link, offline. Its payee credential (`badge`) is verified against
 * the bank's genesis keys, which the bank may have replaced since.
 */
export function readRequest(text, network, nowMs = Date.now()) {
  const request = uncheckedRequest(text, network, nowMs);
  if (!isSigned(request, bankOf(request, network), network)) throw notSigned(request, "genesis");
  return request;
}

/** Returns the genesis entry of the payee's bank. */
export const bankOf = ({ badge }, network) => network.genesis.participants.find(({ id }) => id === badge.bank);

/** Returns whether at least `threshold` of `keys` have signed the request's payee credential. */
export function isSigned({ badge }, { keys, threshold }, network) {
  const digest = hashBadge(network.separator, badge);
  return keys.filter((key) => badge.signatures.some((each) => verifySpend(key, digest, each))).length >= Number(threshold);
}

/** Returns the error for a payee credential that the bank's keys have not signed. */
export function notSigned({ bank }, which) {
  const advice = "Unless you have already paid, ask the payee for a request with a new badge";
  return new Refused("BAD_SIGNATURE", `the payee credential (badge) is not signed with the ${which} keys of ${bank}, so the account's owner is unverified. ${advice}`);
}

/**
 * Parses a request from a text or link. The caller must verify the signatures on its payee
 * credential.
 */
export function uncheckedRequest(text, network, nowMs = Date.now()) {
  const request = decoded(text);
  if (!isName(request.reference) || !isName(request.name)) throw wrong("the request contains non-printable characters");
  const fault = request.version === 2 ? termsFault(request) : null;
  if (fault !== null) throw wrong(fault);
  if (request.chain !== network.chain) throw new Refused("WRONG_CHAIN", "the request is for another network");
  if (request.madeMs > nowMs + CLOCK_MS) throw wrong("the request is dated in the future; check this machine's clock");
  const bank = bankOf(request, network);
  if (bank === undefined) throw wrong(`the payee credential (badge) names bank ${request.badge.bank}, which is not in the genesis file`);
  if (Number(request.badge.until_ms) < Math.min(nowMs, request.untilMs)) {
    throw wrong("the payee credential (badge) has expired; ask the payee for a new request");
  }
  return { ...request, bank: bank.name };
}

/** Returns the fields of a request that may be wrapped, quoted in a mail, or followed by words. */
function decoded(text) {
  const plain = String(text).replace(/(?:%[0-9a-f]{2})+/gi, unescaped).toUpperCase();
  const pieces = plain.split(BREAK);
  const found = /(TALLYSTICK:)([A-Z2-7]+)/.exec(pieces.join(""));
  if (found === null) throw wrong("this is not a payment request; a request begins with TALLYSTICK:");
  // Words that follow the request are now joined to it. It ends at one of the breaks, and the
  // checksum shows at which.
  const [, scheme, letters] = found;
  let offset = -found.index - scheme.length;
  const breaks = pieces.map((piece) => (offset += piece.length)).filter((at) => at > 0 && at < letters.length);
  for (const end of [letters.length, ...breaks.slice(0, BREAKS_MAX)]) {
    const fields = end <= LETTERS_MAX ? decodedLetters(letters.slice(0, end)) : null;
    if (fields !== null) return fields;
  }
  throw wrong("a part of the payment request is missing or mistyped: copy all of it, or scan it again");
}

const unescaped = (escapes) => new TextDecoder().decode(fromHex(escapes.replaceAll("%", "")));

/** Returns the fields, or null if the checksum or the encoding is wrong. */
function decodedLetters(letters) {
  try {
    const joined = bytesOf(letters);
    const raw = joined.subarray(0, -4);
    if (!equal(tagged("short-text", raw).subarray(0, 4), joined.subarray(-4))) return null;
    if (raw[1] > 2 && raw[1] < 16) throw new Refused("NOT_AT_THIS_LEVEL", "this payment request has a newer format; upgrade tallystick to pay it");
    return fieldsOf(unpacked(raw));
  } catch (error) {
    if (error.code === "NOT_AT_THIS_LEVEL") throw error;
    if (!(error instanceof Refused || error instanceof TypeError)) throw error;
    return null;
  }
}

function fieldsOf([form, chain, badge, asset, amount, several, made, until, secret, reference, ...more]) {
  if (form !== 2n && (form !== 1n || more.length > 0)) throw wrong("");
  const terms = form === 2n ? TERMS.unpack(more) : null;
  const committed = terms === null ? [] : [integer(terms.capture_s), TERMS.fields.shares.encode(terms.shares)];
  const [account, bank, name, badgeUntil, signatures] = badge;
  const asked = [integer(form), integer(chain), binary(account), packed(utf8(asset)), integer(amount), truth(several)];
  const when = [integer(made), integer(until), binary(secret), packed(utf8(reference))];
  return {
    version: Number(form),
    chain,
    badge: { account, bank, name, until_ms: badgeUntil * 1000n, signatures },
    payee: toHex(account),
    name,
    asset,
    amountMinor: amount,
    several,
    madeMs: Number(made) * 1000,
    untilMs: Number(until) * 1000,
    reference,
    commitment: tagged("payment-request", concat(arrayHead(10 + committed.length), ...asked, ...when, ...committed)),
    capture: terms?.capture_s ? "manual" : "automatic",
    captureWithinMs: Number(terms?.capture_s ?? 0) * 1000,
    split: (terms?.shares ?? []).map((share) => ({ account: toHex(share.account), amountMinor: share.amount_minor })),
    ...(terms === null ? {} : { key: terms.key, signature: terms.signature }),
  };
}

/**
 * Returns the idempotency key for a payer's attempt 0, 1, … Every client derives the same keys for
 * the same payer.
 */
export const attemptId = ({ commitment }, payer, number, named = new Uint8Array()) =>
  tagged("payment-attempt", concat(arrayHead(4), binary(commitment), binary(fromHex(payer)), binary(named), integer(number)));

function bytesOf(letters) {
  const decoded = new Uint8Array(Math.floor((letters.length * 5) / 8));
  let held = 0;
  let bits = 0;
  let at = 0;
  for (const letter of letters) {
    held = ((held << 5) | LETTERS.indexOf(letter)) & 0xfff;
    bits += 5;
    if (bits >= 8) {
      bits -= 8;
      decoded[at++] = (held >> bits) & 0xff;
    }
  }
  return decoded;
}
