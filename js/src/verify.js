// Verifies a proof against the genesis document, check by check (docs/reference/wire-formats.md, end of section
// 9).
//
// Each check reports its result in one sentence. Verification stops at the first failure, and the
// result then asserts nothing. Check names and messages are the same as those of
// `tallystick receipt verify`, so that tests can compare the two verifiers.

import { absenceSteps } from "./absence.js";
import { compare, concat, equal, tagged, toHex } from "./bytes.js";
import { encodeTransaction, isLater, undecodable } from "./document.js";
import { digestOf, domainSeparator } from "./eip712.js";
import { fieldFault } from "./fields.js";
import { isLowS, verifySpend } from "./keys.js";
import { kindNamed } from "./kinds.js";
import { checkCertificate, memberSet } from "./members.js";
import { leafHash, rootOfPath, verifyInclusion } from "./merkle.js";
import { binary, integer } from "./msgpack.js";
import { BYTES_ONLY, WAITS_FOR, checkOutcome, encodeOutcome, endedLater } from "./outcome.js";
import { reasonOf } from "./reasons.js";
import { Refused, expect } from "./refused.js";
import { EPOCH_MEMBERS, GENESIS, HEADER, RESULT } from "./shapes.js";
import { holds } from "./state.js";

export const EXIT_VERIFIED = 0;
export const EXIT_NOT_VERIFIED = 1;
export const EXIT_INTERIM = 3;

const ASSURANCE = { pbft: "BFT", raft: "CFT" };
const SUITE_SECP256K1_EIP712 = 0n;
const SIGNATURES_MAX = 10;

/**
 * Derives a network's hash, chain id and first validator set from its genesis document. Throws
 * `Refused(BAD_FIELD)` if the set is invalid.
 */
export function networkOf(genesis) {
  const hash = tagged("genesis", GENESIS.encode(genesis));
  const number = BigInt(`0x${toHex(tagged("chain-id", hash).subarray(0, 8))}`);
  const chain = 1n + (number % (2n ** 52n - 1n));
  const members = memberSet(0n, genesis.members, genesis.engine);
  return { genesis, hash, chain, members, separator: domainSeparator(chain, hash) };
}

/**
 * Verifies a receipt. Returns { ok, exit_code, checks, assurance, height, time_ms, status, reason,
 * consumed }, where each check is { name, ok, sentence }.
 */
export function verifyReceipt(receipt, network) {
  const { status, reason } = receipt.outcome;
  const verdict = verdictOn(receipt.block, network, transactionSteps(receipt, network));
  if (!verdict.ok) return verdict;
  const exitCode = WAITS_FOR.has(status) ? EXIT_INTERIM : EXIT_VERIFIED;
  const code = reasonOf(reason)?.code ?? null;
  return { ...verdict, exit_code: exitCode, status, reason: code, consumed: !BYTES_ONLY.includes(code) };
}

/** Verifies a non-inclusion proof. In the result, `status`, `reason` and `consumed` are null. */
export const verifyAbsence = (absence, network) =>
  verdictOn(absence.proof.block, network, absenceSteps(absence, network));

/** Verifies the value of one key in the state after a block, or that the key is absent. */
export function verifyRecord({ key, value, blind, state, block }, network) {
  function stands() {
    expect(value !== null || blind.every((byte) => byte === 0), "the blinding value must be zero for a record that does not exist");
    const held = holds(block.result.state_root, key, value, state, blind);
    expect(held, "the proof of this record does not match the state root");
    const what = value === null ? "contains no such record" : "contains exactly this record";
    return `the state after height ${block.header.height} ${what}`;
  }
  return verdictOn(block, network, [["state", stands]]);
}

/** Verifies that a quorum certified `block`, and then runs the proof-specific `steps`. */
function verdictOn(block, network, steps) {
  const form = ["form", () => "every field is of its type and within its bounds"];
  const checks = run([form, ...blockSteps(block, network), ...steps]);
  if (!checks.at(-1).ok) return { ok: false, exit_code: EXIT_NOT_VERIFIED, checks };
  const { height, time_ms } = block.header;
  const assurance = ASSURANCE[network.genesis.engine];
  return { ok: true, exit_code: EXIT_VERIFIED, checks, assurance, height, time_ms, status: null, reason: null, consumed: null };
}

