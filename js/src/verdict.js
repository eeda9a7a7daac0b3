// Verifies a proof file against a genesis file. The page, the npm package and the tests all use it.

import { formatDecimal } from "./amounts.js";
import { toHex } from "./bytes.js";
import { detectProofKind, parseGenesis, parseProof, parseRecord } from "./document.js";
import { getPaidLegs } from "./legs.js";
import { Refused } from "./refused.js";
import { EXIT_INTERIM, deriveNetwork, verifyAbsence, verifyReceipt, verifyRecord } from "./verify.js";

const VERIFIERS = { receipt: verifyReceipt, absence: verifyAbsence, record: verifyRecord };

/**
 * Returns the verification result from `verify.js`, or { refused: { file, code, detail } } if a
 * file cannot be parsed. `file` is "genesis", "trust", "receipt", "absence" or "record". Any error other
 * than `Refused` is a bug, and is thrown.
 */
export function verifyProofFile(proofBytes, genesisBytes, trustFile = null) {
  let network = parseOrRefuse("genesis", () => deriveNetwork(parseGenesis(genesisBytes)));
  if (network.refused === undefined && trustFile !== null)
    network = parseOrRefuse("trust", () => deriveNetwork(network.genesis, trustFile));
  return network.refused === undefined ? verifyProofForNetwork(network, proofBytes) : network;
}

/**
 * The npm package's `verdictOf`. `genuine`: the proof verifies. `ok`: it also states a final
 * result, so a held payment is not ok. `paid`: it proves a settled payment of a known kind.
 * `reserved`: it proves that the payer's funds were reserved as of its block.
 * `legs`: the amounts that it proves were paid.
 */
export function verifyPaymentProof(proofBytes, genesisBytes, trustFile = null) {
  const verdict = verifyProofFile(proofBytes, genesisBytes, trustFile);
  const genuine = verdict.ok === true;
  const legs =
    verdict.status === "SETTLED" ? listPaidLegs(parseProof(proofBytes, "receipt"), parseGenesis(genesisBytes)) : [];
  const paymentFlags = { paid: legs.length > 0, reserved: genuine && verdict.status === "HELD" };
  return { ...verdict, genuine, ok: genuine && verdict.exit_code !== EXIT_INTERIM, ...paymentFlags, legs };
}

function listPaidLegs(receipt, genesis) {
  const formatLeg = ({ debtor, creditor, asset, moved_minor: movedMinor }) => ({
    payer: toHex(debtor),
    payee: toHex(creditor),
    amount: formatDecimal({ genesis }, movedMinor, asset),
    asset,
  });
  return getPaidLegs(receipt)
    .filter((leg) => leg.own)
    .map(formatLeg);
}

/** Like `verifyProofFile`, for a network whose genesis file has already been parsed. */
export function verifyProofForNetwork(network, proofBytes) {
  const kind = detectProofKind(proofBytes);
  const proof = parseOrRefuse(kind, () => (kind === "record" ? parseRecord(proofBytes) : parseProof(proofBytes, kind)));
  return proof.refused === undefined ? VERIFIERS[kind](proof, network) : proof;
}

function parseOrRefuse(file, parse) {
  try {
    return parse();
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return { refused: { file, code: error.code, detail: error.detail } };
  }
}
