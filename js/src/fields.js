// Checks the constraints between a transaction's fields that their types cannot express
// (docs/reference/wire-formats.md, section 3).

import { compare, equal, toHex } from "./bytes.js";
import { calendarFault, closingFault } from "./calendar.js";
import { MAY_HOLD, MAY_QUEUE, isAuthorization, isDeal, isZero } from "./legs.js";
import { isName } from "./text.js";

const MEMBER_ID_MAX = 999n;
const AMOUNT_MAX = 2n ** 63n - 1n;
const DAY_MS = 86_400_000n;
const BLOCK_AMOUNT = 16n;
const SET_PRIORITY = 1n;

/** Returns a message for the first violated constraint, or null if there is none. */
export function fieldFault(transaction) {
  switch (transaction.kind) {
    case "OPEN_ACCOUNT":
    case "REPLACE_KEYS":
      return keysFault(transaction.keys, transaction.threshold);
    case "CHANGE_MEMBERS":
      return membersFault(transaction);
    case "ACTIVATE_SPARE":
      return checkpointKeysFault(transaction.checkpoint_keys, [transaction.spare]);
    case "RAISE_LEVEL":
      return readyFault(transaction.ready.map((each) => each.member));
    case "APPOINT":
      return appointmentFault(transaction);
    case "CHANGE":
      return changeFault(transaction);
    case "CHANGE_POLICY":
      return changeFault(transaction) ?? policyFault(transaction);
    case "LINK_CUSTOMER":
      if (isZero(transaction.customer)) return "the customer's pseudonym must not be all zeros";
      return ascending(transaction.holders, compare) ? null : "holders must be unique and sorted in ascending order";
    case "RESTRICT":
      return orderFault(transaction) ?? restrictionFault(transaction);
    case "SEIZE":
      return orderFault(transaction);
    case "INSTRUCTION":
      return legsFault(transaction) ?? pendingFault(transaction);
    case "MANAGE_QUEUE":
      return transaction.priority && transaction.action !== SET_PRIORITY ? "priority must be 0 unless the action sets the priority" : null;
    case "SET_CALENDAR":
      return calendarFault(transaction.days);
    case "EXTEND_DAY":
      return closingFault(transaction);
    default:
      return null;
  }
}

function keysFault(keys, threshold) {
  if (!ascending(keys, compare)) return "keys must be sorted in ascending order, each key once";
  if (threshold > BigInt(keys.length)) {
    return `threshold ${threshold} exceeds the number of keys, ${keys.length}`;
  }
  return null;
}

function appointmentFault({ deciders, two_above: above }) {
  if (!ascending(deciders, compare)) return "deciders must be unique and sorted in ascending order";
  const order = (left, right) => (left.asset < right.asset ? -1 : 1);
  return ascending(above, order) ? null : "two_above must be sorted by asset, with no duplicates";
}

function membersFault({ leaving, joining, spares, checkpoint_keys: keys }) {
  const lists = [leaving, joining.map((entry) => entry.id), spares.map((entry) => entry.id)];
  const all = lists.flat();
  if (all.length === 0) return "nobody leaves or joins, and no spare is approved";
  if (!lists.every((ids) => ascending(ids, (left, right) => (left < right ? -1 : 1)))) {
    return "ids must ascend, each once";
  }
  if (new Set(all).size < all.length) return "an id stands in two lists";
  for (const entry of joining) {
    if (!isName(entry.name)) return `the name of member ${entry.id} has characters that do not show`;
  }
  const tooLarge = lists[1].concat(lists[2]).some((id) => id > MEMBER_ID_MAX);
  return tooLarge ? `a member's id is at most ${MEMBER_ID_MAX}` : checkpointKeysFault(keys, lists[1]);
}

function checkpointKeysFault(keys, joining) {
  const each = keys.length === joining.length && keys.every(({ member }, at) => member === joining[at]);
  if (keys.length === 0 || each) return null;
  return "there must be exactly one checkpoint key per joining validator, in the same order";
}

function readyFault(members) {
  const good = ascending(members, (left, right) => (left < right ? -1 : 1));
  return good ? null : "readiness statements must be sorted by validator id, with no duplicates";
}

