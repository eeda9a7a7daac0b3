// Converts between decimal strings and minor units. Amounts are never JavaScript numbers, which
// could be rounded.

import { Refused } from "./refused.js";
import { decimalsOf } from "./values.js";

/** Returns the minor units of a positive amount such as "12.50". */
export function minorOf({ genesis }, amount, asset) {
  const places = decimalsOf(asset, genesis.assets);
  const found = typeof amount === "string" ? /^(0|[1-9][0-9]*)(?:\.([0-9]+))?$/.exec(amount) : null;
  const minor = found && (found[2] ?? "").length <= places ? BigInt(found[1] + (found[2] ?? "").padEnd(places, "0")) : 0n;
  if (minor === 0n) throw new Refused("BAD_FIELD", `amount must be a positive decimal string such as "12.50", not ${amount}`);
  return minor;
}

/** Returns minor units as text with all of the asset's decimal places. */
export function decimalOf({ genesis }, minor, asset) {
  const places = asset === undefined ? 0 : decimalsOf(asset, genesis.assets);
  const digits = String(minor).padStart(places + 1, "0");
  return places === 0 ? digits : `${digits.slice(0, -places)}.${digits.slice(-places)}`;
}
