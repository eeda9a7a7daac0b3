// Validates the options of a payment, so that a misplaced idempotency key is never ignored.

import { Refused } from "./refused.js";

/**
 * Returns the options with their defaults. A string or number stands for `{ id }`.
 * `defaults` names the options that the call takes besides `id`.
 */
export function parsePaymentOptions(input, defaults) {
  if (["string", "number", "bigint"].includes(typeof input)) return { ...defaults, id: input };
  const provided = input ?? {};
  if (Object.prototype.toString.call(provided) !== "[object Object]") {
    throw new Refused("BAD_FIELD", 'options must be an id, or an object such as { id: "inv-9" }');
  }
  const options = { id: null, ...defaults };
  for (const name of Object.keys(options)) options[name] = provided[name] ?? options[name];
  // Without an id, an unknown option may be the id under another name, and a retry would pay twice.
  const unknownName = Object.keys(provided).find((name) => !Object.hasOwn(options, name));
  if (unknownName !== undefined && options.id === null) {
    const validNames = Object.keys(options).join(", ");
    throw new Refused("BAD_FIELD", `unknown option "${unknownName}"; the options are ${validNames}`);
  }
  const nonBooleanName = Object.keys(defaults).find(
    (name) => defaults[name] === false && typeof options[name] !== "boolean",
  );
  if (nonBooleanName !== undefined) throw new Refused("BAD_FIELD", `${nonBooleanName} must be true or false`);
  return options;
}
