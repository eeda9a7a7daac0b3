// Formats state records and AML findings for display. Record fields are shown by name, and bytes as
// hex (docs/reference/wire-formats.md, section 5).

import { toHex } from "./bytes.js";

/** The window length that means "since the account was opened". */
const EVER_S = 2n ** 32n - 1n;

/**
 * The field names that follow the format number (1 or 2) in a record, by the first part of its key.
 */
const FIELDS = {
  account: ["participant", "serial", "tier", "threshold", "keys", "balances", "sent"],
  asset: ["exponent", "issuer", "supply_cap_minor", "supply_minor"],
  rules: ["limits"],
  assets: ["added"],
  role: ["holder", "after_ms", "since_height", "account", "id"],
  tier: ["tier", "since_height", "account", "id"],
  members: ["epoch", "governor", "members", "spares", "retired", "checkpoint_keys"],
};
/** Additional fields of an account that has had a held or queued payment. */
const WAITED = ["began", "ended"];
/** The field names of the entries in list-valued fields. */
const ENTRIES = {
  balances: ["asset", "minor"],
  sent: ["asset", "by_hour"],
  limits: ["rule", "version", "from_height", "asset", "tier", "limit_minor", "account", "id"],
  members: ["id", "name", "participant", "vote_key", "tls_key_hash"],
  spares: ["id", "participant"],
  retired: ["id", "vote_key", "tls_key_hash"],
};

/**
 * Returns [name, text] for each field of a record, or a single "held" row if its layout is unknown.
 */
export function heldIn(key, bytes) {
  const value = decoded(bytes);
  const name = nameOf(key).split("/")[0];
  const waited = name === "account" && value.length === FIELDS.account.length + 1 + WAITED.length;
  const names = waited ? [...FIELDS.account, ...WAITED] : FIELDS[name];
  const known = names !== undefined && Array.isArray(value) && "12".includes(value[0]) && value.length === names.length + 1;
  if (!known) return [["held", textOf(value)]];
  return names.map((name, at) => [name, fieldText(name, value[at + 1])]);
}

function fieldText(name, field) {
  if (ENTRIES[name] === undefined) return textOf(field);
  if (field.length === 0) return "none";
  return field.map((entry) => entry.map((part, at) => `${ENTRIES[name][at]} ${textOf(part)}`).join(", ")).join("\n");
}

const textOf = (value) => (Array.isArray(value) ? `[${value.map(textOf).join(", ")}]` : value);

/**
 * Decodes msgpack into nested arrays of strings. Returns the bytes as hex if they cannot be
 * decoded.
 */
function decoded(bytes) {
  let at = 0;
  function take(size) {
    if (at + size > bytes.length) throw new RangeError("unexpected end of data");
    at += size;
    return bytes.subarray(at - size, at);
  }
  const number = (size) => BigInt(`0x${toHex(take(size))}`);
  const text = (size) => new TextDecoder().decode(take(Number(size)));
  const list = (size) => Array.from({ length: Number(size) }, value);

  function value() {
    const head = take(1)[0];
    if (head < 0x80) return String(head);
    if (head >= 0x90 && head < 0xa0) return list(head & 15);
    if (head >= 0xa0 && head < 0xc0) return text(head & 31);
    if (head >= 0xc4 && head <= 0xc6) return toHex(take(Number(number(2 ** (head - 0xc4)))));
    if (head >= 0xcc && head <= 0xcf) return String(number(2 ** (head - 0xcc)));
    if (head >= 0xd9 && head <= 0xdb) return text(number(2 ** (head - 0xd9)));
    if (head === 0xdc) return list(number(2));
    throw new RangeError("unsupported msgpack type");
  }

  try {
    const said = value();
    return at === bytes.length ? said : toHex(bytes);
  } catch (error) {
    if (!(error instanceof RangeError)) throw error;
    return toHex(bytes);
  }
}

/** The currencies of ISO 4217 that do not have two decimal places. */
const DECIMALS = new Map([
  ..."BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX UYI VND VUV XAF XOF XPF".split(" ").map((code) => [code, 0]),
  ..."BHD IQD JOD KWD LYD OMR TND".split(" ").map((code) => [code, 3]),
  ..."CLF UYW".split(" ").map((code) => [code, 4]),
]);

/** Returns an asset's decimal places, from the genesis document or else from its ISO 4217 code. */
export const decimalsOf = (asset, assets) => Number(assets.find(({ code }) => code === asset)?.exponent ?? DECIMALS.get(asset) ?? 2);

/** Formats an amount with all of its asset's decimal places. */
export function amountOf(minor, asset, assets) {
  const decimals = decimalsOf(asset, assets);
  const digits = String(minor).padStart(decimals + 1, "0");
  const whole = digits.slice(0, digits.length - decimals);
  return `${whole}${decimals === 0 ? "" : `.${digits.slice(-decimals)}`} ${asset}`;
}

/**
 * Returns a distinct label for each of a receipt's findings, such as `R151/24h`. Limit rows can
 * share a number, so the label adds the period, and a count if that is not enough.
 */
export function labelFindings(findings) {
  const seen = new Map();
  return findings.map(({ rule, window_s: window = 0n }) => {
    const hours = window / 3600n;
    const period = hours <= 24n ? `/${hours}h` : `/${hours / 24n}d`;
    const label = window > 0n && Number(rule.slice(1)) >= 100 ? `${rule}${period}` : rule;
    seen.set(label, (seen.get(label) ?? 0) + 1);
    return seen.get(label) === 1 ? label : `${label}#${seen.get(label)}`;
  });
}

/**
 * Returns a label and a description for an AML finding. `amount` formats minor units of the
 * payment's asset.
 */
export function sawIn(finding, amount, label = finding.rule) {
  const { version, outcome, unit = "MINOR", window_s: window = 0n } = finding;
  const write = { MINOR: amount, COUNT: String, BASIS_POINTS: (part) => `${part} bp`, SECONDS: (time) => `${time} s` }[unit] ?? String;
  const saw = write(finding.observed ?? finding.observed_minor);
  const threshold = write(finding.threshold ?? finding.threshold_minor);
  const over = window === 0n ? "" : window === EVER_S ? " since the account was opened" : ` in ${window} s`;
  return [`rule ${label}`, `version ${version}, ${outcome}: saw ${saw}${over} of ${threshold}`];
}

/** Formats a record's key for display, such as `account/` and hex, `asset/USD` or `rules`. */
export function nameOf(key) {
  const name = Array.from(key, (byte) => String.fromCharCode(byte)).join("");
  for (const of of ["account/", "tier/"]) if (name.startsWith(of)) return `${of}${toHex(key.subarray(of.length))}`;
  return /^[!-~]+$/.test(name) ? name : toHex(key);
}
