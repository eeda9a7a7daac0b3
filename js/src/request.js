// Parses and verifies payment requests, which state a payee, an amount, a reference and a deadline
// (docs/reference/wire-formats.md, section 13).

import { listKnownBanks } from "./banks.js";
import { bytesEqual, concatBytes, encodeUtf8, fromHex, taggedHash, toHex } from "./bytes.js";
import { hashBadge } from "./eip712.js";
import { verifySpendSignature } from "./keys.js";
import { packArrayHeader, packBinary, packBoolean, packInteger, packString } from "./msgpack.js";
import { Refused } from "./refused.js";
import { PENDING_MS_MAX, findTermsError } from "./request_terms.js";
import { bytes, int, list, struct } from "./schema.js";
import { AMOUNT } from "./shapes.js";
import { isValidName } from "./text.js";
import { unpackValue } from "./unpacking.js";

const BASE32_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const CLOCK_SKEW_MS = 300_000;
/** What mail programs, messengers and editors insert into a long text, including quotation markers. */
const BREAK_PATTERN = /[\s>|\u00ad\u200b-\u200f\u2060\ufeff]+/;
/** Limits of the Python SDK: breaks that are tried as the end of a request, and its length. */
const [BREAKS_MAX, ENCODED_LENGTH_MAX] = [256, 4_096];
/** The fields that version 2 appends to a request. */
const TERMS = struct("Terms", {
  capture_s: int(0n, BigInt(PENDING_MS_MAX / 1000)),
  shares: list(struct("Share", { account: bytes(20), amount_minor: AMOUNT }), 0, 16),
  key: bytes(0, 33),
  signature: bytes(0, 64),
});
const badFieldError = (detail) => new Refused("BAD_FIELD", detail);

/**
 * Parses a request from a text or link, offline. Its payee credential (`badge`) is verified against
 * the bank's genesis keys, which the bank may have replaced since.
 */
export function readRequest(text, network, nowMs = Date.now()) {
  const request = parseUnverifiedRequest(text, network, nowMs);
  const bank = findPayeeBank(request, network);
  if (bank === undefined)
    throw badFieldError(
      `the payee credential (badge) names bank ${request.badge.bank}, which is not in the genesis file. ` +
        "If the bank was admitted later, verify the request online, or add its admission receipt to trust.json",
    );
  if (!isBadgeSigned(request, bank, network)) throw unsignedBadgeError(request, "genesis");
  return request;
}

/** Returns the payee's bank with the keys that it joined with, if it is known offline. */
export const findPayeeBank = ({ badge }, network) => listKnownBanks(network).find(({ id }) => id === badge.bank);

/** Returns whether at least `threshold` of `keys` have signed the request's payee credential. */
export function isBadgeSigned({ badge }, { keys, threshold, credentialSigner }, network) {
  if (credentialSigner && isBadgeSigned({ badge }, credentialSigner, network)) return true;
  const digest = hashBadge(network.separator, badge);
  return (
    keys.filter((key) => badge.signatures.some((signature) => verifySpendSignature(key, digest, signature))).length >=
    Number(threshold)
  );
}

/** Returns the error for a payee credential that the bank's keys have not signed. */
export function unsignedBadgeError({ bank }, keySource) {
  const advice =
    keySource === "genesis"
      ? "Verify the request online, where the bank's current keys are known"
      : "Unless you have already paid, ask the payee for a request with a new badge";
  return new Refused(
    "BAD_SIGNATURE",
    `the payee credential (badge) is not signed with the ${keySource} keys of ${bank}, so the account's owner is unverified. ${advice}`,
  );
}

/**
 * Parses a request from a text or link. The caller must verify the signatures on its payee
 * credential. `bank` is null if the bank is not known offline.
 */
export function parseUnverifiedRequest(text, network, nowMs = Date.now()) {
  const request = decodeRequestText(text);
  if (!isValidName(request.reference) || !isValidName(request.name))
    throw badFieldError("the request contains non-printable characters");
  const termsError = request.version === 2 ? findTermsError(request) : null;
  if (termsError !== null) throw badFieldError(termsError);
  if (request.chain !== network.chain) throw new Refused("WRONG_CHAIN", "the request is for another network");
  if (request.madeMs > nowMs + CLOCK_SKEW_MS)
    throw badFieldError("the request is dated in the future; check this machine's clock");
  if (Number(request.badge.until_ms) < Math.min(nowMs, request.untilMs)) {
    throw badFieldError("the payee credential (badge) has expired; ask the payee for a new request");
  }
  return { ...request, bank: findPayeeBank(request, network)?.name ?? null };
}

