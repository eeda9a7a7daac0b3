// Byte helpers: hex, concatenation, big-endian integers, and plain and tagged SHA-256
// (docs/reference/wire-formats.md, section 1).

import { sha256 } from "@noble/hashes/sha2.js";

export { sha256 };

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

export const ascii = (text) => Uint8Array.from(text, (letter) => letter.charCodeAt(0));
export const utf8 = (text) => new TextEncoder().encode(text);
export const toHex = (bytes) => Array.from(bytes, (byte) => HEX[byte]).join("");

/**
 * Decodes hex in either case. The caller must have validated the characters and the even length.
 */
export function fromHex(text) {
  const bytes = new Uint8Array(text.length / 2);
  for (let at = 0; at < bytes.length; at++) bytes[at] = parseInt(text.slice(2 * at, 2 * at + 2), 16);
  return bytes;
}

export function concat(...parts) {
  const joined = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let at = 0;
  for (const part of parts) {
    joined.set(part, at);
    at += part.length;
  }
  return joined;
}

/** Encodes a number or BigInt as `size` big-endian bytes. */
export function bigEndian(value, size) {
  const bytes = new Uint8Array(size);
  let rest = BigInt(value);
  for (let at = size - 1; at >= 0; at--, rest >>= 8n) bytes[at] = Number(rest & 0xffn);
  if (rest !== 0n) throw new Error(`${value} does not fit in ${size} bytes`);
  return bytes;
}

export const littleEndianToInteger = (bytes) => BigInt(`0x${toHex(Uint8Array.from(bytes).reverse())}`);

/**
 * Compares byte strings lexicographically, and returns a negative number, zero or a positive
 * number.
 */
export function compare(left, right) {
  for (let at = 0; at < Math.min(left.length, right.length); at++) {
    if (left[at] !== right[at]) return left[at] - right[at];
  }
  return left.length - right.length;
}

export const equal = (left, right) => compare(left, right) === 0;

/** Returns the domain-separated hash H("tallystick/name", data). */
export function tagged(name, ...data) {
  const tag = ascii(`tallystick/${name}`);
  return sha256(concat(Uint8Array.of(tag.length), tag, ...data));
}
