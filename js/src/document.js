// Parses proof and genesis files. Invalid input throws `Refused` with the code OVERSIZED,
// MALFORMED, or NON_CANONICAL (a valid value in a non-canonical encoding).

import { equal, utf8 } from "./bytes.js";
import { minified, parse, sorted, textOf, write } from "./json.js";
import { TRANSACTIONS, kindNamed } from "./kinds.js";
import { Refused, malformed } from "./refused.js";
import { bytes } from "./schema.js";
import { GENESIS, KINDS_NAMED, RECORD, absenceOf, receipt2Of, receiptOf } from "./shapes.js";
import { unpacked } from "./unpacking.js";

const GENESIS_FILE_BYTES_MAX = 16 * 1024 * 1024;
const RECEIPT_BYTES_MAX = 3 * 1024 * 1024;
const TRANSACTION_BYTES_MAX = 8_192;
const OPENINGS_MAX = 8_192;
const SAYS_WHAT = /^[ \t\n\v\f\r]*\{[ \t\n\v\f\r]*"format"[ \t\n\v\f\r]*:[ \t\n\v\f\r]*"tallystick\/(absence|record)"/;

const BYTES = bytes(0, Infinity);
const TRANSACTION = { read: readTransaction, write: writeTransaction };
const PROOFS = {
  receipt: receiptOf(TRANSACTION),
  receipt2: receipt2Of(TRANSACTION),
  absence: absenceOf(TRANSACTION),
};

/**
 * Returns a file's declared format, "absence" or "record". Anything else is treated as a "receipt".
 */
export const kindOf = (data) => SAYS_WHAT.exec(String.fromCharCode(...data.subarray(0, 256)))?.[1] ?? "receipt";

/**
 * Parses a receipt or non-inclusion proof. Serializing the result must reproduce the file exactly,
 * so any changed byte is detected.
 */
export function proofFromBytes(data, kind) {
  const format = `tallystick/${kind}`;
  bounded(data, RECEIPT_BYTES_MAX);
  if (data.reduce((count, byte) => count + (byte === 0x5b || byte === 0x7b ? 1 : 0), 0) > OPENINGS_MAX) {
    throw malformed("the file contains too many JSON objects and arrays for a receipt");
  }
  const document = parse(data);
  if (!(document instanceof Map) || document.get("format") !== format) {
    throw malformed(`the document's format is not ${format}`);
  }
  const fields = new Map(document);
  fields.delete("format");
  const transaction = readTransaction(fields.get("transaction"));
  if (encodeTransaction(transaction).length > TRANSACTION_BYTES_MAX) {
    throw new Refused("OVERSIZED", "the transaction is larger than its bound");
  }
  same(writeTransaction(transaction), fields.get("transaction"));
  const form = PROOFS[kind === "receipt" && fields.has("findings") ? "receipt2" : kind];
  const proof = form.read(fields, false);
  const written = new Map([["format", format], ...form.write(proof, false)]);
  if (`${write(written, 2)}\n` !== textOf(data)) {
    throw new Refused("NON_CANONICAL", `the ${kind === "receipt" ? "receipt" : "proof"} file is not in canonical form; it may have been edited or reformatted`);
  }
  return proof;
}

/**
 * Converts a single-line receipt, as a node's API returns it, to the indented file form. Other
 * input is returned unchanged. Only whitespace may differ: a line with duplicate keys or
 * non-canonical values is not converted.
 */
export function spreadOut(data) {
  try {
    const line = textOf(data).replace(/\n+$/, "");
    if (data.length > RECEIPT_BYTES_MAX || line.includes("\n")) return data;
    const document = parse(utf8(line));
    return write(document, 0) === minified(line) ? utf8(`${write(document, 2)}\n`) : data;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return data; // the parser will report the error
  }
}

/** Parses a genesis file. */
export const genesisFromBytes = (data) => readable(data, GENESIS, GENESIS_FILE_BYTES_MAX);

/** Parses a state record proof. */
export const recordFromBytes = (data) => readable(data, RECORD, RECEIPT_BYTES_MAX);

/** Parses a document that must be canonical apart from whitespace. */
function readable(data, type, bytesMax) {
  bounded(data, bytesMax);
  const value = type.read(parse(data), true);
  if (minified(textOf(data)) !== write(type.write(value, true), 0)) {
    throw new Refused("NON_CANONICAL", "the JSON has duplicate or reordered keys, or unnecessary escapes");
  }
  return value;
}

/** Returns the canonical bytes of a transaction, as the payer submitted them. */
export const encodeTransaction = (transaction) =>
  transaction.bytes ?? TRANSACTIONS[transaction.kind].encode(transaction);

/**
 * Returns whether a transaction could not be decoded, usually because its kind is from a later
 * release. Such a transaction is { kind: number, bytes }.
 */
export const isLater = (transaction) => typeof transaction.kind === "bigint";

function readTransaction(json) {
  const fields = new Map(json instanceof Map ? json : []);
  const kind = fields.get("kind");
  fields.delete("kind");
  if (fields.has("bytes")) return readLater(fields.get("bytes"));
  if (typeof kind !== "string" || !Object.hasOwn(TRANSACTIONS, kind) || TRANSACTIONS[kind].tag > KINDS_NAMED) {
    throw malformed("transaction: unknown kind");
  }
  return { kind, ...TRANSACTIONS[kind].read(fields, false) };
}

/**
 * Reads a transaction that the file contains as bytes. The kind's number follows the array header.
 */
function readLater(hex) {
  const raw = BYTES.read(hex, false, "transaction");
  const number = BigInt(raw[raw[0] === 0xdc ? 3 : 1] ?? 0);
  if (number <= KINDS_NAMED || number >= 128n) throw malformed("transaction: unknown kind");
  return decoded(kindNamed(number), raw) ?? { kind: number, bytes: raw };
}

/** Decodes a transaction, or returns null if its kind is unknown or its bytes are not canonical. */
function decoded(kind, raw) {
  if (kind === undefined || raw.length > TRANSACTION_BYTES_MAX) return null;
  try {
    const fields = TRANSACTIONS[kind].unpack(unpacked(raw));
    return equal(TRANSACTIONS[kind].encode(fields), raw) ? { kind, ...fields, bytes: raw } : null;
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return null;
  }
}

/** The message for a transaction that had to be decoded and could not be. */
export const undecodable = ({ kind }) => `this release cannot decode the bytes as a transaction of kind ${kind}`;

/** Returns a transaction's kind as files write it: a name up to kind 12, and then a number. */
export const writtenKind = ({ kind }) => (TRANSACTIONS[kind]?.tag > KINDS_NAMED ? BigInt(TRANSACTIONS[kind].tag) : kind);

function writeTransaction(transaction) {
  if (transaction.bytes !== undefined) {
    return new Map([["kind", writtenKind(transaction)], ["bytes", BYTES.write(transaction.bytes)]]);
  }
  return new Map([["kind", transaction.kind], ...TRANSACTIONS[transaction.kind].write(transaction, false)]);
}

function same(written, document) {
  if (write(sorted(written), 0) !== write(sorted(document), 0)) {
    throw new Refused("NON_CANONICAL", "the document is not in canonical form");
  }
}

function bounded(data, bytesMax) {
  if (data.length > bytesMax) throw new Refused("OVERSIZED", `${data.length} bytes are more than ${bytesMax}`);
}