function run(steps) {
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

function blockSteps(block, network) {
  let members = network.members;
  const certified = block.anchor === null ? block.header : block.anchor.header;

  function walk() {
    let closed = 0n;
    for (const step of block.epochs) {
      const { header, result, certificate } = step;
      checkHeader(header, network, members);
      expect(header.height > closed, `the last block of epoch ${members.epoch} is not after the end of the previous epoch`);
      closed = header.height;
      const named = equal(result.next_epoch, tagged("members", EPOCH_MEMBERS.encode(step.members)));
      expect(
        named && step.members.epoch === members.epoch + 1n,
        `the block that closes epoch ${members.epoch} names other members`,
      );
      expect(equal(linkOf(header, result), certificate.link), "the certificate is about another link");
      checkSigned(certificate, header, network, members);
      members = memberSet(step.members.epoch, step.members.members, network.genesis.engine);
    }
    const changes = block.epochs.length;
    if (changes === 0) return "the members of epoch 0 follow from genesis";
    return `${changes} changes lead from genesis to the members of epoch ${changes}`;
  }

  function certificate() {
    const after = block.epochs.length === 0 ? 0n : block.epochs.at(-1).header.height;
    expect(block.header.height > after, "the block is older than its epoch");
    return checkSigned(block.certificate, certified, network, members);
  }

  return [
    ["members", walk],
    ["header", () => checkHeader(block.header, network, members)],
    ["link", () => checkLink(block, network, members)],
    ["certificate", certificate],
  ];
}

const blockHash = (header) => tagged("block", HEADER.encode(header));
const linkOf = (header, result) => tagged("link", blockHash(header), tagged("result", RESULT.encode(result)));

function checkHeader(header, { chain, genesis }, members) {
  expect(header.version === 1n, `header version ${header.version} is not known`);
  expect(header.chain === chain, "the block belongs to another network");
  expect(header.lane === genesis.lane, "the block belongs to another lane");
  expect(header.height >= 1n, "height 0 is the genesis document and has no header");
  expect(header.epoch === members.epoch, `the members of epoch ${header.epoch} are unknown`);
  return `the block is height ${header.height} of network ${chain}, lane ${header.lane}`;
}

function checkLink({ header, result, anchor, certificate }, network, members) {
  const link = linkOf(header, result);
  if (anchor === null) {
    expect(equal(link, certificate.link), "the certificate is about another link");
    return `header and result give link ${toHex(link)}, which the certificate names`;
  }
  checkHeader(anchor.header, network, members);
  const signed = linkOf(anchor.header, anchor.result);
  expect(equal(signed, certificate.link), "the certificate is about another link");
  const { height: size, history_root: root } = anchor.header;
  expect(
    verifyInclusion(leafHash(link), header.height, size, anchor.path, root),
    "the later block's history does not lead to this block's link",
  );
  return `link ${toHex(link)} stands in the history that height ${size} signs`;
}

/** Checks that a quorum of `members` voted COMMIT for this header's epoch, height and parent. */
function checkSigned(certificate, header, { chain, genesis }, members) {
  expect(certificate.phase === "COMMIT", "the certificate does not commit, it only prepares");
  expect(certificate.epoch === header.epoch, "the certificate is of another epoch");
  expect(certificate.height === header.height, "the certificate is of another height");
  expect(equal(certificate.parent_link, header.parent_link), "the certificate names another parent");
  checkCertificate(certificate, chain, genesis.lane, members);
  const signers = certificate.votes.map((vote) => vote.signer).join(", ");
  const need = `${members.quorum} of ${members.count}`;
  return `members ${signers} signed to commit height ${header.height}; ${need} are needed`;
}

// Receipt checks: the payer's transaction is in the block, with the outcome that the quorum signed.

function transactionSteps(receipt, network) {
  const { transaction, outcome, block } = receipt;
  const bodyId = leafHash(encodeTransaction(transaction));
  const leaf = leafHash(encodeOutcome(outcome));
  const { header, result } = block;
  const waited = endedLater(outcome);
  const about = isLater(transaction)
    ? [
        ["transaction", () => checkLater(transaction, outcome, network)],
        ["identity", () => checkBytes(bodyId, outcome)],
      ]
    : [
        ["transaction", () => checkNetwork(transaction, header, network, waited)],
        ["identity", () => checkIdentity(transaction, bodyId, outcome, network)],
        ["signatures", () => checkSignatures(transaction.witnesses, outcome.digest)],
      ];
  return [
    ...about,
    ["ordered", () => checkOrdered(bodyId, receipt, waited)],
    ["executed", () => checkPath("outcome", leaf, outcome.index, receipt.outcome_path, result.receipts_root)],
    ["outcome", () => checkOutcome(receipt)],
  ];
}

function checkNetwork(transaction, header, { chain, genesis }, waited) {
  expect(transaction.chain === chain, "the transaction is for another network");
  expect(transaction.lane === genesis.lane, "the transaction is for another lane");
  const fault = fieldFault(transaction);
  expect(fault === null, fault);
  // An earlier block ordered it, within its deadline.
  if (waited) return "the transaction's bytes are canonical and for this network";
  const ahead = transaction.valid_until_ms - header.time_ms;
  expect(ahead >= 0n, "the transaction was ordered after its deadline");
  const longest = genesis.parameters.max_validity_ms;
  expect(ahead <= longest, "the transaction's deadline lay too far ahead when it was ordered");
  return "the transaction's bytes are canonical, for this network, and within its deadline";
}

/**
 * Checks a transaction of a kind from a later release, using only the prefix that all kinds share.
 */
function checkLater(transaction, { kind, account, id }, { chain, genesis }) {
  expect(kindNamed(transaction.kind) === undefined, undecodable(transaction));
  const raw = transaction.bytes;
  const foreign = "the transaction is for another network, or not the outcome's";
  expect(typeof kind === "bigint", foreign); // the outcome's kind has a name, so it is not the transaction's
  const head = raw.subarray(0, raw[0] === 0xdc ? 3 : 1);
  const start = concat(head, integer(kind), integer(chain), integer(genesis.lane), binary(account), binary(id));
  expect(equal(raw.subarray(0, start.length), start), foreign);
  return (
    `the transaction is for this network, and of kind ${kind}, which this release does not know:` +
    " its fields and signatures are not judged here, only by the members who signed the block"
  );
}

function checkBytes(bodyId, outcome) {
  expect(equal(bodyId, outcome.body_id), "the outcome is about other bytes");
  return "the bytes give the outcome's body id";
}

function checkIdentity(transaction, bodyId, outcome, { separator }) {
  expect(equal(bodyId, outcome.body_id), "the outcome is about other bytes");
  const digest = digestOf(separator, transaction);
  expect(equal(digest, outcome.digest), "the outcome is about another digest");
  return `the bytes give the outcome's body id and digest ${toHex(digest)}`;
}

function checkSignatures(witnesses, digest) {
  expect(witnesses.length > 0, "the transaction carries no signature");
  expect(witnesses.length <= SIGNATURES_MAX, "the transaction carries too many signatures");
  const ascending = witnesses.every(({ key }, at) => at === 0 || compare(witnesses[at - 1].key, key) < 0);
  expect(ascending, "the signatures are not sorted by key, each key once");
  for (const { suite, key, signature } of witnesses) {
    expect(suite === SUITE_SECP256K1_EIP712, "the signature suite is not known");
    expect(isLowS(signature), "a signature is in high-s form");
    expect(verifySpend(key, digest, signature), `the signature of key ${toHex(key)} is not genuine`);
  }
  return `signed by ${witnesses.map(({ key }) => toHex(key)).join(", ")}`;
}

/**
 * Checks that the block includes the transaction or, if it was held or queued earlier, has no path
 * for it.
 */
function checkOrdered(bodyId, { outcome, transaction_path: path, block }, waited) {
  if (!waited) return checkPath("transaction", bodyId, outcome.index, path, block.header.tx_root);
  expect(path.length === 0, "the payment waited, so this block did not order it");
  return "an earlier block ordered these bytes, which the outcome names";
}

function checkPath(what, leaf, index, path, root) {
  const ledTo = rootOfPath(leaf, index, path);
  expect(ledTo !== null && equal(ledTo, root), `the path does not lead from the ${what} to the block's root`);
  return `the ${what} stands at index ${index} under root ${toHex(root)}`;
}
