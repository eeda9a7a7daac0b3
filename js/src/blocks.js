// Checks of block headers, block hashes, quorum certificates and validator set changes.

import { bytesEqual, taggedHash, toHex } from "./bytes.js";
import { buildValidatorSet, checkCertificate } from "./members.js";
import { hashLeaf, verifyInclusion } from "./merkle.js";
import { assertProof } from "./refused.js";
import { EPOCH_MEMBERS, HEADER, RESULT } from "./shapes.js";

/** Returns the validator set that a change opens, or that of genesis for null. */
export const getMembers = (step, network) =>
  step === null ? network.members : buildValidatorSet(step.members.epoch, step.members.members, network.genesis.engine);

/** Checks that the validators whose epoch `previous` opened have certified the change `step`. */
export function checkEpochStep(step, previous, network) {
  const { header, result, certificate } = step;
  const members = getMembers(previous, network);
  checkHeader(header, network, members);
  assertProof(
    header.height > (previous?.header.height ?? 0n),
    `the last block of epoch ${members.epoch} is not after the end of the previous epoch`,
  );
  const commitsToMembers = bytesEqual(result.next_epoch, taggedHash("members", EPOCH_MEMBERS.encode(step.members)));
  assertProof(
    commitsToMembers && step.members.epoch === members.epoch + 1n,
    `the block that closes epoch ${members.epoch} names other members`,
  );
  assertProof(bytesEqual(computeLink(header, result), certificate.link), "the certificate is about another link");
  checkCommitCertificate(certificate, header, network, members);
}

const hashHeader = (header) => taggedHash("block", HEADER.encode(header));
export const computeLink = (header, result) =>
  taggedHash("link", hashHeader(header), taggedHash("result", RESULT.encode(result)));

export function checkHeader(header, { chain, genesis }, members) {
  assertProof(header.version === 1n, `header version ${header.version} is not known`);
  assertProof(header.chain === chain, "the block belongs to another network");
  assertProof(header.lane === genesis.lane, "the block belongs to another lane");
  assertProof(header.height >= 1n, "height 0 is the genesis document and has no header");
  assertProof(header.epoch === members.epoch, `the members of epoch ${header.epoch} are unknown`);
  return `the block is at height ${header.height} of network ${chain}, lane ${header.lane}`;
}

export function checkLink({ header, result, anchor, certificate }, network, members) {
  const link = computeLink(header, result);
  if (anchor === null) {
    assertProof(bytesEqual(link, certificate.link), "the certificate is about another link");
    return `the block hash ${toHex(link)} matches the quorum certificate`;
  }
  checkHeader(anchor.header, network, members);
  const anchorLink = computeLink(anchor.header, anchor.result);
  assertProof(bytesEqual(anchorLink, certificate.link), "the certificate is about another link");
  const { height: size, history_root: root } = anchor.header;
  assertProof(
    verifyInclusion(hashLeaf(link), header.height, size, anchor.path, root),
    "the later block's history does not lead to this block's link",
  );
  return `the block hash ${toHex(link)} is in the history tree certified at height ${size}`;
}

/** Checks that a quorum of `members` voted COMMIT for this header's epoch, height and parent. */
export function checkCommitCertificate(certificate, header, { chain, genesis }, members) {
  assertProof(certificate.phase === "COMMIT", "the certificate does not commit, it only prepares");
  assertProof(certificate.epoch === header.epoch, "the certificate is of another epoch");
  assertProof(certificate.height === header.height, "the certificate is of another height");
  assertProof(bytesEqual(certificate.parent_link, header.parent_link), "the certificate names another parent");
  checkCertificate(certificate, chain, genesis.lane, members);
  const signers = certificate.votes.map((vote) => vote.signer).join(", ");
  const quorumText = `${members.quorum} of ${members.count}`;
  return `validators ${signers} committed block ${header.height}; the quorum is ${quorumText}`;
}
