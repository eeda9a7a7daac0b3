// Describes a verified transaction as [label, text] rows for the web page. A valid proof may be for
// a different payment than the reader expects, so the rows name every party and amount.

import { toHex } from "./bytes.js";
import { dateText } from "./calendar.js";
import { isAuthorization, isDeal, isZero, paidLegsOf } from "./legs.js";
import { reasonOf } from "./reasons.js";
import { amountOf, labelFindings, sawIn } from "./values.js";

const RULINGS = { 1: "released", 2: "denied", 3: "cancelled" };
const ACTIONS = { 1: "release", 2: "deny", 3: "cancel", 4: "capture", 5: "void" };
const PRIORITIES = ["normal", "high", "urgent"];
const FLAGS = ["manual review", "no debits", "no credits", "closed", "blocked amount"];

export function instant(timeMs) {
  const date = new Date(Number(timeMs));
  return Number.isNaN(date.getTime()) ? `${timeMs} ms` : date.toISOString();
}

/** Returns the rows for a receipt or a non-inclusion proof. */
export function transactionFacts(proof, { assets }) {
  const { transaction, outcome, findings } = proof;
  const { kind, account, id } = transaction.account === undefined ? outcome : transaction;
  const amount = (minor, asset = transaction.asset) => amountOf(minor, asset, assets);
  const rows = [["kind", String(kind)], ["account", toHex(account)], ["id", toHex(id)]];
  const reason = reasonOf(outcome?.reason ?? null);
  const why = reason === null ? [] : [["reason", reason.sentence]];
  const legs = paidLegsOf(proof);
  if (legs.length === 0) return [...why, ...rows, ...(DETAILS[kind]?.(transaction, amount) ?? [])];
  // A finding does not name its asset.
  const [asset, ...others] = new Set(legs.filter((leg) => leg.own).map((leg) => leg.asset));
  const observed = (minor) => (others.length === 0 ? amount(minor, asset) : `${minor} minor units`);
  const shown = findings?.findings ?? outcome?.findings ?? [];
  const found = labelFindings(shown).map((label, index) => sawIn(shown[index], observed, label));
  const paid = kind === "INSTRUCTION" ? instruction(transaction, legs, amount) : payment(transaction, legs[0], amount);
  return [...why, ...paid, ...rows, ...found];
}

function payment(transaction, { debtor, creditor, amount_minor: signed, moved_minor: moved }, amount) {
  const part = moved === 0n || moved === signed ? [] : [["originally held", amount(signed)]];
  const seized = transaction.kind === "SEIZE" ? [["seized from", toHex(debtor)], grounds(transaction)] : [];
  return [["amount", amount(moved || signed)], ...part, ["creditor", toHex(creditor)], ...seized];
}

function instruction(transaction, legs, amount) {
  const deadline = transaction.settle_by_ms === 0n ? [] : [["settle by", instant(transaction.settle_by_ms)]];
  if (isAuthorization(transaction)) {
    const [{ creditor, asset, amount_minor: signed, moved_minor: moved }] = legs;
    const rest = moved === 0n || moved === signed ? [] : [["returned to the payer", amount(signed - moved, asset)]];
    return [
      ["form", "authorization"],
      ["captured", moved === 0n ? "nothing" : amount(moved, asset)],
      ["authorized", amount(signed, asset)],
      ...rest,
      ["creditor", toHex(creditor)],
      ["capturer", toHex(transaction.capturer)],
      ...deadline,
    ];
  }
  const settled = legs.some((leg) => leg.moved_minor > 0n);
  const state = (leg) => (!settled ? "not paid" : leg.own ? "paid" : "paid by the counterparty, which has its own receipt");
  const row = (leg, at) => [`leg ${at + 1}`, `${amount(leg.amount_minor, leg.asset)}: ${state(leg)}\nfrom ${toHex(leg.debtor)}\nto ${toHex(leg.creditor)}`];
  const form = isDeal(transaction) ? "one side of a deal" : legs.length > 1 ? "split payment" : "payment";
  return [["form", form], ...legs.map(row), ...deadline];
}

const grounds = ({ by_authority: ordered, reference }) => [
  ordered ? "order of the freeze authority" : "bank's reference",
  isZero(reference) ? "none" : toHex(reference),
];
const flags = (label, bits) => (bits === 0n ? [] : [[label, FLAGS.filter((_, at) => (bits >> BigInt(at)) & 1n).join(", ")]]);

/** The rows of the kinds that pay no account. Their receipts do not prove a payment. */
const DETAILS = {
  DECIDE: ({ payment: digest, creditor, verdict, amount_minor: minor }, amount) => [
    ["decision", RULINGS[verdict]],
    ["payment amount", amount(minor)],
    ["payee", toHex(creditor)],
    ["payment digest", toHex(digest)],
  ],
  RESOLVE: ({ action, payer, payment: digest, amount_minor: minor }, amount) => [
    ["action", `${ACTIONS[action]} ${amount(minor)}`],
    ["payer", toHex(payer)],
    ["payment digest", toHex(digest)],
    ["note", "This receipt does not prove a payment. The payment has its own receipt."],
  ],
  REDEEM: ({ amount_minor: minor }, amount) => [["amount to redeem", amount(minor)]],
  RESTRICT: (change, amount) => [
    [change.whole_customer ? "customer of account" : "restricted account", toHex(change.holder)],
    ...flags("adds", change.add),
    ...flags("lifts", change.lift),
    ...(change.amount_minor === 0n ? [] : [["blocked amount", amount(change.amount_minor)]]),
    grounds(change),
  ],
  MANAGE_QUEUE: ({ action, priority, payer, payment: digest }) => [
    ["action", { 1: `set the priority to ${PRIORITIES[priority]}`, 2: "move to the front", 3: "move to the end" }[action]],
    ["payer", toHex(payer)],
    ["payment digest", toHex(digest)],
  ],
  SET_CALENDAR: ({ asset, days }) => [["asset", asset], ["business days", days.map(({ date }) => dateText(date)).join(", ") || "none"]],
  EXTEND_DAY: (day) => [
    ["business day", `${dateText(day.date)}, ${day.asset}`],
    ["customer cut-off", instant(day.customer_cutoff_ms)],
    ["interbank cut-off", instant(day.interbank_cutoff_ms)],
    ["close", instant(day.close_ms)],
  ],
  REPLACE_SEED: ({ holder }) => [["new seed for account", toHex(holder)]],
  LINK_CUSTOMER: ({ customer, holders }) => [["customer", toHex(customer)], ["accounts", holders.map(toHex).join("\n")]],
  CHANGE_POLICY: ({ for_bank: own, limit_sets: sets }) => [
    ["policy of", own ? "the sender's bank" : "the network"],
    ...sets.map(({ asset, tier, holder, rows }) => [
      "limit rows",
      `${rows.length} for ${asset}, ${isZero(holder) ? `tier ${tier}` : `account ${toHex(holder)}`}`,
    ]),
  ],
};
