// Validates the options of a payment, so that a misplaced idempotency key is never ignored.

import { Refused } from "./refused.js";

/**
 * Returns the options with their defaults. A string or number stands for `{ id }`.
 * `defaults` names the options that the call takes besides `id`.
 */
export function paymentOptions(given, defaults) {
  if (["string", "number", "bigint"].includes(typeof given)) return { ...defaults, id: given };
  const named = given ?? {};
  if (Object.prototype.toString.call(named) !== "[object Object]") {
    throw new Refused("BAD_FIELD", 'options must be an id, or an object such as { id: "inv-9" }');
  }
  const options = { id: null, ...defaults };
  for (const name of Object.keys(options)) options[name] = named[name] ?? options[name];
  // Without an id, an unknown option may be the id under another name, and a retry would pay twice.
  const unknown = Object.keys(named).find((name) => !Object.hasOwn(options, name));
  if (unknown !== undefined && options.id === null) {
    const known = Object.keys(options).join(", ");
    throw new Refused("BAD_FIELD", `unknown option "${unknown}"; the options are ${known}`);
  }
  const notBoolean = Object.keys(defaults).find((name) => defaults[name] === false && typeof options[name] !== "boolean");
  if (notBoolean !== undefined) throw new Refused("BAD_FIELD", `${notBoolean} must be true or false`);
  return options;
}
