// Describes a verified transaction as [label, text] rows for the web page. A valid proof may be for
// a different payment than the reader expects, so the rows name every party and amount.

import { toHex } from "./bytes.js";
import { END_DATE, formatDate } from "./calendar.js";
import { getPaidLegs, isAuthorization, isDeal, isZero } from "./legs.js";
import { lookUpReason } from "./reasons.js";
import { buildFindingRow, formatAmount, labelFindings } from "./values.js";

const DECISION_LABELS = { 1: "released", 2: "denied", 3: "cancelled" };
const ACTION_LABELS = { 1: "release", 2: "deny", 3: "cancel", 4: "capture", 5: "void" };
const PRIORITY_LABELS = ["normal", "high", "urgent"];
const FLAG_LABELS = ["manual review", "no debits", "no credits", "closed", "blocked amount"];

export function formatTimestamp(timeMs) {
  const date = new Date(Number(timeMs));
  return Number.isNaN(date.getTime()) ? `${timeMs} ms` : date.toISOString();
}

/** Returns the rows for a receipt or a non-inclusion proof. */
export function buildTransactionRows(proof, { assets }) {
  const { transaction, outcome, findings } = proof;
  const { kind, account, id } = transaction.account === undefined ? outcome : transaction;
  const formatMinor = (amountMinor, asset = transaction.asset) => formatAmount(amountMinor, asset, assets);
  const rows = [
    ["kind", String(kind)],
    ["account", toHex(account)],
    ["id", toHex(id)],
  ];
  const reason = lookUpReason(outcome?.reason ?? null);
  const reasonRows = reason === null ? [] : [["reason", reason.sentence]];
  const legs = getPaidLegs(proof);
  if (legs.length === 0)
    return [...reasonRows, ...rows, ...(DETAIL_ROW_BUILDERS[kind]?.(transaction, formatMinor) ?? [])];
  // A finding does not name its asset.
  const [asset, ...otherAssets] = new Set(legs.filter((leg) => leg.own).map((leg) => leg.asset));
  const formatObserved = (amountMinor) =>
    otherAssets.length === 0 ? formatMinor(amountMinor, asset) : `${amountMinor} minor units`;
  const disclosedFindings = findings?.findings ?? outcome?.findings ?? [];
  const findingRows = labelFindings(disclosedFindings).map((label, index) =>
    buildFindingRow(disclosedFindings[index], formatObserved, label),
  );
  const paymentRows =
    kind === "INSTRUCTION"
      ? buildInstructionRows(transaction, legs, formatMinor)
      : buildPaymentRows(transaction, legs[0], formatMinor);
  return [...reasonRows, ...paymentRows, ...rows, ...findingRows];
}

function buildPaymentRows(
  transaction,
  { debtor, creditor, amount_minor: signedMinor, moved_minor: movedMinor },
  formatMinor,
) {
  const partialRows =
    movedMinor === 0n || movedMinor === signedMinor ? [] : [["originally held", formatMinor(signedMinor)]];
  const seizureRows =
    transaction.kind === "SEIZE" ? [["seized from", toHex(debtor)], buildReferenceRow(transaction)] : [];
  return [
    ["amount", formatMinor(movedMinor || signedMinor)],
    ...partialRows,
    ["creditor", toHex(creditor)],
    ...seizureRows,
  ];
}

function buildInstructionRows(transaction, legs, formatMinor) {
  const deadlineRows =
    transaction.settle_by_ms === 0n ? [] : [["settle by", formatTimestamp(transaction.settle_by_ms)]];
  if (isAuthorization(transaction)) {
    const [{ creditor, asset, amount_minor: signedMinor, moved_minor: movedMinor }] = legs;
    const returnedRows =
      movedMinor === 0n || movedMinor === signedMinor
        ? []
        : [["returned to the payer", formatMinor(signedMinor - movedMinor, asset)]];
    return [
      ["form", "authorization"],
      ["captured", movedMinor === 0n ? "nothing" : formatMinor(movedMinor, asset)],
      ["authorized", formatMinor(signedMinor, asset)],
      ...returnedRows,
      ["creditor", toHex(creditor)],
      ["capturer", toHex(transaction.capturer)],
      ...deadlineRows,
    ];
  }
  const isSettled = legs.some((leg) => leg.moved_minor > 0n);
  const describeLegStatus = (leg) =>
    !isSettled ? "not paid" : leg.own ? "paid" : "paid by the counterparty, which has its own receipt";
  const buildLegRow = (leg, index) => [
    `leg ${index + 1}`,
    `${formatMinor(leg.amount_minor, leg.asset)}: ${describeLegStatus(leg)}\nfrom ${toHex(leg.debtor)}\nto ${toHex(leg.creditor)}`,
  ];
  const form = isDeal(transaction) ? "one side of a deal" : legs.length > 1 ? "split payment" : "payment";
  return [["form", form], ...legs.map(buildLegRow), ...deadlineRows];
}

const buildReferenceRow = ({ by_authority: byAuthority, reference }) => [
  byAuthority ? "order of the freeze authority" : "bank's reference",
  isZero(reference) ? "none" : toHex(reference),
];
const buildFlagRows = (label, bits) =>
  bits === 0n ? [] : [[label, FLAG_LABELS.filter((_, index) => (bits >> BigInt(index)) & 1n).join(", ")]];

