// Verifies a proof file against a genesis file. The page, the npm package and the tests all use it.

import { decimalOf } from "./amounts.js";
import { toHex } from "./bytes.js";
import { genesisFromBytes, kindOf, proofFromBytes, recordFromBytes } from "./document.js";
import { paidLegsOf } from "./legs.js";
import { Refused } from "./refused.js";
import { EXIT_INTERIM, networkOf, verifyAbsence, verifyReceipt, verifyRecord } from "./verify.js";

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
 * `reserved`: it proves that the payer's funds were reserved as of its block.
 * `legs`: the amounts that it proves were paid.
 */
export function paymentVerdictOf(proofBytes, genesisBytes) {
  const verdict = verdictOf(proofBytes, genesisBytes);
  const genuine = verdict.ok === true;
  const legs = verdict.status === "SETTLED" ? paidIn(proofFromBytes(proofBytes, "receipt"), genesisFromBytes(genesisBytes)) : [];
  const answers = { paid: legs.length > 0, reserved: genuine && verdict.status === "HELD" };
  return { ...verdict, genuine, ok: genuine && verdict.exit_code !== EXIT_INTERIM, ...answers, legs };
}

function paidIn(receipt, genesis) {
  const shown = ({ debtor, creditor, asset, moved_minor: moved }) => ({
    payer: toHex(debtor),
    payee: toHex(creditor),
    amount: decimalOf({ genesis }, moved, asset),
    asset,
  });
  return paidLegsOf(receipt).filter((leg) => leg.own).map(shown);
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
