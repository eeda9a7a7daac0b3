// Verifies Ed25519 and secp256k1 signatures by the same rules as a node (docs/reference/wire-formats.md, sections
// 3 and 7).
//
// Ed25519 is implemented step by step instead of with noble's `verify`, which multiplies by the
// cofactor. That accepts signatures that a node rejects, because a node compares R as bytes. The
// two verifiers must never disagree about a forged vote.

import { ed25519 } from "@noble/curves/ed25519.js";
import { secp256k1 } from "@noble/curves/secp256k1.js";
import { sha512 } from "@noble/hashes/sha2.js";

import { bytesEqual, compareBytes, concatBytes, littleEndianToInteger, toHex } from "./bytes.js";

const { Point } = ed25519;
const ORDER = Point.Fn.ORDER;
const HALF_ORDER = computeHalfOrder();
const CACHE_ENTRIES_MAX = 4096;

/**
 * Memoizes a function of byte strings. This pays off because a block's receipts share one
 * certificate.
 */
function memoize(compute) {
  const cache = new Map();
  return (...args) => {
    const cacheKey = args.map(toHex).join(" ");
    if (!cache.has(cacheKey)) {
      if (cache.size >= CACHE_ENTRIES_MAX) cache.clear();
      cache.set(cacheKey, compute(...args));
    }
    return cache.get(cacheKey);
  };
}

/** Returns the curve point of a vote key, or null if it is non-canonical or has small order. */
const decodeVoteKey = memoize((key) => {
  if (key.length !== 32) return null;
  try {
    const point = Point.fromBytes(key, false);
    return point.isSmallOrder() ? null : point;
  } catch {
    return null;
  }
});

/**
 * Verifies an Ed25519 signature (RFC 8032, cofactorless): s < L, and [s]B - [k]A encodes to exactly
 * R.
 */
export const verifyVoteSignature = memoize((key, message, signature) => {
  const point = decodeVoteKey(key);
  if (point === null || signature.length !== 64) return false;
  const R = signature.subarray(0, 32);
  const s = littleEndianToInteger(signature.subarray(32));
  if (s >= ORDER) return false;
  const k = littleEndianToInteger(sha512(concatBytes(R, key, message))) % ORDER;
  return bytesEqual(Point.BASE.multiplyUnsafe(s).subtract(point.multiplyUnsafe(k)).toBytes(), R);
});

export const isLowS = (signature) => signature.length === 64 && compareBytes(signature.subarray(32), HALF_ORDER) <= 0;

/**
 * Verifies a secp256k1 signature: a 33-byte compressed key and 64 bytes r‖s with low s. The digest
 * is not hashed again.
 */
export const verifySpendSignature = memoize((key, digest, signature) => {
  if (key.length !== 33 || digest.length !== 32 || signature.length !== 64) return false;
  try {
    return secp256k1.verify(signature, digest, key, { prehash: false, lowS: true, format: "compact" });
  } catch {
    return false;
  }
});

function computeHalfOrder() {
  const hex = (secp256k1.Point.Fn.ORDER >> 1n).toString(16).padStart(64, "0");
  return Uint8Array.from(hex.match(/../g), (pair) => parseInt(pair, 16));
}
