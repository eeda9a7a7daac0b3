// Verifies a proof against the genesis document, check by check (docs/reference/wire-formats.md, end of section
// 9).
//
// Each check reports its result in one sentence. Verification stops at the first failure, and the
// result then asserts nothing. Check names and messages are the same as those of
// `tallystick receipt verify`, so that tests can compare the two verifiers.

import { buildAbsenceSteps } from "./absence.js";
import { checkCommitCertificate, checkEpochStep, checkHeader, checkLink, getMembers } from "./blocks.js";
import { bytesEqual, compareBytes, concatBytes, taggedHash, toHex } from "./bytes.js";
import { encodeTransaction, isUndecoded, undecodableMessage } from "./document.js";
import { computeDomainSeparator, hashTransaction } from "./eip712.js";
import { findFieldError } from "./fields.js";
import { isLowS, verifySpendSignature } from "./keys.js";
import { findKindName } from "./kinds.js";
import { buildValidatorSet } from "./members.js";
import { computeRootFromPath, hashLeaf } from "./merkle.js";
import { packBinary, packInteger } from "./msgpack.js";
import { BYTES_ONLY_REASONS, INTERIM_REASONS, checkOutcome, encodeOutcome, wasOrderedEarlier } from "./outcome.js";
import { lookUpReason } from "./reasons.js";
import { Refused, assertProof } from "./refused.js";
import { GENESIS } from "./shapes.js";
import { checkRecordSigners } from "./signed_reads.js";
import { verifyStateProof } from "./state.js";
import { EPOCHS_PROVEN_MAX, EPOCHS_RECENT, Trust, getStartEpoch } from "./trust.js";

export const EXIT_VERIFIED = 0;
export const EXIT_NOT_VERIFIED = 1;
export const EXIT_INTERIM = 3;

const ASSURANCE_BY_ENGINE = { pbft: "BFT", raft: "CFT" };
const SUITE_SECP256K1_EIP712 = 0n;
const SIGNATURES_MAX = 10;

/**
 * Derives a network's hash, chain id and first validator set from its genesis document. Throws
 * `Refused(BAD_FIELD)` if the set is invalid. `trustFile` is the content of trust.json, or null.
 */
export function deriveNetwork(genesis, trustFile = null) {
  const hash = taggedHash("genesis", GENESIS.encode(genesis));
  const chainSeed = BigInt(`0x${toHex(taggedHash("chain-id", hash).subarray(0, 8))}`);
  const chain = 1n + (chainSeed % (2n ** 52n - 1n));
  const members = buildValidatorSet(0n, genesis.members, genesis.engine);
  const network = { genesis, hash, chain, members, separator: computeDomainSeparator(chain, hash) };
  return { ...network, trust: new Trust(network, trustFile) };
}

/**
 * Verifies a receipt. Returns { ok, exit_code, checks, assurance, height, time_ms, status, reason,
 * consumed }, where each check is { name, ok, sentence }.
 */
export function verifyReceipt(receipt, network) {
  const { status, reason } = receipt.outcome;
  const verdict = verifyBlockAndSteps(receipt.block, network, buildTransactionSteps(receipt, network));
  if (!verdict.ok) return verdict;
  const exitCode = INTERIM_REASONS.has(status) ? EXIT_INTERIM : EXIT_VERIFIED;
  const code = lookUpReason(reason)?.code ?? null;
  return { ...verdict, exit_code: exitCode, status, reason: code, consumed: !BYTES_ONLY_REASONS.includes(code) };
}

/** Verifies a non-inclusion proof. In the result, `status`, `reason` and `consumed` are null. */
export const verifyAbsence = (absence, network) =>
  verifyBlockAndSteps(absence.proof.block, network, buildAbsenceSteps(absence, network));

/** Verifies the value of one key in the state after a block, or that the key is absent. */
export function verifyRecord(record, network) {
  const { version, key, value, blind, state, block } = record;
  if (version === 2n) return verifyBlockAndSteps(block, network, [["signers", () => checkRecordSigners(record, network)]]);
  function checkState() {
    assertProof(
      value !== null || blind.every((byte) => byte === 0),
      "the blinding value must be zero for a record that does not exist",
    );
    const isProven = verifyStateProof(block.result.state_root, key, value, state, blind);
    assertProof(isProven, "the proof of this record does not match the state root");
    const description = value === null ? "contains no such record" : "contains exactly this record";
    return `the state after height ${block.header.height} ${description}`;
  }
  return verifyBlockAndSteps(block, network, [["state", checkState]]);
}