const BANK_ACTION_LABELS = {
  1: "admit the bank",
  2: "suspend the bank",
  3: "reinstate the bank",
  4: "start the bank's departure",
  5: "cancel the bank's departure",
  6: "remove the bank permanently",
  7: "propose new root keys",
  8: "withdraw the proposed root keys",
  9: "install the proposed root keys",
  10: "object to any recovery of the root keys",
  11: "withdraw the objection to a recovery",
  12: "appoint the endorser of a recovery",
  13: "endorse the proposed root keys",
};
const APPOINT_ENDORSER = 12;

function buildBankChangeRows({ action, bank, name, keys, threshold, endorser }) {
  const keyRows =
    keys.length === 0 ? [] : [[`root keys (${threshold} of ${keys.length} must sign)`, keys.map(toHex).join("\n")]];
  const endorserRows =
    Number(action) === APPOINT_ENDORSER ? [["endorser", isZero(endorser) ? "none" : toHex(endorser)]] : [];
  return [
    ["action", BANK_ACTION_LABELS[action]],
    ["bank", name === "" ? `participant ${bank}` : `${name} (participant ${bank})`],
    ...keyRows,
    ...endorserRows,
  ];
}

/** The rows of the kinds that pay no account. Their receipts do not prove a payment. */
const DETAIL_ROW_BUILDERS = {
  DECIDE: ({ payment: digest, creditor, verdict, amount_minor: amountMinor }, formatMinor) => [
    ["decision", DECISION_LABELS[verdict]],
    ["payment amount", formatMinor(amountMinor)],
    ["payee", toHex(creditor)],
    ["payment digest", toHex(digest)],
  ],
  RESOLVE: ({ action, payer, payment: digest, amount_minor: amountMinor }, formatMinor) => [
    ["action", `${ACTION_LABELS[action]} ${formatMinor(amountMinor)}`],
    ["payer", toHex(payer)],
    ["payment digest", toHex(digest)],
    ["note", "This receipt does not prove a payment. The payment has its own receipt."],
  ],
  REDEEM: ({ amount_minor: amountMinor }, formatMinor) => [["amount to redeem", formatMinor(amountMinor)]],
  RESTRICT: (restriction, formatMinor) => [
    [restriction.whole_customer ? "customer of account" : "restricted account", toHex(restriction.holder)],
    ...buildFlagRows("adds", restriction.add),
    ...buildFlagRows("lifts", restriction.lift),
    ...(restriction.amount_minor === 0n ? [] : [["blocked amount", formatMinor(restriction.amount_minor)]]),
    buildReferenceRow(restriction),
  ],
  MANAGE_QUEUE: ({ action, priority, payer, payment: digest }) => [
    [
      "action",
      { 1: `set the priority to ${PRIORITY_LABELS[priority]}`, 2: "move to the front", 3: "move to the end" }[action],
    ],
    ["payer", toHex(payer)],
    ["payment digest", toHex(digest)],
  ],
  SET_CALENDAR: ({ asset, days }) => {
    const dates = days.map(({ date }) => formatDate(date));
    return [
      ["asset", asset],
      ["business days", dates.filter((date) => date !== END_DATE).join(", ") || "none"],
      ["afterwards", dates.includes(END_DATE) ? "closed until the calendar is renewed" : "settles around the clock"],
    ];
  },
  EXTEND_DAY: (day) => [
    ["business day", `${formatDate(day.date)}, ${day.asset}`],
    ["customer cut-off", formatTimestamp(day.customer_cutoff_ms)],
    ["interbank cut-off", formatTimestamp(day.interbank_cutoff_ms)],
    ["close", formatTimestamp(day.close_ms)],
  ],
  REPLACE_SEED: ({ holder }) => [["new seed for account", toHex(holder)]],
  SET_SIGNING_LIMITS: ({ limits }, formatMinor) =>
    limits.length === 0
      ? [["one key alone can pay", "nothing"]]
      : limits.map(({ asset, per_payment_minor: perPayment, per_day_minor: perDay }) => [
          `one key alone can pay in ${asset}`,
          `${formatMinor(perPayment, asset)} per payment, ${formatMinor(perDay, asset)} in 24 hours`,
        ]),
  SET_LIMIT_SIGNERS: ({ keys }) => [["keys that can pay alone", keys.map(toHex).join("\n") || "every key of the account"]],
  UNLINK_CUSTOMER: ({ holder }) => [["unlinked account", toHex(holder)]],
  CHANGE_BANK: buildBankChangeRows,
  CHANGE_ASSET: ({ asset, issuer, supply_cap_minor: capMinor }, formatMinor) => [
    ["asset", asset],
    ["issuer", `participant ${issuer}`],
    ["supply cap", formatMinor(capMinor)],
  ],
  LINK_CUSTOMER: ({ customer, holders }) => [
    ["customer", toHex(customer)],
    ["accounts", holders.map(toHex).join("\n")],
  ],
  CHANGE_POLICY: ({ for_bank: forBank, limit_sets: limitSets }) => [
    ["policy of", forBank ? "the sender's bank" : "the network"],
    ...limitSets.map(({ asset, tier, holder, rows }) => [
      "limit rows",
      `${rows.length} for ${asset}, ${isZero(holder) ? `tier ${tier}` : `account ${toHex(holder)}`}`,
    ]),
  ],
};
