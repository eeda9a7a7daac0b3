// Checks the constraints between a transaction's fields that their types cannot express
// (docs/reference/wire-formats.md, section 3).

import { bytesEqual, compareBytes, encodeUtf8, toHex } from "./bytes.js";
import { findCalendarError, findClosingError } from "./calendar.js";
import { MAY_HOLD, MAY_QUEUE, isAuthorization, isDeal, isZero } from "./legs.js";
import { isValidName } from "./text.js";

const MEMBER_ID_MAX = 999n;
const AMOUNT_MAX = 2n ** 63n - 1n;
const DAY_MS = 86_400_000n;
const BLOCK_AMOUNT = 16n;
const SET_PRIORITY = 1n;
const BANK_NAME_BYTES_MAX = 192;
const ADMIT = 1n;
const APPOINT_ENDORSER = 12n;
const STATUS_ACTIONS = [2n, 3n, 4n, 5n, 6n];
const KEY_ACTIONS = [ADMIT, 7n, 9n, 13n];

/** Returns a message for the first violated constraint, or null if there is none. */
export function findFieldError(transaction) {
  switch (transaction.kind) {
    case "OPEN_ACCOUNT":
    case "REPLACE_KEYS":
      return findKeysError(transaction.keys, transaction.threshold);
    case "CHANGE_MEMBERS":
      return findMembersError(transaction);
    case "ACTIVATE_SPARE":
      return findCheckpointKeysError(transaction.checkpoint_keys, [transaction.spare]);
    case "RAISE_LEVEL":
      return findReadinessError(transaction.ready.map((statement) => statement.member));
    case "APPOINT":
      return findAppointmentError(transaction);
    case "SET_SIGNING_LIMITS":
      return findSigningLimitsError(transaction.limits);
    case "SET_LIMIT_SIGNERS":
      return isStrictlyAscending(transaction.keys, compareBytes) ? null : "keys must be unique and sorted in ascending order";
    case "CHANGE_BANK":
      return findBankChangeError(transaction) ?? findKeysError(transaction.keys, transaction.threshold);
    case "CHANGE":
      return findChangeError(transaction);
    case "CHANGE_POLICY":
      return findChangeError(transaction) ?? findPolicyError(transaction);
    case "LINK_CUSTOMER":
      if (isZero(transaction.customer)) return "the customer's pseudonym must not be all zeros";
      return isStrictlyAscending(transaction.holders, compareBytes)
        ? null
        : "holders must be unique and sorted in ascending order";
    case "RESTRICT":
      return findOrderError(transaction) ?? findRestrictionError(transaction);
    case "SEIZE":
      return findOrderError(transaction);
    case "INSTRUCTION":
      return findLegsError(transaction) ?? findPendingError(transaction);
    case "MANAGE_QUEUE":
      return transaction.priority && transaction.action !== SET_PRIORITY
        ? "priority must be 0 unless the action sets the priority"
        : null;
    case "SET_CALENDAR":
      return findCalendarError(transaction.days);
    case "EXTEND_DAY":
      return findClosingError(transaction);
    default:
      return null;
  }
}

function findBankChangeError({ action, name, keys, threshold, seed, endorser, replaces }) {
  const unusedFields = {
    name: name !== "" && action !== ADMIT,
    keys: keys.length > 0 && !KEY_ACTIONS.includes(action),
    seed: !isZero(seed) && action !== ADMIT,
    endorser: !isZero(endorser) && action !== APPOINT_ENDORSER,
    replaces: !isZero(replaces) && !STATUS_ACTIONS.includes(action),
  };
  const field = Object.keys(unusedFields).find((key) => unusedFields[key]);
  if (field !== undefined) return `this action does not use the field ${field}`;
  if (KEY_ACTIONS.includes(action) && !threshold) return "this action requires keys and a threshold of at least 1";
  if (action !== ADMIT) return null;
  if (name === "" || !isValidName(name)) return "the bank's name must be printable text with no leading or trailing space";
  return encodeUtf8(name).length > BANK_NAME_BYTES_MAX ? `the bank's name must be at most ${BANK_NAME_BYTES_MAX} bytes in UTF-8` : null;
}

function findKeysError(keys, threshold) {
  if (!isStrictlyAscending(keys, compareBytes)) return "keys must be sorted in ascending order, each key once";
  if (threshold > BigInt(keys.length)) {
    return `threshold ${threshold} exceeds the number of keys, ${keys.length}`;
  }
  return null;
}

const compareAssets = (left, right) => (left.asset < right.asset ? -1 : 1);

function findSigningLimitsError(limits) {
  if (!isStrictlyAscending(limits, compareAssets)) return "limits must be sorted by asset, with no duplicates";
  return limits.some((limit) => limit.per_payment_minor > limit.per_day_minor)
    ? "a limit per payment must not exceed the limit per 24 hours"
    : null;
}

function findAppointmentError({ deciders, two_above: dualApprovalLimits }) {
  if (!isStrictlyAscending(deciders, compareBytes)) return "deciders must be unique and sorted in ascending order";
  return isStrictlyAscending(dualApprovalLimits, compareAssets)
    ? null
    : "two_above must be sorted by asset, with no duplicates";
}

function findMembersError({ leaving, joining, spares, checkpoint_keys: keys }) {
  const idLists = [leaving, joining.map((entry) => entry.id), spares.map((entry) => entry.id)];
  const allIds = idLists.flat();
  if (allIds.length === 0) return "nobody leaves or joins, and no spare is approved";
  if (!idLists.every((ids) => isStrictlyAscending(ids, (left, right) => (left < right ? -1 : 1)))) {
    return "ids must ascend, each once";
  }
  if (new Set(allIds).size < allIds.length) return "an id stands in two lists";
  for (const entry of joining) {
    if (!isValidName(entry.name)) return `the name of member ${entry.id} has characters that do not show`;
  }
  const hasOversizedId = idLists[1].concat(idLists[2]).some((id) => id > MEMBER_ID_MAX);
  return hasOversizedId ? `a member's id is at most ${MEMBER_ID_MAX}` : findCheckpointKeysError(keys, idLists[1]);
}

