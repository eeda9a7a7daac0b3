// Converts between decimal strings and minor units. Amounts are never JavaScript numbers, which
// could be rounded.

import { Refused } from "./refused.js";
import { getDecimalPlaces } from "./values.js";

/** Returns the minor units of a positive amount such as "12.50". */
export function parseAmount({ genesis }, amount, asset) {
  const decimalPlaces = getDecimalPlaces(asset, genesis.assets);
  const match = typeof amount === "string" ? /^(0|[1-9][0-9]*)(?:\.([0-9]+))?$/.exec(amount) : null;
  const amountMinor =
    match && (match[2] ?? "").length <= decimalPlaces
      ? BigInt(match[1] + (match[2] ?? "").padEnd(decimalPlaces, "0"))
      : 0n;
  if (amountMinor === 0n)
    throw new Refused("BAD_FIELD", `amount must be a positive decimal string such as "12.50", not ${amount}`);
  return amountMinor;
}

/** Returns minor units as text with all of the asset's decimal places. */
export function formatDecimal({ genesis }, amountMinor, asset) {
  const decimalPlaces = asset === undefined ? 0 : getDecimalPlaces(asset, genesis.assets);
  const digits = String(amountMinor).padStart(decimalPlaces + 1, "0");
  return decimalPlaces === 0 ? digits : `${digits.slice(0, -decimalPlaces)}.${digits.slice(-decimalPlaces)}`;
}