/** Verifies that a quorum certified `block`, and then runs the proof-specific `steps`. */
function verifyBlockAndSteps(block, network, steps) {
  const formStep = ["form", () => "every field has a valid type and is within its limits"];
  const checks = runSteps([formStep, ...buildBlockSteps(block, network), ...steps]);
  if (!checks.at(-1).ok) return { ok: false, exit_code: EXIT_NOT_VERIFIED, checks };
  const { height, time_ms } = block.header;
  const assurance = ASSURANCE_BY_ENGINE[network.genesis.engine];
  return { ok: true, exit_code: EXIT_VERIFIED, checks, assurance, height, time_ms, status: null, reason: null, consumed: null };
}

function runSteps(steps) {
  const checks = [];
  for (const [name, step] of steps) {
    try {
      checks.push({ name, ok: true, sentence: step() });
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      checks.push({ name, ok: false, sentence: error.detail });
      break;
    }
  }
  return checks;
}

// Block checks: the header is for this network, and a quorum certified its block hash or a later
// one.

function buildBlockSteps(block, network) {
  let members = network.members;
  const certifiedHeader = block.anchor === null ? block.header : block.anchor.header;

  function checkEpochChanges() {
    const { trust } = network;
    const startEpoch = getStartEpoch(block.epochs);
    assertProof(
      startEpoch === 0 || block.epochs.length === EPOCHS_RECENT,
      `a proof after epoch ${EPOCHS_PROVEN_MAX} must carry exactly the last ${EPOCHS_RECENT} validator set changes`,
    );
    let previous = trust.getStep(startEpoch);
    for (const step of block.epochs) {
      checkEpochStep(step, previous, network);
      trust.checkConsistency(step);
      previous = step;
    }
    if (startEpoch > 0) trust.extend(block.epochs.slice(trust.epoch - startEpoch));
    members = getMembers(previous, network);
    const changeCount = startEpoch + block.epochs.length;
    const validatorSet = `the validator set of epoch ${changeCount}`;
    if (changeCount === 0) return `${validatorSet} is derived from the genesis document`;
    return `${changeCount} certified changes lead from genesis to ${validatorSet}`;
  }

  function checkBlockCertificate() {
    const previousEndHeight = block.epochs.length === 0 ? 0n : block.epochs.at(-1).header.height;
    assertProof(block.header.height > previousEndHeight, "the block is older than its epoch");
    const message = checkCommitCertificate(block.certificate, certifiedHeader, network, members);
    network.trust.checkWithinEpoch(block.header);
    return message;
  }

  return [
    ["members", checkEpochChanges],
    ["header", () => checkHeader(block.header, network, members)],
    ["link", () => checkLink(block, network, members)],
    ["certificate", checkBlockCertificate],
  ];
}

// Receipt checks: the payer's transaction is in the block, with the outcome that the quorum signed.

function buildTransactionSteps(receipt, network) {
  const { transaction, outcome, block } = receipt;
  const bodyId = hashLeaf(encodeTransaction(transaction));
  const leaf = hashLeaf(encodeOutcome(outcome));
  const { header, result } = block;
  const orderedEarlier = wasOrderedEarlier(outcome);
  const contentSteps = isUndecoded(transaction)
    ? [
        ["transaction", () => checkUnknownKind(transaction, outcome, network)],
        ["identity", () => checkBodyId(bodyId, outcome)],
      ]
    : [
        ["transaction", () => checkTransaction(transaction, header, network, orderedEarlier)],
        ["identity", () => checkIdentity(transaction, bodyId, outcome, network)],
        ["signatures", () => checkSignatures(transaction.witnesses, outcome.digest)],
      ];
  return [
    ...contentSteps,
    ["ordered", () => checkOrdered(bodyId, receipt, orderedEarlier)],
    ["executed", () => checkMerklePath("outcome", leaf, outcome.index, receipt.outcome_path, result.receipts_root)],
    ["outcome", () => checkOutcome(receipt)],
  ];
}