function changeFault(change) {
  const keys = { limits: ["rule", "asset", "tier"], tiers: ["holder"], assets: ["code"], roles: ["role"] };
  for (const [name, fields] of Object.entries(keys)) {
    if (!ascending(change[name], by(fields))) return `${name} must be unique and sorted in ascending order`;
  }
  for (const { role, after_ms: after } of change.roles) {
    if (role === "successor" && after < DAY_MS) return "a successor's waiting period (after_ms) must be at least one day";
    if (role !== "successor" && after !== 0n) return `after_ms applies only to the successor role, not to ${role}`;
  }
  return null;
}

function policyFault({ for_bank: forBank, limits, tiers, assets, roles, limit_sets: sets }) {
  if (!ascending(sets, by(["asset", "tier", "holder"]))) return "limit_sets must be unique and sorted by asset, tier and account";
  if (forBank && limits.length + tiers.length + assets.length > 0) return "a bank can change only its own limit rows and roles";
  if (forBank && sets.length + roles.length === 0) return "the bank's change has no limit rows and no roles";
  const misplaced = sets.some(({ holder, tier }) => !isZero(holder) && (tier !== 0n || !forBank));
  return misplaced ? "only a bank can set limit rows for an account, and their tier must be 0" : null;
}

function orderFault({ by_authority: ordered, reference }) {
  return ordered && isZero(reference) ? "the freeze authority must give the hash of its order as the reference" : null;
}

function restrictionFault({ add, lift, asset, amount_minor: amount, whole_customer: whole }) {
  if (add & lift || !(add | lift)) return "a restriction must add or lift at least one flag, and cannot do both to one flag";
  const blocks = (add & BLOCK_AMOUNT) !== 0n;
  if ((asset !== "") !== blocks || (amount !== 0n) !== blocks) return "give an asset and an amount if, and only if, the restriction blocks an amount";
  return blocks && whole ? "an amount can be blocked on an account, but not on a customer" : null;
}

function legsFault(instruction) {
  const { account, legs, capturer, request } = instruction;
  const own = legs.filter(({ debtor }) => equal(debtor, account));
  const distinct = (key) => new Set(legs.map(key)).size;
  if (own.length === 0 || distinct(({ debtor }) => toHex(debtor)) > 2) return "the sender must pay at least one leg, and at most one other account can pay";
  if (distinct(({ creditor, asset }) => toHex(creditor) + asset) < legs.length) return "a payee appears twice for one asset; combine those legs";
  const total = (asset) => own.reduce((sum, leg) => sum + (leg.asset === asset ? leg.amount_minor : 0n), 0n);
  if (own.some(({ asset }) => total(asset) > AMOUNT_MAX)) return "the legs of one asset add up to more than the largest amount";
  if (isAuthorization(instruction) && legs.length > 1) return "an authorization must have exactly one leg";
  if (equal(capturer, account)) return "the payer cannot be the capturer of its own authorization";
  return isDeal(instruction) && isZero(request) ? "a deal must have a name" : null;
}

function pendingFault(instruction) {
  const { legs, options, settle_by_ms: settleBy, earliest_ms: earliest, valid_until_ms: validUntil } = instruction;
  const reserves = isDeal(instruction) || isAuthorization(instruction);
  const queues = options & MAY_QUEUE;
  if (reserves && options) return "an authorization or deal cannot also be held for review or queued";
  if (queues && legs.length > 1) return "a payment that may be queued must have exactly one leg";
  if (earliest && !(queues && earliest <= settleBy)) return "earliest_ms requires a payment that may be queued, and must not exceed settle_by_ms";
  if (!settleBy && (reserves || queues || options & MAY_HOLD)) return "an instruction that can be pending must have a settle_by_ms";
  return settleBy > validUntil + 30n * DAY_MS ? "settle_by_ms must be at most 30 days after valid_until_ms" : null;
}

/** Returns the ordering that compares these fields in turn. */
const by = (fields) => (left, right) => {
  const order = (one, two) => (one instanceof Uint8Array ? compare(one, two) : (one > two) - (one < two));
  return fields.map((field) => order(left[field], right[field])).find((each) => each !== 0) ?? 0;
};

function ascending(items, order) {
  return items.every((item, at) => at === 0 || order(items[at - 1], item) < 0);
}
