// Schema types that define a field's valid values and how it is read from JSON, written to JSON and
// encoded.
//
// Each type is { read(json, readable), write(value, readable), encode(value) } over the verifier's
// values: BigInt, Uint8Array, string, boolean, null, arrays and plain objects. Genesis and record
// files (`readable`) allow only lowercase hex, and use numbers where receipts use names.
// The types that occur in transactions also have unpack(value), which validates decoded msgpack.
// Non-canonical values in a receipt are detected afterwards, by comparing its text.

import { concat, fromHex, toHex, utf8 } from "./bytes.js";
import { absent, arrayHead, binary, integer, text as packedText, truth } from "./msgpack.js";
import { malformed } from "./refused.js";

const PAIRS = /^[ \t\n\v\f\r]*(?:[0-9a-fA-F]{2}[ \t\n\v\f\r]*)*$/;
const LOWER_PAIRS = /^(?:[0-9a-f]{2})*$/;

export const U16 = int(0n, 2n ** 16n - 1n);
export const U32 = int(0n, 2n ** 32n - 1n);
export const U63 = int(0n, 2n ** 63n - 1n);

export function int(low, high) {
  const within = (value, where) => {
    if (typeof value !== "bigint" || value < low || value > high) throw malformed(`${where}: expected an integer within the allowed range`);
    return value;
  };
  return { read: (json, readable, where) => within(json, where), write: (value) => value, encode: integer, within, unpack: within };
}

/**
 * An amount in minor units. Receipts use a decimal string, so that parsers that use doubles cannot
 * round it; genesis files use a number.
 */
export function minor(low, high) {
  const plain = int(low, high);
  const read = (json, readable, where) => {
    if (readable) return plain.within(json, where);
    if (typeof json !== "string" || !/^[0-9]{1,19}$/.test(json)) throw malformed(`${where}: expected a decimal string`);
    return plain.within(BigInt(json), where);
  };
  return { read, write: (value, readable) => (readable ? value : value.toString()), encode: integer, unpack: plain.unpack };
}

export function bytes(low, high = low) {
  const read = (json, readable, where) => {
    if (typeof json !== "string" || !(readable ? LOWER_PAIRS : PAIRS).test(json)) throw malformed(`${where}: expected a hex string`);
    const value = fromHex(json.replace(/[ \t\n\v\f\r]/g, ""));
    if (value.length < low || value.length > high) throw malformed(`${where}: wrong length`);
    return value;
  };
  const unpack = (value) => read(value instanceof Uint8Array ? toHex(value) : null, true);
  return { read, write: toHex, encode: binary, unpack };
}

/** A string of `low` to `high` code points that matches `pattern`. */
export function text(low, high, pattern = /^/) {
  const read = (json, readable, where) => {
    const length = typeof json === "string" ? Array.from(json).length : -1;
    if (length < low || length > high || !pattern.test(json)) throw malformed(`${where}: expected a string of the allowed length and format`);
    return json;
  };
  return { read, write: (value) => value, encode: (value) => packedText(utf8(value)), unpack: read };
}

/** A number or string that must be one of `values`. */
export function literal(type, ...values) {
  const read = (json, readable, where) => {
    if (!values.includes(json)) throw malformed(`${where}: unknown value`);
    return json;
  };
  return { ...type, read };
}

export const bool = {
  read: (json, readable, where) => {
    if (typeof json !== "boolean") throw malformed(`${where}: expected true or false`);
    return json;
  },
  write: (value) => value,
  encode: truth,
  unpack: (value) => bool.read(value),
};

/**
 * An enum that receipts write by name. The value is the name or null, and `numbers` maps it to its
 * number. Numbers of the type `later` are kept as numbers, so that this release can read receipts
 * from later ones.
 */
export function named(numbers, later = null) {
  const names = new Map(Array.from(numbers, ([name, number]) => [number, name]));
  const read = (json, readable, where) => {
    if (!readable && later !== null && typeof json === "bigint") return later.read(json, readable, where);
    if (!(readable ? names : numbers).has(json)) throw malformed(`${where}: unknown name`);
    return readable ? names.get(json) : json;
  };
  const write = (name, readable) => (readable ? numbers.get(name) : name);
  return { read, write, encode: (name) => integer(typeof name === "bigint" ? name : numbers.get(name)) };
}

export function list(item, low, high) {
  const read = (json, readable, where) => {
    if (!Array.isArray(json)) throw malformed(`${where}: expected an array`);
    const values = json.map((each) => item.read(each, readable, where));
    if (values.length < low || values.length > high) throw malformed(`${where}: too few or too many items`);
    return values;
  };
  return {
    read,
    write: (values, readable) => values.map((each) => item.write(each, readable)),
    encode: (values) => concat(arrayHead(values.length), ...values.map(item.encode)),
    unpack(values) {
      if (!Array.isArray(values) || values.length < low || values.length > high) throw malformed("expected an array of the allowed length");
      return values.map((each) => item.unpack(each));
    },
  };
}

export function optional(type) {
  return {
    read: (json, readable, where) => (json === null ? null : type.read(json, readable, where)),
    write: (value, readable) => (value === null ? null : type.write(value, readable)),
    encode: (value) => (value === null ? absent : type.encode(value)),
  };
}

/**
 * An object with exactly these fields. It is encoded as an array in field order, preceded by `tag`
 * if it is a variant of a union.
 */
export function struct(name, fields, tag = null) {
  const entries = Object.entries(fields);
  const head = concat(arrayHead(entries.length + (tag === null ? 0 : 1)), ...(tag === null ? [] : [integer(tag)]));
  return {
    fields,
    tag,
    unpack(values) {
      const first = tag === null ? 0 : 1;
      if (!Array.isArray(values) || values.length !== first + entries.length) throw malformed(`${name}: a field is missing or unknown`);
      return Object.fromEntries(entries.map(([field, type], at) => [field, type.unpack(values[first + at])]));
    },
    read(json, readable) {
      if (!(json instanceof Map)) throw malformed(`${name}: expected an object`);
      if (json.size !== entries.length || !entries.every(([field]) => json.has(field))) {
        throw malformed(`${name}: a field is missing or unknown`);
      }
      return Object.fromEntries(
        entries.map(([field, type]) => [field, type.read(json.get(field), readable, `${name}.${field}`)]),
      );
    },
    write: (value, readable) => new Map(entries.map(([field, type]) => [field, type.write(value[field], readable)])),
    encode: (value) => concat(head, ...entries.map(([field, type]) => type.encode(value[field]))),
  };
}