function checkTransaction(transaction, header, { chain, genesis }, orderedEarlier) {
  assertProof(transaction.chain === chain, "the transaction is for another network");
  assertProof(transaction.lane === genesis.lane, "the transaction is for another lane");
  const fieldError = findFieldError(transaction);
  assertProof(fieldError === null, fieldError);
  // An earlier block ordered it, within its deadline.
  if (orderedEarlier) return "the transaction's bytes are canonical and for this network";
  const remainingMs = transaction.valid_until_ms - header.time_ms;
  assertProof(remainingMs >= 0n, "the transaction was ordered after its deadline");
  const maxValidityMs = genesis.parameters.max_validity_ms;
  assertProof(remainingMs <= maxValidityMs, "the transaction's deadline lay too far ahead when it was ordered");
  return "the transaction's bytes are canonical, for this network, and within its deadline";
}

/**
 * Checks a transaction of a kind from a later release, using only the prefix that all kinds share.
 */
function checkUnknownKind(transaction, { kind, account, id }, { chain, genesis }) {
  assertProof(findKindName(transaction.kind) === undefined, undecodableMessage(transaction));
  const raw = transaction.bytes;
  const mismatchMessage = "the transaction is for another network, or not the outcome's";
  assertProof(typeof kind === "bigint", mismatchMessage); // the outcome's kind has a name, so it is not the transaction's
  const arrayHeader = raw.subarray(0, raw[0] === 0xdc ? 3 : 1);
  const expectedPrefix = concatBytes(
    arrayHeader,
    packInteger(kind),
    packInteger(chain),
    packInteger(genesis.lane),
    packBinary(account),
    packBinary(id),
  );
  assertProof(bytesEqual(raw.subarray(0, expectedPrefix.length), expectedPrefix), mismatchMessage);
  return (
    `the transaction is for this network, and of kind ${kind}, which this release does not know:` +
    " only the validators that signed the block have checked its fields and signatures"
  );
}

function checkBodyId(bodyId, outcome) {
  assertProof(bytesEqual(bodyId, outcome.body_id), "the outcome is about other bytes");
  return "the transaction matches the outcome's body id";
}

function checkIdentity(transaction, bodyId, outcome, { separator }) {
  assertProof(bytesEqual(bodyId, outcome.body_id), "the outcome is about other bytes");
  const digest = hashTransaction(separator, transaction);
  assertProof(bytesEqual(digest, outcome.digest), "the outcome is about another digest");
  return `the transaction matches the outcome's body id and digest ${toHex(digest)}`;
}

function checkSignatures(witnesses, digest) {
  assertProof(witnesses.length > 0, "the transaction carries no signature");
  assertProof(witnesses.length <= SIGNATURES_MAX, "the transaction carries too many signatures");
  const isSorted = witnesses.every(({ key }, index) => index === 0 || compareBytes(witnesses[index - 1].key, key) < 0);
  assertProof(isSorted, "the signatures are not sorted by key, each key once");
  for (const { suite, key, signature } of witnesses) {
    assertProof(suite === SUITE_SECP256K1_EIP712, "the signature suite is not known");
    assertProof(isLowS(signature), "a signature is in high-s form");
    assertProof(verifySpendSignature(key, digest, signature), `the signature of key ${toHex(key)} is not genuine`);
  }
  return `signed by ${witnesses.map(({ key }) => toHex(key)).join(", ")}`;
}

/**
 * Checks that the block includes the transaction or, if it was held or queued earlier, has no path
 * for it.
 */
function checkOrdered(bodyId, { outcome, transaction_path: path, block }, orderedEarlier) {
  if (!orderedEarlier) return checkMerklePath("transaction", bodyId, outcome.index, path, block.header.tx_root);
  assertProof(path.length === 0, "the payment waited, so this block did not order it");
  return "the outcome refers to this transaction, which an earlier block ordered";
}

function checkMerklePath(leafKind, leaf, index, path, root) {
  const computedRoot = computeRootFromPath(leaf, index, path);
  assertProof(
    computedRoot !== null && bytesEqual(computedRoot, root),
    `the path does not lead from the ${leafKind} to the block's root`,
  );
  const tree = `the Merkle tree with root ${toHex(root)}`;
  return `the ${leafKind} is included at index ${index} of ${tree}`;
}
