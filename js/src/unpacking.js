// Decodes the canonical msgpack encoding (docs/reference/wire-formats.md, section 1): integers as BigInt, strings,
// bytes, booleans and arrays.

import { malformedError } from "./refused.js";

const DEPTH_MAX = 8;

/** Decodes exactly one value. Throws `Refused(MALFORMED)` if any bytes are left over. */
export function unpackValue(bytes) {
  const reader = { bytes, offset: 0 };
  const value = readValue(reader, 0);
  if (reader.offset !== bytes.length) throw malformedError("unexpected data after the value");
  return value;
}

function readValue(reader, depth) {
  const marker = readUint(reader, 1);
  if (depth > DEPTH_MAX) throw malformedError("the value is nested too deeply");
  if (marker < 0x80n) return marker;
  if (marker >= 0x90n && marker < 0xa0n) return readArray(reader, marker & 0xfn, depth);
  if (marker >= 0xa0n && marker < 0xc0n) return readString(reader, marker & 0x1fn);
  switch (marker) {
    case 0xc2n:
      return false;
    case 0xc3n:
      return true;
    case 0xc4n:
    case 0xc5n:
      return readBytes(reader, readUint(reader, marker === 0xc4n ? 1 : 2));
    case 0xccn:
    case 0xcdn:
    case 0xcen:
    case 0xcfn:
      return readUint(reader, 2 ** Number(marker - 0xccn));
    case 0xd9n:
    case 0xdan:
      return readString(reader, readUint(reader, marker === 0xd9n ? 1 : 2));
    case 0xdcn:
      return readArray(reader, readUint(reader, 2), depth);
    default:
      throw malformedError("unsupported msgpack type");
  }
}

function readBytes(reader, length) {
  const end = reader.offset + Number(length);
  if (end > reader.bytes.length) throw malformedError("unexpected end of data");
  const bytes = Uint8Array.from(reader.bytes.subarray(reader.offset, end));
  reader.offset = end;
  return bytes;
}

function readString(reader, length) {
  const bytes = readBytes(reader, length);
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw malformedError("a string is not UTF-8");
  }
}

const readUint = (reader, size) => readBytes(reader, size).reduce((value, byte) => (value << 8n) | BigInt(byte), 0n);
const readArray = (reader, length, depth) => Array.from({ length: Number(length) }, () => readValue(reader, depth + 1));
