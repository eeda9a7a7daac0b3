// Schema types that define a field's valid values and how it is read from JSON, written to JSON and
// encoded.
//
// Each type is { read(json, readable), write(value, readable), encode(value) } over the verifier's
// values: BigInt, Uint8Array, string, boolean, null, arrays and plain objects. Genesis and record
// files (`readable`) allow only lowercase hex, and use numbers where receipts use names.
// The types that occur in transactions also have unpack(value), which validates decoded msgpack.
// Non-canonical values in a receipt are detected afterwards, by comparing its text.

import { concatBytes, encodeUtf8, fromHex, toHex } from "./bytes.js";
import { NIL, packArrayHeader, packBinary, packBoolean, packInteger, packString } from "./msgpack.js";
import { malformedError } from "./refused.js";

const HEX_PATTERN = /^[ \t\n\v\f\r]*(?:[0-9a-fA-F]{2}[ \t\n\v\f\r]*)*$/;
const LOWERCASE_HEX_PATTERN = /^(?:[0-9a-f]{2})*$/;

export const U16 = int(0n, 2n ** 16n - 1n);
export const U32 = int(0n, 2n ** 32n - 1n);
export const U63 = int(0n, 2n ** 63n - 1n);

export function int(min, max) {
  const checkRange = (value, fieldPath) => {
    if (typeof value !== "bigint" || value < min || value > max)
      throw malformedError(`${fieldPath}: expected an integer within the allowed range`);
    return value;
  };
  return {
    read: (json, readable, fieldPath) => checkRange(json, fieldPath),
    write: (value) => value,
    encode: packInteger,
    within: checkRange,
    unpack: checkRange,
    signedType: `uint${[8, 16, 32, 64].find((bits) => max < 2n ** BigInt(bits))}`,
  };
}

/**
 * An amount in minor units. Receipts use a decimal string, so that parsers that use doubles cannot
 * round it; genesis files use a number.
 */
export function minorUnits(min, max) {
  const integerType = int(min, max);
  const read = (json, readable, fieldPath) => {
    if (readable) return integerType.within(json, fieldPath);
    if (typeof json !== "string" || !/^[0-9]{1,19}$/.test(json))
      throw malformedError(`${fieldPath}: expected a decimal string`);
    return integerType.within(BigInt(json), fieldPath);
  };
  return {
    read,
    write: (value, readable) => (readable ? value : value.toString()),
    encode: packInteger,
    unpack: integerType.unpack,
    signedType: integerType.signedType,
  };
}

export function bytes(min, max = min) {
  const read = (json, readable, fieldPath) => {
    if (typeof json !== "string" || !(readable ? LOWERCASE_HEX_PATTERN : HEX_PATTERN).test(json))
      throw malformedError(`${fieldPath}: expected a hex string`);
    const value = fromHex(json.replace(/[ \t\n\v\f\r]/g, ""));
    if (value.length < min || value.length > max) throw malformedError(`${fieldPath}: wrong length`);
    return value;
  };
  const unpack = (value) => read(value instanceof Uint8Array ? toHex(value) : null, true);
  const signedType = min !== max || max > 32 ? "bytes" : max === 20 ? "address" : `bytes${max}`;
  return { read, write: toHex, encode: packBinary, unpack, signedType };
}

/** A string of `min` to `max` code points that matches `pattern`. */
export function text(min, max, pattern = /^/) {
  const read = (json, readable, fieldPath) => {
    const length = typeof json === "string" ? Array.from(json).length : -1;
    if (length < min || length > max || !pattern.test(json))
      throw malformedError(`${fieldPath}: expected a string of the allowed length and format`);
    return json;
  };
  return { read, write: (value) => value, encode: (value) => packString(encodeUtf8(value)), unpack: read, signedType: "string" };
}

/** A number or string that must be one of `values`. */
export function literal(type, ...values) {
  const read = (json, readable, fieldPath) => {
    if (!values.includes(json)) throw malformedError(`${fieldPath}: unknown value`);
    return json;
  };
  return { ...type, read };
}

export const bool = {
  read: (json, readable, fieldPath) => {
    if (typeof json !== "boolean") throw malformedError(`${fieldPath}: expected true or false`);
    return json;
  },
  write: (value) => value,
  encode: packBoolean,
  unpack: (value) => bool.read(value),
  signedType: "bool",
};

/**
 * An enum that receipts write by name. The value is the name or null, and `numbers` maps it to its
 * number. Numbers in `reservedRange` are kept as numbers, so that this release can read receipts
 * from later ones.
 */
export function enumeration(numbers, reservedRange = null) {
  const names = new Map(Array.from(numbers, ([name, number]) => [number, name]));
  const read = (json, readable, fieldPath) => {
    if (!readable && reservedRange !== null && typeof json === "bigint")
      return reservedRange.read(json, readable, fieldPath);
    if (!(readable ? names : numbers).has(json)) throw malformedError(`${fieldPath}: unknown name`);
    return readable ? names.get(json) : json;
  };
  const write = (name, readable) => (readable ? numbers.get(name) : name);
  return { read, write, encode: (name) => packInteger(typeof name === "bigint" ? name : numbers.get(name)) };
}

export function list(itemType, min, max) {
  const read = (json, readable, fieldPath) => {
    if (!Array.isArray(json)) throw malformedError(`${fieldPath}: expected an array`);
    const values = json.map((element) => itemType.read(element, readable, fieldPath));
    if (values.length < min || values.length > max) throw malformedError(`${fieldPath}: too few or too many items`);
    return values;
  };
  return {
    itemType,
    signedType: `${itemType.signedType}[]`,
    read,
    write: (values, readable) => values.map((element) => itemType.write(element, readable)),
    encode: (values) => concatBytes(packArrayHeader(values.length), ...values.map(itemType.encode)),
    unpack(values) {
      if (!Array.isArray(values) || values.length < min || values.length > max)
        throw malformedError("expected an array of the allowed length");
      return values.map((element) => itemType.unpack(element));
    },
  };
}

export function optional(type) {
  return {
    read: (json, readable, fieldPath) => (json === null ? null : type.read(json, readable, fieldPath)),
    write: (value, readable) => (value === null ? null : type.write(value, readable)),
    encode: (value) => (value === null ? NIL : type.encode(value)),
  };
}

/**
 * An object with exactly these fields. It is encoded as an array in field order, preceded by `tag`
 * if it is a variant of a union.
 */
export function struct(name, fields, tag = null) {
  const entries = Object.entries(fields);
  const header = concatBytes(
    packArrayHeader(entries.length + (tag === null ? 0 : 1)),
    ...(tag === null ? [] : [packInteger(tag)]),
  );
  return {
    fields,
    tag,
    signedType: name,
    unpack(values) {
      const offset = tag === null ? 0 : 1;
      if (!Array.isArray(values) || values.length !== offset + entries.length)
        throw malformedError(`${name}: a field is missing or unknown`);
      return Object.fromEntries(entries.map(([field, type], index) => [field, type.unpack(values[offset + index])]));
    },
    read(json, readable) {
      if (!(json instanceof Map)) throw malformedError(`${name}: expected an object`);
      if (json.size !== entries.length || !entries.every(([field]) => json.has(field))) {
        throw malformedError(`${name}: a field is missing or unknown`);
      }
      return Object.fromEntries(
        entries.map(([field, type]) => [field, type.read(json.get(field), readable, `${name}.${field}`)]),
      );
    },
    write: (value, readable) => new Map(entries.map(([field, type]) => [field, type.write(value[field], readable)])),
    encode: (value) => concatBytes(header, ...entries.map(([field, type]) => type.encode(value[field]))),
  };
}
