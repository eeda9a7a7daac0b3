// Validates names against the fixed table of printable characters (docs/reference/wire-formats.md, section 3).

import { PRINTABLE } from "./printable.js";

/** The alternating start and end (exclusive) of each range of printable characters. */
const EDGES = PRINTABLE.trim().split(/\s+/).flatMap((stretch) => {
  const [first, last = first] = stretch.split("-");
  return [parseInt(first, 16), parseInt(last, 16) + 1];
});

/** Returns whether every character is printable, with no leading or trailing space. */
export const isName = (text) => [...text].every(shows) && !text.startsWith(" ") && !text.endsWith(" ");

function shows(letter) {
  const point = letter.codePointAt(0);
  return EDGES.filter((edge) => edge <= point).length % 2 === 1;
}
