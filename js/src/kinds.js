// The fields of each transaction kind (docs/reference/wire-formats.md, section 3). Their EIP-712
// types follow from them.

import { U16, U32, U63, bool, bytes, int, list, struct, text } from "./schema.js";
import { AMOUNT, ASSET, CHAIN, CHECKPOINT_KEY, HASH, KEY, MEMBER, MEMBER_ID, SIGNATURE, SPARE, SUM, TIME } from "./shapes.js";

const READY = struct("Ready", { member: MEMBER_ID, until_ms: TIME, signature: SIGNATURE });
const NEW_LIMIT = struct("NewLimit", {
  rule: int(1n, 30n),
  asset: ASSET,
  tier: int(0n, 3n),
  limit_minor: SUM,
  from_height: U63,
  replaces: HASH,
});
const NEW_TIER = struct("NewTier", { holder: bytes(20), tier: int(0n, 3n), replaces: HASH });
const NEW_ASSET = struct("NewAsset", { code: ASSET, issuer: U32, supply_cap_minor: AMOUNT });
const NEW_ROLE = struct("NewRole", {
  role: text(0, 24, /^[a-z]+(-[a-z]+)*$/),
  holder: bytes(20),
  after_ms: TIME,
  replaces: HASH,
});
const WITNESS = struct("Witness", { suite: int(0n, 255n), key: KEY, signature: SIGNATURE });
const SIGNING_LIMIT = struct("SigningLimit", { asset: ASSET, per_payment_minor: AMOUNT, per_day_minor: AMOUNT });
const TWO_ABOVE = struct("TwoAbove", { asset: ASSET, amount_minor: SUM });
const LIMIT_ROW = struct("LimitRow", {
  measure: int(1n, 49n),
  period: int(0n, 4n),
  per_customer: bool,
  threshold: SUM,
  action: int(1n, 3n),
  if_missing: int(0n, 3n),
  wait_ms: int(0n, 2_000n),
  visible: bool,
});
const LIMIT_SET = struct("LimitSet", { asset: ASSET, tier: int(0n, 3n), holder: bytes(20), rows: list(LIMIT_ROW, 0, 8), replaces: HASH });
const LEG = struct("Leg", { debtor: bytes(20), creditor: bytes(20), asset: ASSET, amount_minor: AMOUNT });
const OPTIONAL_ASSET = text(0, 12, /^([A-Z][A-Z0-9]{2,})?$/);
const DATE = int(19_700_101n, 99_991_231n);
const BUSINESS_DAY = struct("BusinessDay", { date: DATE, open_ms: TIME, customer_cutoff_ms: TIME, interbank_cutoff_ms: TIME, close_ms: TIME });
const COMMON_FIELDS = { chain: CHAIN, lane: U16, account: bytes(20), id: HASH, valid_until_ms: TIME, payload_root: HASH };

function kind(kindNumber, name, fields) {
  return struct(name, { ...COMMON_FIELDS, ...fields, witnesses: list(WITNESS, 0, 16) }, kindNumber);
}

/** The newest protocol level that this release understands. Clients state it in each request. */
export const CLIENT_LEVEL = 10;

