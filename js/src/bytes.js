// Byte helpers: hex, concatenation, big-endian integers, and plain and tagged SHA-256
// (docs/reference/wire-formats.md, section 1).

import { sha256 } from "@noble/hashes/sha2.js";

export { sha256 };

const HEX_BY_BYTE = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, "0"));

export const encodeAscii = (text) => Uint8Array.from(text, (char) => char.charCodeAt(0));
export const encodeUtf8 = (text) => new TextEncoder().encode(text);

export function toHex(bytes) {
  let text = "";
  for (let index = 0; index < bytes.length; index++) text += HEX_BY_BYTE[bytes[index]];
  return text;
}

/**
 * Decodes hex in either case. The caller must have validated the characters and the even length.
 */
export function fromHex(text) {
  const bytes = new Uint8Array(text.length / 2);
  for (let index = 0; index < bytes.length; index++) bytes[index] = parseInt(text.slice(2 * index, 2 * index + 2), 16);
  return bytes;
}

export function concatBytes(...parts) {
  const result = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let offset = 0;
  for (const part of parts) {
    result.set(part, offset);
    offset += part.length;
  }
  return result;
}

/** Encodes a number or BigInt as `size` big-endian bytes. */
export function toBigEndian(value, size) {
  const bytes = new Uint8Array(size);
  let remaining = BigInt(value);
  for (let index = size - 1; index >= 0; index--, remaining >>= 8n) bytes[index] = Number(remaining & 0xffn);
  if (remaining !== 0n) throw new Error(`${value} does not fit in ${size} bytes`);
  return bytes;
}

export const littleEndianToInteger = (bytes) => BigInt(`0x${toHex(Uint8Array.from(bytes).reverse())}`);

/**
 * Compares byte strings lexicographically, and returns a negative number, zero or a positive
 * number.
 */
export function compareBytes(left, right) {
  for (let index = 0; index < Math.min(left.length, right.length); index++) {
    if (left[index] !== right[index]) return left[index] - right[index];
  }
  return left.length - right.length;
}

export const bytesEqual = (left, right) => compareBytes(left, right) === 0;

/** Returns the domain-separated hash H("tallystick/name", data). */
export function taggedHash(name, ...data) {
  const tag = encodeAscii(`tallystick/${name}`);
  return sha256(concatBytes(Uint8Array.of(tag.length), tag, ...data));
}
