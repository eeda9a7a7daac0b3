// Computes the EIP-712 digest that a payer signs (docs/reference/wire-formats.md, section 4).

import { keccak_256 } from "@noble/hashes/sha3.js";

import { concatBytes, encodeUtf8, toBigEndian, toHex } from "./bytes.js";
import { SIGNED_TYPES, TRANSACTION_SCHEMAS } from "./kinds.js";

/** The fields of each type, in the order of its type string. */
const TYPES = parseTypeFields({
  ...SIGNED_TYPES,
  EIP712Domain: "string name,string version,uint256 chainId,bytes32 salt",
  Badge: "address account,uint32 bank,string name,uint64 untilMs",
  SplitRequest: "string asset,Share[] shares,bytes32 commitment",
  Share: "address account,uint256 amountMinor",
});

/** Returns the 32-byte domain separator, which binds a signature to one network. */
export function computeDomainSeparator(chain, genesisHash) {
  return hashStruct("EIP712Domain", { name: "Tallystick", version: "1", chain_id: chain, salt: genesisHash });
}

/** Returns a transaction's digest: keccak256(0x1901 ‖ domain separator ‖ hashStruct). */
export function hashTransaction(separator, transaction) {
  const structHash = hashStruct(TRANSACTION_SCHEMAS[transaction.kind].signedType, transaction);
  return keccak_256(concatBytes(Uint8Array.of(0x19, 0x01), separator, structHash));
}

/** Returns the argument of `eth_signTypedData_v4` for a transaction. */
export function buildTypedData({ chain, hash }, transaction) {
  const primaryType = TRANSACTION_SCHEMAS[transaction.kind].signedType;
  const describeFields = (name) => TYPES[name].map(([type, field]) => ({ name: field, type }));
  const typeNames = ["EIP712Domain", primaryType, ...findNestedStructs(primaryType)];
  return {
    types: Object.fromEntries(typeNames.map((name) => [name, describeFields(name)])),
    primaryType,
    domain: { name: "Tallystick", version: "1", chainId: Number(chain), salt: toTypedJson("bytes32", hash) },
    message: toTypedJson(primaryType, transaction),
  };
}

function toTypedJson(type, value) {
  if (type.endsWith("[]")) return value.map((item) => toTypedJson(type.slice(0, -2), item));
  if (type in TYPES)
    return Object.fromEntries(
      TYPES[type].map(([fieldType, field]) => [field, toTypedJson(fieldType, value[toSnakeCase(field)])]),
    );
  if (type === "bool") return value;
  return value instanceof Uint8Array ? `0x${toHex(value)}` : String(value);
}

/**
 * Returns the digest of a payee credential (`Badge`), which a bank signs to identify an account's
 * owner.
 */
export const hashBadge = (separator, badge) =>
  keccak_256(concatBytes(Uint8Array.of(0x19, 0x01), separator, hashStruct("Badge", badge)));

/** Returns the digest that a payee signs to request a split. Its domain has no salt. */
export function hashSplit(chain, split) {
  const hashes = ["EIP712Domain(string name,string version,uint256 chainId)", "Tallystick", "1"].map((text) =>
    keccak_256(encodeUtf8(text)),
  );
  const separator = keccak_256(concatBytes(...hashes, encodeWord("uint256", chain)));
  return keccak_256(concatBytes(Uint8Array.of(0x19, 0x01), separator, hashStruct("SplitRequest", split)));
}

function hashStruct(name, value) {
  const words = TYPES[name].map(([type, field]) => encodeWord(type, value[toSnakeCase(field)]));
  return keccak_256(concatBytes(keccak_256(encodeUtf8(encodeType(name))), ...words));
}

/** Encodes one field as a 32-byte word. */
function encodeWord(type, value) {
  if (type.endsWith("[]")) return keccak_256(concatBytes(...value.map((item) => encodeWord(type.slice(0, -2), item))));
  if (type in TYPES) return hashStruct(type, value);
  if (type === "string") return keccak_256(encodeUtf8(value));
  if (type === "bytes") return keccak_256(value);
  if (type === "address") return concatBytes(new Uint8Array(12), value);
  if (type.startsWith("bytes")) return concatBytes(value, new Uint8Array(32 - value.length));
  return toBigEndian(BigInt(value), 32);
}

/**
 * Returns the EIP-712 type string: the type itself, then the structs that it contains, sorted by
 * name.
 */
function encodeType(name) {
  const formatStruct = (structName) => `${structName}(${TYPES[structName].map((field) => field.join(" ")).join(",")})`;
  return [name, ...findNestedStructs(name)].map(formatStruct).join("");
}

/** Returns the names of the structs that a type contains at any depth, sorted. */
function findNestedStructs(name) {
  const directStructs = TYPES[name].map(([type]) => type.replace("[]", "")).filter((type) => type in TYPES);
  return Array.from(new Set([...directStructs, ...directStructs.flatMap(findNestedStructs)])).sort();
}

function parseTypeFields(types) {
  const splitFields = (fields) => fields.split(",").map((field) => field.split(" "));
  return Object.fromEntries(Object.entries(types).map(([name, fields]) => [name, splitFields(fields)]));
}

const toSnakeCase = (name) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
