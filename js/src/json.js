// A JSON parser and writer for proofs. `JSON.parse` is unsuitable because it reads numbers as
// doubles, and 2^63 - 1 is a valid amount.
//
// Integers become BigInt, other numbers become `Fraction`, and objects become a Map in document
// order. For a duplicate key the last value wins; callers detect duplicates by comparing the text
// afterwards. Nesting depth is limited.

import { malformed } from "./refused.js";

const DEPTH_MAX = 64;
const SPACE = new Set([" ", "\t", "\n", "\r"]);
const ESCAPED = { '"': '"', "\\": "\\", "/": "/", b: "\b", f: "\f", n: "\n", r: "\r", t: "\t" };
const NUMBER = /-?(?:0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?/y;
const PLAIN = /[^"\\\u0000-\u001f]*/y;

/** A number with a fraction or an exponent, which no field accepts. */
export class Fraction {}

/** Parses UTF-8 JSON. Throws `Refused(MALFORMED)` if it is invalid. */
export function parse(bytes) {
  return new Reader(textOf(bytes)).document();
}

/** Decodes UTF-8. A byte order mark is kept, so that the parser rejects it. */
export function textOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    throw malformed("the file is not valid UTF-8");
  }
}

class Reader {
  constructor(text) {
    this.text = text;
    this.at = 0;
  }

  document() {
    const value = this.value(0);
    this.space();
    if (this.at < this.text.length) throw malformed("unexpected data after the JSON document");
    return value;
  }

  space() {
    while (SPACE.has(this.text[this.at])) this.at++;
  }

  value(depth) {
    if (depth > DEPTH_MAX) throw malformed("the document is nested too deeply");
    this.space();
    const first = this.text[this.at];
    if (first === "{") return this.object(depth);
    if (first === "[") return this.array(depth);
    if (first === '"') return this.string();
    for (const [word, value] of [["true", true], ["false", false], ["null", null]]) {
      if (this.text.startsWith(word, this.at)) {
        this.at += word.length;
        return value;
      }
    }
    return this.number();
  }

  object(depth) {
    const found = new Map();
    this.items("}", () => {
      if (this.text[this.at] !== '"') throw malformed("a JSON object key is not a string");
      const key = this.string();
      this.space();
      if (this.text[this.at++] !== ":") throw malformed("expected a colon after a JSON object key");
      found.set(key, this.value(depth + 1));
    });
    return found;
  }

  array(depth) {
    const found = [];
    this.items("]", () => found.push(this.value(depth + 1)));
    return found;
  }

  items(end, item) {
    this.at++;
    this.space();
    if (this.text[this.at] === end) {
      this.at++;
      return;
    }
    for (;;) {
      this.space();
      item();
      this.space();
      const next = this.text[this.at++];
      if (next === end) return;
      if (next !== ",") throw malformed("expected a comma or the end of a JSON array or object");
    }
  }

  string() {
    const parts = [];
    this.at++;
    for (;;) {
      parts.push(this.match(PLAIN)[0]);
      const next = this.text[this.at++];
      if (next === '"') return parts.join("");
      if (next !== "\\") throw malformed("a JSON string is unterminated or contains a control character");
      parts.push(this.escape());
    }
  }

  escape() {
    const letter = this.text[this.at++];
    if (letter !== "u") {
      if (!Object.hasOwn(ESCAPED, letter)) throw malformed("invalid escape sequence in a JSON string");
      return ESCAPED[letter];
    }
    const unit = this.unit();
    if (unit < 0xd800 || unit > 0xdfff) return String.fromCharCode(unit);
    const pair = unit < 0xdc00 && this.text.startsWith("\\u", this.at);
    this.at += 2;
    const second = pair ? this.unit() : 0;
    if (second < 0xdc00 || second > 0xdfff) throw malformed("unpaired surrogate in a JSON string");
    return String.fromCharCode(unit, second);
  }

  unit() {
    const digits = this.text.slice(this.at, this.at + 4);
    if (!/^[0-9a-fA-F]{4}$/.test(digits)) throw malformed("a Unicode escape must have four hex digits");
    this.at += 4;
    return parseInt(digits, 16);
  }

  number() {
    const found = this.match(NUMBER);
    if (found === null) throw malformed("expected a JSON value");
    return found[1] === undefined && found[2] === undefined ? BigInt(found[0]) : new Fraction();
  }

  match(pattern) {
    pattern.lastIndex = this.at;
    const found = pattern.exec(this.text);
    if (found !== null) this.at = pattern.lastIndex;
    return found;
  }
}

/**
 * Serializes a value. With `indent` 2, each member is on its own line; with 0, there is no
 * whitespace.
 */
export function write(value, indent, level = 0) {
  if (typeof value === "string") return JSON.stringify(value);
  if (typeof value !== "object" || value === null) return String(value);
  const list = Array.isArray(value);
  const colon = indent > 0 ? ": " : ":";
  const items = list
    ? value.map((item) => write(item, indent, level + 1))
    : Array.from(value, ([key, item]) => JSON.stringify(key) + colon + write(item, indent, level + 1));
  const [open, close] = list ? "[]" : "{}";
  if (items.length === 0) return open + close;
  if (indent === 0) return open + items.join(",") + close;
  const line = `\n${" ".repeat(indent * (level + 1))}`;
  return `${open}${line}${items.join(`,${line}`)}\n${" ".repeat(indent * level)}${close}`;
}

/** Returns a copy with all keys sorted, so that documents can be compared as text. */
export function sorted(value) {
  if (Array.isArray(value)) return value.map(sorted);
  if (!(value instanceof Map)) return value;
  const keys = Array.from(value.keys()).sort();
  return new Map(keys.map((key) => [key, sorted(value.get(key))]));
}

/** Removes the whitespace between the tokens of a JSON text. */
export const minified = (text) => text.replace(/("(?:[^"\\]|\\.)*")|[ \t\n\r]+/gs, (_, quoted) => quoted ?? "");
