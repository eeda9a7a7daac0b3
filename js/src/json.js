// A JSON parser and writer for proofs. `JSON.parse` is unsuitable because it reads numbers as
// doubles, and 2^63 - 1 is a valid amount.
//
// Integers become BigInt, other numbers become `Fraction`, and objects become a Map in document
// order. For a duplicate key the last value wins; callers detect duplicates by comparing the text
// afterwards. Nesting depth is limited.

import { malformedError } from "./refused.js";

const DEPTH_MAX = 64;
const WHITESPACE = new Set([" ", "\t", "\n", "\r"]);
const ESCAPES = { '"': '"', "\\": "\\", "/": "/", b: "\b", f: "\f", n: "\n", r: "\r", t: "\t" };
const NUMBER_PATTERN = /-?(?:0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?/y;
const UNESCAPED_PATTERN = /[^"\\\u0000-\u001f]*/y;

/** A number with a fraction or an exponent, which no field accepts. */
export class Fraction {}

/** Parses UTF-8 JSON. Throws `Refused(MALFORMED)` if it is invalid. */
export function parseJson(bytes) {
  return new JsonReader(decodeUtf8(bytes)).readDocument();
}

/** Decodes UTF-8. A byte order mark is kept, so that the parser rejects it. */
export function decodeUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    throw malformedError("the file is not valid UTF-8");
  }
}

class JsonReader {
  constructor(text) {
    this.text = text;
    this.position = 0;
  }

  readDocument() {
    const value = this.readValue(0);
    this.skipWhitespace();
    if (this.position < this.text.length) throw malformedError("unexpected data after the JSON document");
    return value;
  }

  skipWhitespace() {
    while (WHITESPACE.has(this.text[this.position])) this.position++;
  }

  readValue(depth) {
    if (depth > DEPTH_MAX) throw malformedError("the document is nested too deeply");
    this.skipWhitespace();
    const firstChar = this.text[this.position];
    if (firstChar === "{") return this.readObject(depth);
    if (firstChar === "[") return this.readArray(depth);
    if (firstChar === '"') return this.readString();
    for (const [keyword, value] of [
      ["true", true],
      ["false", false],
      ["null", null],
    ]) {
      if (this.text.startsWith(keyword, this.position)) {
        this.position += keyword.length;
        return value;
      }
    }
    return this.readNumber();
  }

  readObject(depth) {
    const entries = new Map();
    this.readItems("}", () => {
      if (this.text[this.position] !== '"') throw malformedError("a JSON object key is not a string");
      const key = this.readString();
      this.skipWhitespace();
      if (this.text[this.position++] !== ":") throw malformedError("expected a colon after a JSON object key");
      entries.set(key, this.readValue(depth + 1));
    });
    return entries;
  }

  readArray(depth) {
    const items = [];
    this.readItems("]", () => items.push(this.readValue(depth + 1)));
    return items;
  }

  readItems(closingChar, readItem) {
    this.position++;
    this.skipWhitespace();
    if (this.text[this.position] === closingChar) {
      this.position++;
      return;
    }
    for (;;) {
      this.skipWhitespace();
      readItem();
      this.skipWhitespace();
      const nextChar = this.text[this.position++];
      if (nextChar === closingChar) return;
      if (nextChar !== ",") throw malformedError("expected a comma or the end of a JSON array or object");
    }
  }

  readString() {
    const parts = [];
    this.position++;
    for (;;) {
      parts.push(this.match(UNESCAPED_PATTERN)[0]);
      const nextChar = this.text[this.position++];
      if (nextChar === '"') return parts.join("");
      if (nextChar !== "\\") throw malformedError("a JSON string is unterminated or contains a control character");
      parts.push(this.readEscape());
    }
  }

  readEscape() {
    const letter = this.text[this.position++];
    if (letter !== "u") {
      if (!Object.hasOwn(ESCAPES, letter)) throw malformedError("invalid escape sequence in a JSON string");
      return ESCAPES[letter];
    }
    const codeUnit = this.readCodeUnit();
    if (codeUnit < 0xd800 || codeUnit > 0xdfff) return String.fromCharCode(codeUnit);
    const isSurrogatePair = codeUnit < 0xdc00 && this.text.startsWith("\\u", this.position);
    this.position += 2;
    const lowSurrogate = isSurrogatePair ? this.readCodeUnit() : 0;
    if (lowSurrogate < 0xdc00 || lowSurrogate > 0xdfff) throw malformedError("unpaired surrogate in a JSON string");
    return String.fromCharCode(codeUnit, lowSurrogate);
  }

  readCodeUnit() {
    const digits = this.text.slice(this.position, this.position + 4);
    if (!/^[0-9a-fA-F]{4}$/.test(digits)) throw malformedError("a Unicode escape must have four hex digits");
    this.position += 4;
    return parseInt(digits, 16);
  }

  readNumber() {
    const match = this.match(NUMBER_PATTERN);
    if (match === null) throw malformedError("expected a JSON value");
    return match[1] === undefined && match[2] === undefined ? BigInt(match[0]) : new Fraction();
  }

  match(pattern) {
    pattern.lastIndex = this.position;
    const match = pattern.exec(this.text);
    if (match !== null) this.position = pattern.lastIndex;
    return match;
  }
}

/**
 * Serializes a value. With `indent` 2, each member is on its own line; with 0, there is no
 * whitespace.
 */
export function stringifyJson(value, indent, level = 0) {
  if (typeof value === "string") return JSON.stringify(value);
  if (typeof value !== "object" || value === null) return String(value);
  const isArray = Array.isArray(value);
  const colon = indent > 0 ? ": " : ":";
  const items = isArray
    ? value.map((item) => stringifyJson(item, indent, level + 1))
    : Array.from(value, ([key, item]) => JSON.stringify(key) + colon + stringifyJson(item, indent, level + 1));
  const [open, close] = isArray ? "[]" : "{}";
  if (items.length === 0) return open + close;
  if (indent === 0) return open + items.join(",") + close;
  const lineBreak = `\n${" ".repeat(indent * (level + 1))}`;
  return `${open}${lineBreak}${items.join(`,${lineBreak}`)}\n${" ".repeat(indent * level)}${close}`;
}

/** Returns a copy with all keys sorted, so that documents can be compared as text. */
export function sortKeys(value) {
  if (Array.isArray(value)) return value.map(sortKeys);
  if (!(value instanceof Map)) return value;
  const keys = Array.from(value.keys()).sort();
  return new Map(keys.map((key) => [key, sortKeys(value.get(key))]));
}

/** Removes the whitespace between the tokens of a JSON text. */
export const minifyJson = (text) => text.replace(/("(?:[^"\\]|\\.)*")|[ \t\n\r]+/gs, (_, quoted) => quoted ?? "");