function findCheckpointKeysError(keys, joiningIds) {
  const keysMatch =
    keys.length === joiningIds.length && keys.every(({ member }, index) => member === joiningIds[index]);
  if (keys.length === 0 || keysMatch) return null;
  return "there must be exactly one checkpoint key per joining validator, in the same order";
}

function findReadinessError(memberIds) {
  const isSorted = isStrictlyAscending(memberIds, (left, right) => (left < right ? -1 : 1));
  return isSorted ? null : "readiness statements must be sorted by validator id, with no duplicates";
}

function findChangeError(change) {
  const sortFields = { limits: ["rule", "asset", "tier"], tiers: ["holder"], assets: ["code"], roles: ["role"] };
  for (const [name, fields] of Object.entries(sortFields)) {
    if (!isStrictlyAscending(change[name], compareByFields(fields)))
      return `${name} must be unique and sorted in ascending order`;
  }
  for (const { role, after_ms: afterMs } of change.roles) {
    if (role === "successor" && afterMs < DAY_MS)
      return "a successor's waiting period (after_ms) must be at least one day";
    if (role !== "successor" && afterMs !== 0n) return `after_ms applies only to the successor role, not to ${role}`;
  }
  return null;
}

function findPolicyError({ for_bank: forBank, limits, tiers, assets, roles, limit_sets: limitSets }) {
  if (!isStrictlyAscending(limitSets, compareByFields(["asset", "tier", "holder"])))
    return "limit_sets must be unique and sorted by asset, tier and account";
  if (forBank && limits.length + tiers.length + assets.length > 0)
    return "a bank can change only its own limit rows and roles";
  if (forBank && limitSets.length + roles.length === 0) return "the bank's change has no limit rows and no roles";
  const hasMisplacedRows = limitSets.some(({ holder, tier }) => !isZero(holder) && (tier !== 0n || !forBank));
  return hasMisplacedRows ? "only a bank can set limit rows for an account, and their tier must be 0" : null;
}

function findOrderError({ by_authority: byAuthority, reference }) {
  return byAuthority && isZero(reference)
    ? "the freeze authority must give the hash of its order as the reference"
    : null;
}

function findRestrictionError({ add, lift, asset, amount_minor: amount, whole_customer: wholeCustomer }) {
  if (add & lift || !(add | lift))
    return "a restriction must add or lift at least one flag, and cannot do both to one flag";
  const blocksAmount = (add & BLOCK_AMOUNT) !== 0n;
  if ((asset !== "") !== blocksAmount || (amount !== 0n) !== blocksAmount)
    return "give an asset and an amount if, and only if, the restriction blocks an amount";
  return blocksAmount && wholeCustomer ? "an amount can be blocked on an account, but not on a customer" : null;
}

function findLegsError(instruction) {
  const { account, legs, capturer, request } = instruction;
  const ownLegs = legs.filter(({ debtor }) => bytesEqual(debtor, account));
  const countDistinct = (getKey) => new Set(legs.map(getKey)).size;
  if (ownLegs.length === 0 || countDistinct(({ debtor }) => toHex(debtor)) > 2)
    return "the sender must pay at least one leg, and at most one other account can pay";
  if (countDistinct(({ creditor, asset }) => toHex(creditor) + asset) < legs.length)
    return "a payee appears twice for one asset; combine those legs";
  const sumForAsset = (asset) => ownLegs.reduce((sum, leg) => sum + (leg.asset === asset ? leg.amount_minor : 0n), 0n);
  if (ownLegs.some(({ asset }) => sumForAsset(asset) > AMOUNT_MAX))
    return "the legs of one asset add up to more than the largest amount";
  if (isAuthorization(instruction) && legs.length > 1) return "an authorization must have exactly one leg";
  if (bytesEqual(capturer, account)) return "the payer cannot be the capturer of its own authorization";
  return isDeal(instruction) && isZero(request) ? "a deal must have a name" : null;
}

function findPendingError(instruction) {
  const {
    legs,
    options,
    settle_by_ms: settleByMs,
    earliest_ms: earliestMs,
    valid_until_ms: validUntilMs,
  } = instruction;
  const reservesFunds = isDeal(instruction) || isAuthorization(instruction);
  const mayQueue = options & MAY_QUEUE;
  if (reservesFunds && options) return "an authorization or deal cannot also be held for review or queued";
  if (mayQueue && legs.length > 1) return "a payment that may be queued must have exactly one leg";
  if (earliestMs && !(mayQueue && earliestMs <= settleByMs))
    return "earliest_ms requires a payment that may be queued, and must not exceed settle_by_ms";
  if (!settleByMs && (reservesFunds || mayQueue || options & MAY_HOLD))
    return "an instruction that can be pending must have a settle_by_ms";
  return settleByMs > validUntilMs + 30n * DAY_MS ? "settle_by_ms must be at most 30 days after valid_until_ms" : null;
}

/** Returns the ordering that compares these fields in turn. */
const compareByFields = (fields) => (left, right) => {
  const compareValues = (a, b) => (a instanceof Uint8Array ? compareBytes(a, b) : (a > b) - (a < b));
  return fields.map((field) => compareValues(left[field], right[field])).find((result) => result !== 0) ?? 0;
};

function isStrictlyAscending(items, comparator) {
  return items.every((item, index) => index === 0 || comparator(items[index - 1], item) < 0);
}
