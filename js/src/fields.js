// Checks the constraints between a transaction's fields that their types cannot express
// (docs/reference/wire-formats.md, section 3).

import { compare } from "./bytes.js";
import { isName } from "./text.js";

const MEMBER_ID_MAX = 999n;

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

function ascending(items, order) {
  return items.every((item, at) => at === 0 || order(items[at - 1], item) < 0);
}
