// Verifies a non-inclusion proof: a payment was never ordered with its account's authorization, and
// never can be (docs/reference/wire-formats.md, "Absences").
//
// The payment's digest covers its deadline, so it could appear only in that deadline's expiry
// window. The certified state shows that this window is closed and commits to its entries. Two
// adjacent entries show that the payment is not among them.

import { ascii, bigEndian, compare, concat, equal, toHex } from "./bytes.js";
import { isLater, undecodable } from "./document.js";
import { digestOf } from "./eip712.js";
import { fieldFault } from "./fields.js";
import { leafHash, verifyInclusion } from "./merkle.js";
import { expect } from "./refused.js";
import { CLOSED_WINDOW, WINDOWS_MARK } from "./shapes.js";
import { holds } from "./state.js";

const AUTHORISED = Uint8Array.of(1);
/** The length of account ‖ id ‖ digest, the prefix of an entry that identifies the payment. */
const NAME_BYTES = 84;

export function absenceSteps(absence, network) {
  const { transaction, digest, proof } = absence;
  if (isLater(transaction)) return [["transaction", () => expect(false, undecodable(transaction))]];
  const root = proof.block.result.state_root;
  const start = transaction.valid_until_ms - (transaction.valid_until_ms % network.genesis.parameters.window_ms);
  return [
    ["transaction", () => checkTransaction(absence, network)],
    ["identity", () => checkIdentity(transaction, digest, network)],
    ["closed", () => checkClosed(proof, root, start)],
    ["window", () => checkWindow(proof, root, start)],
    // The smallest possible entry that the payer authorized. Copies signed with other keys sort
    // before it, so they do not prevent the proof.
    ["absent", () => checkAbsent(proof, concat(transaction.account, transaction.id, digest, AUTHORISED))],
  ];
}

function checkTransaction({ version, transaction }, { chain, genesis }) {
  expect(version === 1n, `non-inclusion proof version ${version} is not supported`);
  expect(transaction.chain === chain, "the transaction is for another network");
  expect(transaction.lane === genesis.lane, "the transaction is for another lane");
  expect(transaction.witnesses.length === 0, "the transaction in a non-inclusion proof must not contain signatures");
  const fault = fieldFault(transaction);
  expect(fault === null, fault);
  return "the transaction's bytes are canonical and for this network";
}

function checkIdentity(transaction, digest, { separator }) {
  const own = equal(digestOf(separator, transaction), digest);
  expect(own, "the proof's digest does not match its transaction");
  return `digest ${toHex(digest)} covers the deadline, so the transaction could be ordered only until ${transaction.valid_until_ms}`;
}

function checkClosed({ mark, mark_proof: proof }, root, start) {
  const held = holds(root, ascii("windows"), WINDOWS_MARK.encode(mark), proof);
  expect(held, "the proof of the closed expiry windows does not match the state root");
  expect(start < mark.oldest_ms, "the deadline's expiry window was not closed yet");
  return `all expiry windows before ${mark.oldest_ms} are closed, including the deadline's, which starts at ${start}`;
}

function checkWindow({ window, window_proof: proof }, root, start) {
  const value = window === null ? null : CLOSED_WINDOW.encode(window);
  const held = holds(root, concat(ascii("window/"), bigEndian(start, 8)), value, proof);
  expect(held, "the proof of the expiry window's record does not match the state root");
  if (window === null) return "the expiry window has no record, so no transaction was ordered in it";
  return `the expiry window has ${window.count} entries under root ${toHex(window.root)}`;
}

function checkAbsent({ window, before, after }, place) {
  if (window === null) {
    expect(before === null && after === null, "the proof lists entries for an empty expiry window");
    return "the expiry window is empty and closed";
  }
  const first = before === null ? 0n : before.index + 1n;
  const last = after === null ? window.count : after.index;
  expect(first === last, "the two neighbouring entries are not adjacent");
  for (const neighbour of [before, after].filter((each) => each !== null)) {
    const { index, entry, path } = neighbour;
    const stands = verifyInclusion(leafHash(entry), index, window.count, path, window.root);
    expect(stands, "the Merkle path of a neighbouring entry is invalid");
  }
  const below = before === null || compare(before.entry, place) < 0;
  const above = after === null || compare(after.entry.subarray(0, NAME_BYTES), place.subarray(0, NAME_BYTES)) > 0;
  expect(below && above, "the digest does not sort between the two neighbouring entries");
  return `the digest is absent: it would sort between entries ${first - 1n} and ${last} of ${window.count}`;
}
