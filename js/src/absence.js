// Verifies a non-inclusion proof: a payment was never ordered with its account's authorization, and
// never can be (docs/reference/wire-formats.md, "Absences").
//
// The payment's digest covers its deadline, so it could appear only in that deadline's expiry
// window. The certified state shows that this window is closed and commits to its entries. Two
// adjacent entries show that the payment is not among them. In version 2, a quorum signs that
// instead.

import { bytesEqual, compareBytes, concatBytes, encodeAscii, toBigEndian, toHex } from "./bytes.js";
import { isUndecoded, undecodableMessage } from "./document.js";
import { hashTransaction } from "./eip712.js";
import { findFieldError } from "./fields.js";
import { hashLeaf, verifyInclusion } from "./merkle.js";
import { assertProof } from "./refused.js";
import { CLOSED_WINDOW, WINDOWS_MARK } from "./shapes.js";
import { checkAbsenceSigners } from "./signed_reads.js";
import { verifyStateProof } from "./state.js";

const AUTHORISED = Uint8Array.of(1);
/** The length of account ‖ id ‖ digest, the prefix of an entry that identifies the payment. */
const PAYMENT_KEY_BYTES = 84;

export function buildAbsenceSteps(absence, network) {
  const { transaction, digest, proof } = absence;
  if (isUndecoded(transaction)) return [["transaction", () => assertProof(false, undecodableMessage(transaction))]];
  const commonSteps = [
    ["transaction", () => checkTransaction(absence, network)],
    ["identity", () => checkIdentity(transaction, digest, network)],
  ];
  if ("signatures" in proof) return [...commonSteps, ["signers", () => checkAbsenceSigners(absence, network)]];
  const stateRoot = proof.block.result.state_root;
  const windowStartMs =
    transaction.valid_until_ms - (transaction.valid_until_ms % network.genesis.parameters.window_ms);
  return [
    ...commonSteps,
    ["closed", () => checkWindowClosed(proof, stateRoot, windowStartMs)],
    ["window", () => checkWindowRecord(proof, stateRoot, windowStartMs)],
    // The smallest possible entry that the payer authorized. Copies signed with other keys sort
    // before it, so they do not prevent the proof.
    ["absent", () => checkAbsent(proof, concatBytes(transaction.account, transaction.id, digest, AUTHORISED))],
  ];
}

function checkTransaction({ version, transaction, proof }, { chain, genesis }) {
  assertProof(version === ("signatures" in proof ? 2n : 1n), `non-inclusion proof version ${version} is not supported`);
  assertProof(transaction.chain === chain, "the transaction is for another network");
  assertProof(transaction.lane === genesis.lane, "the transaction is for another lane");
  assertProof(
    transaction.witnesses.length === 0,
    "the transaction in a non-inclusion proof must not contain signatures",
  );
  const fieldError = findFieldError(transaction);
  assertProof(fieldError === null, fieldError);
  return "the transaction's bytes are canonical and for this network";
}

function checkIdentity(transaction, digest, { separator }) {
  const digestMatches = bytesEqual(hashTransaction(separator, transaction), digest);
  assertProof(digestMatches, "the proof's digest does not match its transaction");
  return `digest ${toHex(digest)} covers the deadline, so the transaction could be ordered only until ${transaction.valid_until_ms}`;
}

function checkWindowClosed({ mark, mark_proof: proof }, stateRoot, windowStartMs) {
  const isProven = verifyStateProof(stateRoot, encodeAscii("windows"), WINDOWS_MARK.encode(mark), proof);
  assertProof(isProven, "the proof of the closed expiry windows does not match the state root");
  assertProof(windowStartMs < mark.oldest_ms, "the deadline's expiry window was not closed yet");
  return `all expiry windows before ${mark.oldest_ms} are closed, including the deadline's, which starts at ${windowStartMs}`;
}

function checkWindowRecord({ window, window_proof: proof }, stateRoot, windowStartMs) {
  const encodedWindow = window === null ? null : CLOSED_WINDOW.encode(window);
  const isProven = verifyStateProof(
    stateRoot,
    concatBytes(encodeAscii("window/"), toBigEndian(windowStartMs, 8)),
    encodedWindow,
    proof,
  );
  assertProof(isProven, "the proof of the expiry window's record does not match the state root");
  if (window === null) return "the expiry window has no record, so no transaction was ordered in it";
  return `the expiry window has ${window.count} entries under root ${toHex(window.root)}`;
}

function checkAbsent({ window, before, after }, searchKey) {
  if (window === null) {
    assertProof(before === null && after === null, "the proof lists entries for an empty expiry window");
    return "the expiry window is empty and closed";
  }
  const gapStart = before === null ? 0n : before.index + 1n;
  const gapEnd = after === null ? window.count : after.index;
  assertProof(gapStart === gapEnd, "the two neighbouring entries are not adjacent");
  for (const neighbour of [before, after].filter((candidate) => candidate !== null)) {
    const { index, entry, path } = neighbour;
    const isIncluded = verifyInclusion(hashLeaf(entry), index, window.count, path, window.root);
    assertProof(isIncluded, "the Merkle path of a neighbouring entry is invalid");
  }
  const sortsAfterLeft = before === null || compareBytes(before.entry, searchKey) < 0;
  const sortsBeforeRight =
    after === null ||
    compareBytes(after.entry.subarray(0, PAYMENT_KEY_BYTES), searchKey.subarray(0, PAYMENT_KEY_BYTES)) > 0;
  assertProof(sortsAfterLeft && sortsBeforeRight, "the digest does not sort between the two neighbouring entries");
  return `the digest is absent: it would sort between entries ${gapStart - 1n} and ${gapEnd} of ${window.count}`;
}
