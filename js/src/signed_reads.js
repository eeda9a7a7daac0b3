// Verifies the signatures that replace Merkle proofs on a confidential network
// (docs/reference/wire-formats.md, "Signed reads").

import { checkEpochStep, computeLink, getMembers } from "./blocks.js";
import { concatBytes, encodeAscii, sha256, toBigEndian } from "./bytes.js";
import { verifyVoteSignature } from "./keys.js";
import { NIL, packArrayHeader, packBinary } from "./msgpack.js";
import { assertProof } from "./refused.js";

/** Checks that a quorum signed a record's value after its block, which is already verified. */
export function checkRecordSigners(record, network) {
  const { key, value, block } = record;
  const contents = concatBytes(packArrayHeader(2), packBinary(key), value === null ? NIL : packBinary(value));
  const { height } = block.header;
  const link = computeLink(block.header, block.result);
  const statement = encodeMessage("record", network, toBigEndian(height, 8), link, sha256(contents));
  const description = value === null ? "no such record" : "exactly this record";
  return `${checkQuorumStatement(record, statement, network)} that the state after height ${height} contains ${description}`;
}

/** Checks that a quorum signed that a transaction was never ordered. The block is already verified. */
export function checkAbsenceSigners({ transaction, digest, proof }, network) {
  const { account, id, valid_until_ms: deadlineMs } = transaction;
  assertProof(proof.block.header.time_ms > deadlineMs, "the block is not later than the transaction's deadline");
  const statement = encodeMessage("absent", network, account, id, digest, toBigEndian(deadlineMs, 8));
  return `${checkQuorumStatement(proof, statement, network)} that the transaction was never ordered`;
}

const encodeMessage = (tag, { chain, genesis }, ...fields) =>
  concatBytes(encodeAscii(`tallystick/${tag}\0`), toBigEndian(chain, 8), toBigEndian(genesis.lane, 2), ...fields);

function checkQuorumStatement({ block, epoch_step: step, signatures }, statement, network) {
  const members = verifySignerSet(block, step, network);
  const signers = signatures.map(({ signer }) => signer);
  const isSorted = signers.every((signer, index) => index === 0 || signers[index - 1] < signer);
  assertProof(isSorted, "signers are not distinct and sorted");
  assertProof(signers.length >= members.quorum, `${signers.length} validators signed, but ${members.quorum} are required`);
  for (const { signer, epoch, read_key: readKey, key_signature: keySignature, signature } of signatures) {
    assertProof(epoch === members.epoch, `validator ${signer} signed in epoch ${epoch}, not in epoch ${members.epoch}`);
    assertProof(members.voteKeys.has(signer), `signer ${signer} is not a validator`);
    const keyMessage = encodeMessage("read-key", network, toBigEndian(epoch, 8), readKey);
    assertProof(
      verifyVoteSignature(members.voteKeys.get(signer), keyMessage, keySignature) &&
        verifyVoteSignature(readKey, statement, signature),
      `the signature of validator ${signer} is not valid`,
    );
  }
  return `validators ${signers.join(", ")} of epoch ${members.epoch} signed`;
}

/** Returns the validators of the block's epoch, or of the next one if `step` leads to it. */
function verifySignerSet(block, step, network) {
  const previous = block.epochs.at(-1) ?? null;
  if (step === null) return getMembers(previous, network);
  checkEpochStep(step, previous, network);
  network.trust.checkConsistency(step);
  assertProof(block.header.height <= step.header.height, "the block is later than the end of its epoch");
  return getMembers(step, network);
}
