// Parses proof and genesis files. Invalid input throws `Refused` with the code OVERSIZED,
// MALFORMED, or NON_CANONICAL (a valid value in a non-canonical encoding).

import { bytesEqual, encodeUtf8 } from "./bytes.js";
import { decodeUtf8, minifyJson, parseJson, sortKeys, stringifyJson } from "./json.js";
import { TRANSACTION_SCHEMAS, findKindName } from "./kinds.js";
import { Refused, malformedError } from "./refused.js";
import { bytes } from "./schema.js";
import {
  GENESIS,
  NAMED_KIND_COUNT,
  RECORD,
  SIGNED_RECORD,
  buildAbsenceSchema,
  buildReceipt2Schema,
  buildReceiptSchema,
  buildSignedAbsenceSchema,
} from "./shapes.js";
import { unpackValue } from "./unpacking.js";

const GENESIS_FILE_BYTES_MAX = 16 * 1024 * 1024;
const RECEIPT_BYTES_MAX = 3 * 1024 * 1024;
const TRANSACTION_BYTES_MAX = 8_192;
const JSON_CONTAINERS_MAX = 8_192;
const FORMAT_PATTERN =
  /^[ \t\n\v\f\r]*\{[ \t\n\v\f\r]*"format"[ \t\n\v\f\r]*:[ \t\n\v\f\r]*"tallystick\/(absence|record)"/;
const RECORD_2_PATTERN = /^\s*\{\s*"format"\s*:\s*"[a-z/]+"\s*,\s*"version"\s*:\s*2\s*,/;

const BYTES = bytes(0, Infinity);
const TRANSACTION = { read: readTransaction, write: writeTransaction };
const PROOF_SCHEMAS = {
  receipt: buildReceiptSchema(TRANSACTION),
  receipt2: buildReceipt2Schema(TRANSACTION),
  absence: buildAbsenceSchema(TRANSACTION),
  absence2: buildSignedAbsenceSchema(TRANSACTION),
};

/**
 * Returns a file's declared format, "absence" or "record". Anything else is treated as a "receipt".
 */
export const detectProofKind = (data) =>
  FORMAT_PATTERN.exec(String.fromCharCode(...data.subarray(0, 256)))?.[1] ?? "receipt";

/**
 * Parses a receipt or non-inclusion proof. Serializing the result must reproduce the file exactly,
 * so any changed byte is detected.
 */
export function parseProof(data, kind) {
  const format = `tallystick/${kind}`;
  checkSizeLimit(data, RECEIPT_BYTES_MAX);
  if (countByte(data, 0x5b) + countByte(data, 0x7b) > JSON_CONTAINERS_MAX) {
    throw malformedError("the file contains too many JSON objects and arrays for a receipt");
  }
  const document = parseJson(data);
  if (!(document instanceof Map) || document.get("format") !== format) {
    throw malformedError(`the document's format is not ${format}`);
  }
  const fields = new Map(document);
  fields.delete("format");
  const transaction = readTransaction(fields.get("transaction"));
  if (encodeTransaction(transaction).length > TRANSACTION_BYTES_MAX) {
    throw new Refused("OVERSIZED", "the transaction is larger than its bound");
  }
  assertSameJson(writeTransaction(transaction), fields.get("transaction"));
  const isSigned = fields.get("proof") instanceof Map && fields.get("proof").has("signatures");
  const isVersion2 = kind === "receipt" ? fields.has("findings") : isSigned;
  const schema = PROOF_SCHEMAS[isVersion2 ? `${kind}2` : kind];
  const proof = schema.read(fields, false);
  const serialized = new Map([["format", format], ...schema.write(proof, false)]);
  if (`${stringifyJson(serialized, 2)}\n` !== decodeUtf8(data)) {
    throw new Refused(
      "NON_CANONICAL",
      `the ${kind === "receipt" ? "receipt" : "proof"} file is not in canonical form; it may have been edited or reformatted`,
    );
  }
  return proof;
}

function countByte(data, byte) {
  let count = 0;
  for (let index = data.indexOf(byte); index >= 0; index = data.indexOf(byte, index + 1)) count++;
  return count;
}

/**
 * Converts a single-line receipt, as a node's API returns it, to the indented file form. Other
 * input is returned unchanged. Only whitespace may differ: a line with duplicate keys or
 * non-canonical values is not converted.
 */
export function expandSingleLineReceipt(data) {
  try {
    const line = decodeUtf8(data).replace(/\n+$/, "");
    if (data.length > RECEIPT_BYTES_MAX || line.includes("\n")) return data;
    const document = parseJson(encodeUtf8(line));
    return stringifyJson(document, 0) === minifyJson(line) ? encodeUtf8(`${stringifyJson(document, 2)}\n`) : data;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return data; // the parser will report the error
  }
}

/** Parses a genesis file. */
export const parseGenesis = (data) => parseCanonicalJson(data, GENESIS, GENESIS_FILE_BYTES_MAX);

/** Parses a state record proof. */
export function parseRecord(data) {
  const isSigned = RECORD_2_PATTERN.test(String.fromCharCode(...data.subarray(0, 256)));
  return parseCanonicalJson(data, isSigned ? SIGNED_RECORD : RECORD, RECEIPT_BYTES_MAX);
}

/** Parses a document that must be canonical apart from whitespace. */
function parseCanonicalJson(data, schema, bytesMax) {
  checkSizeLimit(data, bytesMax);
  const value = schema.read(parseJson(data), true);
  if (minifyJson(decodeUtf8(data)) !== stringifyJson(schema.write(value, true), 0)) {
    throw new Refused("NON_CANONICAL", "the JSON has duplicate or reordered keys, or unnecessary escapes");
  }
  return value;
}

/** Returns the canonical bytes of a transaction, as the payer submitted them. */
export const encodeTransaction = (transaction) =>
  transaction.bytes ?? TRANSACTION_SCHEMAS[transaction.kind].encode(transaction);

/**
 * Returns whether a transaction could not be decoded, usually because its kind is from a later
 * release. Such a transaction is { kind: number, bytes }.
 */
export const isUndecoded = (transaction) => typeof transaction.kind === "bigint";

function readTransaction(json) {
  const fields = new Map(json instanceof Map ? json : []);
  const kind = fields.get("kind");
  fields.delete("kind");
  if (fields.has("bytes")) return readRawTransaction(fields.get("bytes"));
  if (
    typeof kind !== "string" ||
    !Object.hasOwn(TRANSACTION_SCHEMAS, kind) ||
    TRANSACTION_SCHEMAS[kind].tag > NAMED_KIND_COUNT
  ) {
    throw malformedError("transaction: unknown kind");
  }
  return { kind, ...TRANSACTION_SCHEMAS[kind].read(fields, false) };
}

/**
 * Reads a transaction that the file contains as bytes. The kind's number follows the array header.
 */
function readRawTransaction(hex) {
  const raw = BYTES.read(hex, false, "transaction");
  const kindNumber = BigInt(raw[raw[0] === 0xdc ? 3 : 1] ?? 0);
  if (kindNumber <= NAMED_KIND_COUNT || kindNumber >= 128n) throw malformedError("transaction: unknown kind");
  return decodeTransaction(findKindName(kindNumber), raw) ?? { kind: kindNumber, bytes: raw };
}

/** Decodes a transaction, or returns null if its kind is unknown or its bytes are not canonical. */
function decodeTransaction(kind, raw) {
  if (kind === undefined || raw.length > TRANSACTION_BYTES_MAX) return null;
  try {
    const fields = TRANSACTION_SCHEMAS[kind].unpack(unpackValue(raw));
    return bytesEqual(TRANSACTION_SCHEMAS[kind].encode(fields), raw) ? { kind, ...fields, bytes: raw } : null;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return null;
  }
}

/** The message for a transaction that had to be decoded and could not be. */
export const undecodableMessage = ({ kind }) => `this release cannot decode the bytes as a transaction of kind ${kind}`;

/** Returns a transaction's kind as files write it: a name up to kind 12, and then a number. */
export const getSerializedKind = ({ kind }) =>
  TRANSACTION_SCHEMAS[kind]?.tag > NAMED_KIND_COUNT ? BigInt(TRANSACTION_SCHEMAS[kind].tag) : kind;

function writeTransaction(transaction) {
  if (transaction.bytes !== undefined) {
    return new Map([
      ["kind", getSerializedKind(transaction)],
      ["bytes", BYTES.write(transaction.bytes)],
    ]);
  }
  return new Map([["kind", transaction.kind], ...TRANSACTION_SCHEMAS[transaction.kind].write(transaction, false)]);
}

function assertSameJson(serialized, document) {
  if (stringifyJson(sortKeys(serialized), 0) !== stringifyJson(sortKeys(document), 0)) {
    throw new Refused("NON_CANONICAL", "the document is not in canonical form");
  }
}

function checkSizeLimit(data, bytesMax) {
  if (data.length > bytesMax) throw new Refused("OVERSIZED", `${data.length} bytes are more than ${bytesMax}`);
}