/** Returns the fields of a request that may be wrapped, quoted in a mail, or followed by words. */
function decodeRequestText(text) {
  const normalized = String(text)
    .replace(/(?:%[0-9a-f]{2})+/gi, decodePercentEscapes)
    .toUpperCase();
  const pieces = normalized.split(BREAK_PATTERN);
  const match = /(TALLYSTICK:)([A-Z2-7]+)/.exec(pieces.join(""));
  if (match === null) throw badFieldError("this is not a payment request; a request begins with TALLYSTICK:");
  // Words that follow the request are now joined to it. It ends at one of the breaks, and the
  // checksum shows at which.
  const [, scheme, encoded] = match;
  let offset = -match.index - scheme.length;
  const breaks = pieces
    .map((piece) => (offset += piece.length))
    .filter((position) => position > 0 && position < encoded.length);
  for (const end of [encoded.length, ...breaks.slice(0, BREAKS_MAX)]) {
    const fields = end <= ENCODED_LENGTH_MAX ? decodePayload(encoded.slice(0, end)) : null;
    if (fields !== null) return fields;
  }
  throw badFieldError("a part of the payment request is missing or mistyped: copy all of it, or scan it again");
}

const decodePercentEscapes = (escapes) => new TextDecoder().decode(fromHex(escapes.replaceAll("%", "")));

/** Returns the fields, or null if the checksum or the encoding is wrong. */
function decodePayload(encoded) {
  try {
    const checksummed = decodeBase32(encoded);
    const payload = checksummed.subarray(0, -4);
    if (!bytesEqual(taggedHash("short-text", payload).subarray(0, 4), checksummed.subarray(-4))) return null;
    if (payload[1] > 2 && payload[1] < 16)
      throw new Refused("NOT_AT_THIS_LEVEL", "this payment request has a newer format; upgrade tallystick to pay it");
    return buildRequest(unpackValue(payload));
  } catch (error) {
    if (error.code === "NOT_AT_THIS_LEVEL") throw error;
    if (!(error instanceof Refused || error instanceof TypeError)) throw error;
    return null;
  }
}

function buildRequest([
  version,
  chain,
  badge,
  asset,
  amount,
  several,
  createdSeconds,
  expirySeconds,
  secret,
  reference,
  ...extraFields
]) {
  if (version !== 2n && (version !== 1n || extraFields.length > 0)) throw badFieldError("");
  const terms = version === 2n ? TERMS.unpack(extraFields) : null;
  const encodedTerms = terms === null ? [] : [packInteger(terms.capture_s), TERMS.fields.shares.encode(terms.shares)];
  const [account, bank, name, badgeExpirySeconds, signatures] = badge;
  const leadingFields = [
    packInteger(version),
    packInteger(chain),
    packBinary(account),
    packString(encodeUtf8(asset)),
    packInteger(amount),
    packBoolean(several),
  ];
  const trailingFields = [
    packInteger(createdSeconds),
    packInteger(expirySeconds),
    packBinary(secret),
    packString(encodeUtf8(reference)),
  ];
  return {
    version: Number(version),
    chain,
    badge: { account, bank, name, until_ms: badgeExpirySeconds * 1000n, signatures },
    payee: toHex(account),
    name,
    asset,
    amountMinor: amount,
    several,
    madeMs: Number(createdSeconds) * 1000,
    untilMs: Number(expirySeconds) * 1000,
    reference,
    commitment: taggedHash(
      "payment-request",
      concatBytes(packArrayHeader(10 + encodedTerms.length), ...leadingFields, ...trailingFields, ...encodedTerms),
    ),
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
export const deriveAttemptId = ({ commitment }, payer, attempt, idempotencyKey = new Uint8Array()) =>
  taggedHash(
    "payment-attempt",
    concatBytes(
      packArrayHeader(4),
      packBinary(commitment),
      packBinary(fromHex(payer)),
      packBinary(idempotencyKey),
      packInteger(attempt),
    ),
  );

function decodeBase32(encoded) {
  const output = new Uint8Array(Math.floor((encoded.length * 5) / 8));
  let buffer = 0;
  let bitCount = 0;
  let outputIndex = 0;
  for (const char of encoded) {
    buffer = ((buffer << 5) | BASE32_ALPHABET.indexOf(char)) & 0xfff;
    bitCount += 5;
    if (bitCount >= 8) {
      bitCount -= 8;
      output[outputIndex++] = (buffer >> bitCount) & 0xff;
    }
  }
  return output;
}
