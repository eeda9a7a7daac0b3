// Decodes the canonical msgpack encoding (docs/reference/wire-formats.md, section 1): integers as BigInt, strings,
// bytes, booleans and arrays.

import { malformed } from "./refused.js";

const DEPTH_MAX = 8;

/** Decodes exactly one value. Throws `Refused(MALFORMED)` if any bytes are left over. */
export function unpacked(bytes) {
  const reader = { bytes, at: 0 };
  const value = next(reader, 0);
  if (reader.at !== bytes.length) throw malformed("unexpected data after the value");
  return value;
}

function next(reader, depth) {
  const head = number(reader, 1);
  if (depth > DEPTH_MAX) throw malformed("the value is nested too deeply");
  if (head < 0x80n) return head;
  if (head >= 0x90n && head < 0xa0n) return list(reader, head & 0xfn, depth);
  if (head >= 0xa0n && head < 0xc0n) return text(reader, head & 0x1fn);
  switch (head) {
    case 0xc2n:
      return false;
    case 0xc3n:
      return true;
    case 0xc4n:
    case 0xc5n:
      return taken(reader, number(reader, head === 0xc4n ? 1 : 2));
    case 0xccn:
    case 0xcdn:
    case 0xcen:
    case 0xcfn:
      return number(reader, 2 ** Number(head - 0xccn));
    case 0xd9n:
    case 0xdan:
      return text(reader, number(reader, head === 0xd9n ? 1 : 2));
    case 0xdcn:
      return list(reader, number(reader, 2), depth);
    default:
      throw malformed("unsupported msgpack type");
  }
}

function taken(reader, length) {
  const end = reader.at + Number(length);
  if (end > reader.bytes.length) throw malformed("unexpected end of data");
  const bytes = Uint8Array.from(reader.bytes.subarray(reader.at, end));
  reader.at = end;
  return bytes;
}

function text(reader, length) {
  const bytes = taken(reader, length);
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw malformed("a string is not UTF-8");
  }
}

const number = (reader, size) => taken(reader, size).reduce((value, byte) => (value << 8n) | BigInt(byte), 0n);
const list = (reader, length, depth) => Array.from({ length: Number(length) }, () => next(reader, depth + 1));
