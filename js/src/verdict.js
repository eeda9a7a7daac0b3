// Verifies a proof file against a genesis file. The page, the npm package and the tests all use it.

import { genesisFromBytes, kindOf, proofFromBytes, recordFromBytes } from "./document.js";
import { Refused } from "./refused.js";
import { EXIT_INTERIM, networkOf, verifyAbsence, verifyReceipt, verifyRecord } from "./verify.js";

const MOVES_MONEY = ["ISSUE", "TRANSFER", "PAYMENT"];
const VERIFY = { receipt: verifyReceipt, absence: verifyAbsence, record: verifyRecord };

/**
 * Returns the verification result from `verify.js`, or { refused: { file, code, detail } } if a
 * file cannot be parsed. `file` is "genesis", "receipt", "absence" or "record". Any error other
 * than `Refused` is a bug, and is thrown.
 */
export function verdictOf(proofBytes, genesisBytes) {
  const network = readAs("genesis", () => networkOf(genesisFromBytes(genesisBytes)));
  return network.refused === undefined ? verdictIn(network, proofBytes) : network;
}

/**
 * The npm package's `verdictOf`. `genuine`: the proof verifies. `ok`: it also states a final
 * result, so a held payment is not ok. `paid`: it proves a settled payment of a known kind.
 */
export function paymentVerdictOf(proofBytes, genesisBytes) {
  const verdict = verdictOf(proofBytes, genesisBytes);
  const genuine = verdict.ok === true;
  const kind = () => proofFromBytes(proofBytes, "receipt").transaction.kind;
  const paid = verdict.status === "SETTLED" && MOVES_MONEY.includes(kind());
  return { ...verdict, genuine, ok: genuine && verdict.exit_code !== EXIT_INTERIM, paid };
}

/** Like `verdictOf`, for a network whose genesis file has already been parsed. */
export function verdictIn(network, proofBytes) {
  const kind = kindOf(proofBytes);
  const proof = readAs(kind, () => (kind === "record" ? recordFromBytes(proofBytes) : proofFromBytes(proofBytes, kind)));
  return proof.refused === undefined ? VERIFY[kind](proof, network) : proof;
}

function readAs(file, read) {
  try {
    return read();
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    return { refused: { file, code: error.code, detail: error.detail } };
  }
}
