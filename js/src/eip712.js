// Computes the EIP-712 digest that a payer signs (docs/reference/wire-formats.md, section 4).

import { keccak_256 } from "@noble/hashes/sha3.js";

import { concatBytes, encodeUtf8, toBigEndian, toHex } from "./bytes.js";

const COMMON_FIELDS = "uint16 lane,address account,bytes32 id,uint64 validUntilMs,bytes32 payloadRoot";
const CLOSING_FIELDS = "uint64 customerCutoffMs,uint64 interbankCutoffMs,uint64 closeMs";

/** The fields of each type, in the order of its type string. */
const TYPES = parseTypeFields({
  EIP712Domain: "string name,string version,uint256 chainId,bytes32 salt",
  OpenAccount: `${COMMON_FIELDS},bytes[] keys,uint8 threshold,uint8 tier,bytes16 seed`,
  Issue: `${COMMON_FIELDS},address creditor,string asset,uint64 amountMinor`,
  Transfer: `${COMMON_FIELDS},address creditor,string asset,uint64 amountMinor,uint64 settleByMs`,
  ChangeMembers: `${COMMON_FIELDS},uint16[] leaving,Member[] joining,Spare[] spares,CheckpointKey[] checkpointKeys`,
  ActivateSpare: `${COMMON_FIELDS},uint16 member,uint16 spare,bytes32 voteKey,bytes32 tlsKeyHash,CheckpointKey[] checkpointKeys`,
  ReplaceKeys: `${COMMON_FIELDS},address holder,bytes[] keys,uint8 threshold`,
  RaiseLevel: `${COMMON_FIELDS},uint16 level,bytes32 meaning,Ready[] ready`,
  Change: `${COMMON_FIELDS},NewLimit[] limits,NewTier[] tiers,NewAsset[] assets,NewRole[] roles`,
  Payment: `${COMMON_FIELDS},address creditor,string asset,uint64 amountMinor,uint8 priority,bytes32 request`,
  Decide: `${COMMON_FIELDS},bytes32 payment,address creditor,string asset,uint64 amountMinor,uint8 verdict`,
  Attest: `${COMMON_FIELDS},uint16 subject,uint64 value,bytes32 basis`,
  Appoint: `${COMMON_FIELDS},address[] deciders,TwoAbove[] twoAbove,bytes32 replaces`,
  ChangePolicy: `${COMMON_FIELDS},bool forBank,NewLimit[] limits,NewTier[] tiers,NewAsset[] assets,NewRole[] roles,LimitSet[] limitSets`,
  LinkCustomer: `${COMMON_FIELDS},bytes32 customer,address[] holders`,
  Restrict: `${COMMON_FIELDS},address holder,bool wholeCustomer,bool byAuthority,bytes32 reference,uint8 add,uint8 lift,string asset,uint64 amountMinor`,
  Seize: `${COMMON_FIELDS},address holder,address creditor,string asset,uint64 amountMinor,bool byAuthority,bytes32 reference,address cosigner`,
  Instruction: `${COMMON_FIELDS},Leg[] legs,uint64 settleByMs,bytes32 request,address capturer,uint8 options,uint8 priority,uint64 earliestMs`,
  Resolve: `${COMMON_FIELDS},address payer,bytes32 paymentId,bytes32 payment,uint8 action,string asset,uint64 amountMinor`,
  Redeem: `${COMMON_FIELDS},string asset,uint64 amountMinor`,
  ManageQueue: `${COMMON_FIELDS},address payer,bytes32 paymentId,bytes32 payment,uint8 action,uint8 priority`,
  SetCalendar: `${COMMON_FIELDS},string asset,BusinessDay[] days,bytes32 replaces`,
  ExtendDay: `${COMMON_FIELDS},string asset,uint32 date,${CLOSING_FIELDS},address cosigner`,
  ReplaceSeed: `${COMMON_FIELDS},address holder,bytes16 seed`,
  SetSigningLimits: `${COMMON_FIELDS},SigningLimit[] limits`,
  ChangeBank: `${COMMON_FIELDS},uint32 bank,uint8 action,string name,bytes[] keys,uint8 threshold,bytes16 seed,address endorser,bytes32 replaces`,
  ChangeAsset: `${COMMON_FIELDS},string asset,uint32 issuer,uint64 supplyCapMinor,bytes32 replaces`,
  LiftEpochLimit: COMMON_FIELDS,
  Member: "uint16 id,string name,uint32 participant,bytes32 voteKey,bytes32 tlsKeyHash",
  Spare: "uint16 id,uint32 participant",
  CheckpointKey: "uint16 member,bytes key,bytes possession",
  Ready: "uint16 member,uint64 untilMs,bytes signature",
  NewLimit: "uint8 rule,string asset,uint8 tier,uint64 limitMinor,uint64 fromHeight,bytes32 replaces",
  NewTier: "address holder,uint8 tier,bytes32 replaces",
  NewAsset: "string code,uint32 issuer,uint64 supplyCapMinor",
  NewRole: "string role,address holder,uint64 afterMs,bytes32 replaces",
  TwoAbove: "string asset,uint64 amountMinor",
  SigningLimit: "string asset,uint64 perPaymentMinor,uint64 perDayMinor",
  LimitSet: "string asset,uint8 tier,address holder,LimitRow[] rows,bytes32 replaces",
  LimitRow:
    "uint8 measure,uint8 period,bool perCustomer,uint64 threshold,uint8 action,uint8 ifMissing,uint16 waitMs,bool visible",
  Leg: "address debtor,address creditor,string asset,uint64 amountMinor",
  BusinessDay: `uint32 date,uint64 openMs,${CLOSING_FIELDS}`,
  Badge: "address account,uint32 bank,string name,uint64 untilMs",
  SplitRequest: "string asset,Share[] shares,bytes32 commitment",
  Share: "address account,uint256 amountMinor",
});