export const TRANSACTION_SCHEMAS = {
  OPEN_ACCOUNT: kind(1, "OpenAccount", {
    keys: list(KEY, 1, 10),
    threshold: int(1n, 10n),
    tier: int(0n, 3n),
    seed: bytes(16),
  }),
  ISSUE: kind(2, "Issue", { creditor: bytes(20), asset: ASSET, amount_minor: AMOUNT }),
  TRANSFER: kind(3, "Transfer", { creditor: bytes(20), asset: ASSET, amount_minor: AMOUNT, settle_by_ms: TIME }),
  CHANGE_MEMBERS: kind(4, "ChangeMembers", {
    leaving: list(MEMBER_ID, 0, 20),
    joining: list(MEMBER, 0, 20),
    spares: list(SPARE, 0, 20),
    checkpoint_keys: list(CHECKPOINT_KEY, 0, 20),
  }),
  ACTIVATE_SPARE: kind(5, "ActivateSpare", {
    member: MEMBER_ID,
    spare: MEMBER_ID,
    vote_key: HASH,
    tls_key_hash: HASH,
    checkpoint_keys: list(CHECKPOINT_KEY, 0, 1),
  }),
  REPLACE_KEYS: kind(6, "ReplaceKeys", {
    holder: bytes(20),
    keys: list(KEY, 1, 10),
    threshold: int(1n, 10n),
  }),
  RAISE_LEVEL: kind(7, "RaiseLevel", {
    level: int(2n, 2n ** 16n - 1n),
    meaning: HASH,
    ready: list(READY, 0, 64),
  }),
  CHANGE: kind(8, "Change", {
    limits: list(NEW_LIMIT, 0, 64),
    tiers: list(NEW_TIER, 0, 20),
    assets: list(NEW_ASSET, 0, 8),
    roles: list(NEW_ROLE, 0, 8),
  }),
  PAYMENT: kind(9, "Payment", {
    creditor: bytes(20),
    asset: ASSET,
    amount_minor: AMOUNT,
    priority: int(0n, 2n),
    request: HASH,
  }),
  DECIDE: kind(10, "Decide", {
    payment: HASH,
    creditor: bytes(20),
    asset: ASSET,
    amount_minor: AMOUNT,
    verdict: int(1n, 3n),
  }),
  ATTEST: kind(11, "Attest", { subject: int(1n, 2n ** 16n - 1n), value: U63, basis: HASH }),
  APPOINT: kind(12, "Appoint", {
    deciders: list(bytes(20), 0, 16),
    two_above: list(TWO_ABOVE, 0, 64),
    replaces: HASH,
  }),
  CHANGE_POLICY: kind(14, "ChangePolicy", {
    for_bank: bool,
    limits: list(NEW_LIMIT, 0, 64),
    tiers: list(NEW_TIER, 0, 20),
    assets: list(NEW_ASSET, 0, 8),
    roles: list(NEW_ROLE, 0, 8),
    limit_sets: list(LIMIT_SET, 0, 32),
  }),
  LINK_CUSTOMER: kind(15, "LinkCustomer", { customer: HASH, holders: list(bytes(20), 1, 32) }),
  RESTRICT: kind(16, "Restrict", {
    holder: bytes(20),
    whole_customer: bool,
    by_authority: bool,
    reference: HASH,
    add: int(0n, 31n),
    lift: int(0n, 31n),
    asset: OPTIONAL_ASSET,
    amount_minor: SUM,
  }),
  SEIZE: kind(17, "Seize", {
    holder: bytes(20),
    creditor: bytes(20),
    asset: ASSET,
    amount_minor: AMOUNT,
    by_authority: bool,
    reference: HASH,
    cosigner: bytes(20),
  }),
  INSTRUCTION: kind(18, "Instruction", {
    legs: list(LEG, 1, 16),
    settle_by_ms: TIME,
    request: HASH,
    capturer: bytes(20),
    options: int(0n, 7n),
    priority: int(0n, 2n),
    earliest_ms: TIME,
  }),
  RESOLVE: kind(19, "Resolve", {
    payer: bytes(20),
    payment_id: HASH,
    payment: HASH,
    action: int(1n, 5n),
    asset: ASSET,
    amount_minor: AMOUNT,
  }),
  REDEEM: kind(20, "Redeem", { asset: ASSET, amount_minor: AMOUNT }),
  MANAGE_QUEUE: kind(21, "ManageQueue", { payer: bytes(20), payment_id: HASH, payment: HASH, action: int(1n, 3n), priority: int(0n, 2n) }),
  SET_CALENDAR: kind(22, "SetCalendar", { asset: ASSET, days: list(BUSINESS_DAY, 0, 128), replaces: HASH }),
  EXTEND_DAY: kind(23, "ExtendDay", {
    asset: ASSET,
    date: DATE,
    customer_cutoff_ms: TIME,
    interbank_cutoff_ms: TIME,
    close_ms: TIME,
    cosigner: bytes(20),
  }),
  REPLACE_SEED: kind(24, "ReplaceSeed", { holder: bytes(20), seed: bytes(16) }),
  SET_SIGNING_LIMITS: kind(25, "SetSigningLimits", { limits: list(SIGNING_LIMIT, 0, 16) }),
  CHANGE_BANK: kind(26, "ChangeBank", {
    bank: U32,
    action: int(1n, 13n),
    name: text(0, 64),
    keys: list(KEY, 0, 10),
    threshold: int(0n, 10n),
    seed: bytes(16),
    endorser: bytes(20),
    replaces: HASH,
  }),
  CHANGE_ASSET: kind(27, "ChangeAsset", { asset: ASSET, issuer: U32, supply_cap_minor: AMOUNT, replaces: HASH }),
  LIFT_EPOCH_LIMIT: kind(28, "LiftEpochLimit", {}),
  SET_LIMIT_SIGNERS: kind(29, "SetLimitSigners", { keys: list(KEY, 0, 10) }),
  UNLINK_CUSTOMER: kind(30, "UnlinkCustomer", { holder: bytes(20) }),
};

/** The EIP-712 fields of each kind and of the structs in it, such as "uint16 lane,…", by type name. */
export const SIGNED_TYPES = {};

function addSignedType({ signedType, fields }) {
  const toCamelCase = (name) => name.replace(/_([a-z])/g, (_, letter) => letter.toUpperCase());
  const signedFields = Object.entries(fields).filter(([name]) => name !== "chain" && name !== "witnesses");
  SIGNED_TYPES[signedType] = signedFields.map(([name, type]) => `${type.signedType} ${toCamelCase(name)}`).join(",");
  for (const [, { itemType }] of signedFields) if (itemType?.fields) addSignedType(itemType);
}
Object.values(TRANSACTION_SCHEMAS).forEach(addSignedType);

/** Returns the name of the kind with this number, or undefined if this release does not know it. */
export const findKindName = (kindNumber) => Object.keys(TRANSACTION_SCHEMAS).find((name) => BigInt(TRANSACTION_SCHEMAS[name].tag) === kindNumber);
