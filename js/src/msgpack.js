// Writes the canonical encoding: msgpack with each value in its shortest form and structs as arrays
// (docs/reference/wire-formats.md, section 1). The verifier only encodes; everything that it hashes is built from
// values that it has parsed and validated.

import { concatBytes, toBigEndian } from "./bytes.js";

export const NIL = Uint8Array.of(0xc0);
export const packBoolean = (value) => Uint8Array.of(value ? 0xc3 : 0xc2);

/** Encodes an integer with 0 ≤ value < 2^64. */
export function packInteger(value) {
  const number = BigInt(value);
  if (number < 0x80n) return Uint8Array.of(Number(number));
  if (number < 0x100n) return packWithMarker(0xcc, number, 1);
  if (number < 0x10000n) return packWithMarker(0xcd, number, 2);
  return number < 0x100000000n ? packWithMarker(0xce, number, 4) : packWithMarker(0xcf, number, 8);
}

export const packBinary = (bytes) => concatBytes(packLengthHeader(bytes.length, 0xc4), bytes);

/** Encodes a string, given as UTF-8 bytes. */
export function packString(bytes) {
  return concatBytes(
    bytes.length < 32 ? Uint8Array.of(0xa0 | bytes.length) : packLengthHeader(bytes.length, 0xd9),
    bytes,
  );
}

export function packArrayHeader(length) {
  if (length < 16) return Uint8Array.of(0x90 | length);
  return length < 0x10000 ? packWithMarker(0xdc, length, 2) : packWithMarker(0xdd, length, 4);
}

function packLengthHeader(length, baseMarker) {
  if (length < 0x100) return packWithMarker(baseMarker, length, 1);
  return length < 0x10000 ? packWithMarker(baseMarker + 1, length, 2) : packWithMarker(baseMarker + 2, length, 4);
}

const packWithMarker = (marker, value, size) => concatBytes(Uint8Array.of(marker), toBigEndian(value, size));