export const KIND_TYPES = {
  OPEN_ACCOUNT: "OpenAccount",
  ISSUE: "Issue",
  TRANSFER: "Transfer",
  CHANGE_MEMBERS: "ChangeMembers",
  ACTIVATE_SPARE: "ActivateSpare",
  REPLACE_KEYS: "ReplaceKeys",
  RAISE_LEVEL: "RaiseLevel",
  CHANGE: "Change",
  PAYMENT: "Payment",
  DECIDE: "Decide",
  ATTEST: "Attest",
  APPOINT: "Appoint",
  CHANGE_POLICY: "ChangePolicy",
  LINK_CUSTOMER: "LinkCustomer",
  RESTRICT: "Restrict",
  SEIZE: "Seize",
  INSTRUCTION: "Instruction",
  RESOLVE: "Resolve",
  REDEEM: "Redeem",
  MANAGE_QUEUE: "ManageQueue",
  SET_CALENDAR: "SetCalendar",
  EXTEND_DAY: "ExtendDay",
  REPLACE_SEED: "ReplaceSeed",
  SET_SIGNING_LIMITS: "SetSigningLimits",
  CHANGE_BANK: "ChangeBank",
  CHANGE_ASSET: "ChangeAsset",
  LIFT_EPOCH_LIMIT: "LiftEpochLimit",
};

/** Returns the 32-byte domain separator, which binds a signature to one network. */
export function computeDomainSeparator(chain, genesisHash) {
  return hashStruct("EIP712Domain", { name: "Tallystick", version: "1", chain_id: chain, salt: genesisHash });
}

/** Returns a transaction's digest: keccak256(0x1901 ‖ domain separator ‖ hashStruct). */
export function hashTransaction(separator, transaction) {
  const structHash = hashStruct(KIND_TYPES[transaction.kind], transaction);
  return keccak_256(concatBytes(Uint8Array.of(0x19, 0x01), separator, structHash));
}

/** Returns the argument of `eth_signTypedData_v4` for a transaction. */
export function buildTypedData({ chain, hash }, transaction) {
  const primaryType = KIND_TYPES[transaction.kind];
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
