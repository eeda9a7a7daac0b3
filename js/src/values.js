// Formats state records and AML findings for display. Record fields are shown by name, and bytes as
// hex (docs/reference/wire-formats.md, section 5).

import { toHex } from "./bytes.js";

/** The window length that means "since the account was opened". */
const LIFETIME_WINDOW_S = 2n ** 32n - 1n;

/**
 * The field names that follow the format number (1 or 2) in a record, by the first part of its key.
 */
const RECORD_FIELDS = {
  account: ["participant", "serial", "tier", "threshold", "keys", "balances", "sent"],
  asset: ["exponent", "issuer", "supply_cap_minor", "supply_minor"],
  rules: ["limits"],
  assets: ["added"],
  role: ["holder", "after_ms", "since_height", "account", "id"],
  "key-origin": ["replaced_by_bank_ms", "one_person_until_ms", "same_as_root_until_ms"],
  "limit-signers": ["keys", "salt"],
  "signing-limits": ["signing_limits", "salt"],
  tier: ["tier", "since_height", "account", "id"],
  members: ["epoch", "governor", "members", "spares", "retired", "checkpoint_keys"],
};
/** Additional fields of an account that has had a held or queued payment. */
const PENDING_FIELDS = ["began", "ended"];
/** The field names of the entries in list-valued fields. */
const ENTRY_FIELDS = {
  balances: ["asset", "minor"],
  sent: ["asset", "by_hour"],
  limits: ["rule", "version", "from_height", "asset", "tier", "limit_minor", "account", "id"],
  members: ["id", "name", "participant", "vote_key", "tls_key_hash"],
  signing_limits: ["limit", "by_hour"],
  spares: ["id", "participant"],
  retired: ["id", "vote_key", "tls_key_hash"],
};

/**
 * Returns [name, text] for each field of a record, or a single "held" row if its layout is unknown.
 */
export function buildRecordRows(key, bytes) {
  const value = decodeForDisplay(bytes);
  const recordType = formatRecordKey(key).split("/")[0];
  const hasPendingFields =
    recordType === "account" && value.length === RECORD_FIELDS.account.length + 1 + PENDING_FIELDS.length;
  const fieldNames = hasPendingFields ? [...RECORD_FIELDS.account, ...PENDING_FIELDS] : RECORD_FIELDS[recordType];
  const isKnownLayout =
    fieldNames !== undefined &&
    Array.isArray(value) &&
    "12".includes(value[0]) &&
    value.length === fieldNames.length + 1;
  if (!isKnownLayout) return [["held", formatValue(value)]];
  return fieldNames.map((fieldName, index) => [fieldName, formatField(fieldName, value[index + 1])]);
}

function formatField(name, field) {
  if (ENTRY_FIELDS[name] === undefined) return formatValue(field);
  if (field.length === 0) return "none";
  return field
    .map((entry) => entry.map((part, index) => `${ENTRY_FIELDS[name][index]} ${formatValue(part)}`).join(", "))
    .join("\n");
}

const formatValue = (value) => (Array.isArray(value) ? `[${value.map(formatValue).join(", ")}]` : value);

/**
 * Decodes msgpack into nested arrays of strings. Returns the bytes as hex if they cannot be
 * decoded.
 */
function decodeForDisplay(bytes) {
  let offset = 0;
  function readBytes(size) {
    if (offset + size > bytes.length) throw new RangeError("unexpected end of data");
    offset += size;
    return bytes.subarray(offset - size, offset);
  }
  const readUint = (size) => BigInt(`0x${toHex(readBytes(size))}`);
  const readString = (size) => new TextDecoder().decode(readBytes(Number(size)));
  const readArray = (size) => Array.from({ length: Number(size) }, readValue);

  function readValue() {
    const marker = readBytes(1)[0];
    if (marker < 0x80) return String(marker);
    if (marker >= 0x90 && marker < 0xa0) return readArray(marker & 15);
    if (marker >= 0xa0 && marker < 0xc0) return readString(marker & 31);
    if (marker >= 0xc4 && marker <= 0xc6) return toHex(readBytes(Number(readUint(2 ** (marker - 0xc4)))));
    if (marker >= 0xcc && marker <= 0xcf) return String(readUint(2 ** (marker - 0xcc)));
    if (marker >= 0xd9 && marker <= 0xdb) return readString(readUint(2 ** (marker - 0xd9)));
    if (marker === 0xdc) return readArray(readUint(2));
    throw new RangeError("unsupported msgpack type");
  }

  try {
    const result = readValue();
    return offset === bytes.length ? result : toHex(bytes);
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
export const getDecimalPlaces = (asset, assets) =>
  Number(assets.find(({ code }) => code === asset)?.exponent ?? DECIMALS.get(asset) ?? 2);

/** Formats an amount with all of its asset's decimal places. */
export function formatAmount(amountMinor, asset, assets) {
  const decimals = getDecimalPlaces(asset, assets);
  const digits = String(amountMinor).padStart(decimals + 1, "0");
  const integerPart = digits.slice(0, digits.length - decimals);
  return `${integerPart}${decimals === 0 ? "" : `.${digits.slice(-decimals)}`} ${asset}`;
}

/**
 * Returns a distinct label for each of a receipt's findings, such as `R151/24h`. Limit rows can
 * share a number, so the label adds the period, and a count if that is not enough.
 */
export function labelFindings(findings) {
  const labelCounts = new Map();
  return findings.map(({ rule, window_s: windowSeconds = 0n }) => {
    const hours = windowSeconds / 3600n;
    const period = hours <= 24n ? `/${hours}h` : `/${hours / 24n}d`;
    const label = windowSeconds > 0n && Number(rule.slice(1)) >= 100 ? `${rule}${period}` : rule;
    labelCounts.set(label, (labelCounts.get(label) ?? 0) + 1);
    return labelCounts.get(label) === 1 ? label : `${label}#${labelCounts.get(label)}`;
  });
}

/**
 * Returns a label and a description for an AML finding. `formatMinor` formats minor units of the
 * payment's asset.
 */
export function buildFindingRow(finding, formatMinor, label = finding.rule) {
  const { version, outcome, unit = "MINOR", window_s: windowSeconds = 0n } = finding;
  const format =
    {
      MINOR: formatMinor,
      COUNT: String,
      BASIS_POINTS: (basisPoints) => `${basisPoints} bp`,
      SECONDS: (seconds) => `${seconds} s`,
    }[unit] ?? String;
  const observed = format(finding.observed ?? finding.observed_minor);
  const threshold = format(finding.threshold ?? finding.threshold_minor);
  const windowText =
    windowSeconds === 0n
      ? ""
      : windowSeconds === LIFETIME_WINDOW_S
        ? " since the account was opened"
        : ` in ${windowSeconds} s`;
  return [`rule ${label}`, `version ${version}, ${outcome}: saw ${observed}${windowText} of ${threshold}`];
}

/** Formats a record's key for display, such as `account/` and hex, `asset/USD` or `rules`. */
export function formatRecordKey(key) {
  const name = Array.from(key, (byte) => String.fromCharCode(byte)).join("");
  for (const prefix of ["account/", "tier/", "signing-limits/", "limit-signers/", "key-origin/"])
    if (name.startsWith(prefix)) return `${prefix}${toHex(key.subarray(prefix.length))}`;
  return /^[!-~]+$/.test(name) ? name : toHex(key);
}
