// Validator sets and the verification of quorum certificates (docs/reference/wire-formats.md, sections 6 to 8).

import { concatBytes, encodeAscii, toBigEndian } from "./bytes.js";
import { verifyVoteSignature } from "./keys.js";
import { Refused } from "./refused.js";

const PHASES = { PREPARE: 1, COMMIT: 2 };

/**
 * Returns an epoch's validator set as { epoch, count, quorum, voteKeys }, where `voteKeys` maps ids
 * to keys. Throws `Refused(BAD_FIELD)` for duplicate ids or keys.
 */
export function buildValidatorSet(epoch, members, engine) {
  const voteKeys = new Map(members.map((member) => [member.id, member.vote_key]));
  const count = members.length;
  if (voteKeys.size !== count) throw new Refused("BAD_FIELD", "two members share an id");
  if (new Set(Array.from(voteKeys.values(), String)).size !== count) {
    throw new Refused("BAD_FIELD", "two members share a vote key");
  }
  const quorum = engine === "pbft" ? Math.ceil((2 * count) / 3) : Math.floor(count / 2) + 1;
  return { epoch, count, quorum, voteKeys };
}

/**
 * Throws `Refused(BAD_CERTIFICATE)` unless a quorum of distinct validators signed and every
 * signature is valid.
 */
export function checkCertificate(certificate, chain, lane, validators) {
  const reject = (detail) => {
    throw new Refused("BAD_CERTIFICATE", detail);
  };
  const { votes } = certificate;
  const isSorted = votes.every((vote, index) => index === 0 || votes[index - 1].signer < vote.signer);
  if (!isSorted) reject("signers are not distinct and sorted");
  if (votes.length < validators.quorum) reject("fewer votes than a quorum");
  const message = encodeVoteMessage(certificate, chain, lane);
  for (const { signer, signature } of votes) {
    const key = validators.voteKeys.get(signer);
    if (key === undefined) reject(`signer ${signer} is not a member`);
    if (!verifyVoteSignature(key, message, signature)) reject(`the signature of member ${signer} is not genuine`);
  }
}

function encodeVoteMessage({ phase, epoch, view, height, link, parent_link }, chain, lane) {
  return concatBytes(
    encodeAscii("tallystick/vote\0"),
    toBigEndian(chain, 8),
    toBigEndian(lane, 2),
    toBigEndian(epoch, 8),
    toBigEndian(view, 8),
    toBigEndian(height, 8),
    toBigEndian(PHASES[phase], 1),
    link,
    parent_link,
  );
}
