// Validates names against the fixed table of printable characters (docs/reference/wire-formats.md, section 3).

import { PRINTABLE } from "./printable.js";

/** The alternating start and end (exclusive) of each range of printable characters. */
const RANGE_BOUNDARIES = PRINTABLE.trim()
  .split(/\s+/)
  .flatMap((range) => {
    const [first, last = first] = range.split("-");
    return [parseInt(first, 16), parseInt(last, 16) + 1];
  });

/** Returns whether every character is printable, with no leading or trailing space. */
export const isValidName = (text) => [...text].every(isPrintable) && !text.startsWith(" ") && !text.endsWith(" ");

function isPrintable(char) {
  const codePoint = char.codePointAt(0);
  return RANGE_BOUNDARIES.filter((boundary) => boundary <= codePoint).length % 2 === 1;
}
