// Test driver for Node. Reads one JSON command per line from stdin and writes one JSON line for
// each. It does not access files or the network.
//
//   {"genesis": base64}                     selects the network for the following lines
//   {"genesis": base64, "trust": base64}    also selects its trust.json
//   {"receipt": base64}                     verifies a proof
//   {"receipt": base64, "flips": [[offset, byte] …]}   verifies copies with one byte changed
//   {"describe": base64}                    returns the rows that the page shows for a receipt
//   {"vote" | "spend": [key, message, signature]}  verifies a signature (all in hex)
//   {"reasons": true}                       returns the table of reason codes

import { createInterface } from "node:readline";

import { fromHex } from "./bytes.js";
import { parseGenesis, parseProof } from "./document.js";
import { buildTransactionRows } from "./facts.js";
import { verifySpendSignature, verifyVoteSignature } from "./keys.js";
import { REASONS } from "./reasons.js";
import { verifyProofFile, verifyProofForNetwork } from "./verdict.js";
import { deriveNetwork } from "./verify.js";

let genesis = null;
let trust = null;
let network = null;

function handleCommand(command) {
  if (command.genesis !== undefined) {
    genesis = Buffer.from(command.genesis, "base64");
    trust = command.trust === undefined ? null : Buffer.from(command.trust, "base64");
    network = null;
    return { genesis: genesis.length };
  }
  if (command.flips !== undefined) return verifyMutations(Buffer.from(command.receipt, "base64"), command.flips);
  if (command.receipt !== undefined) return verifyProofFile(Buffer.from(command.receipt, "base64"), genesis, trust);
  if (command.describe !== undefined) {
    return buildTransactionRows(parseProof(Buffer.from(command.describe, "base64"), "receipt"), parseGenesis(genesis));
  }
  if (command.vote !== undefined) return verifyVoteSignature(...command.vote.map(fromHex));
  if (command.spend !== undefined) return verifySpendSignature(...command.spend.map(fromHex));
  return Array.from(REASONS.values());
}

function verifyMutations(receipt, flips) {
  network ??= deriveNetwork(parseGenesis(genesis), trust);
  return flips.map(([offset, byte]) => {
    const mutated = new Uint8Array(receipt);
    mutated[offset] = byte;
    return summarizeVerdict(verifyProofForNetwork(network, mutated));
  });
}

/** Summarizes a result for comparison: the error code, or the last check's name and message. */
function summarizeVerdict(verdict) {
  if (verdict.refused !== undefined) return verdict.refused.code;
  const lastCheck = verdict.checks.at(-1);
  return [verdict.ok, lastCheck.name, lastCheck.sentence];
}

const bigIntReplacer = (_, value) => (typeof value === "bigint" ? Number(value) : value);

for await (const line of createInterface({ input: process.stdin })) {
  process.stdout.write(`${JSON.stringify(handleCommand(JSON.parse(line)), bigIntReplacer)}\n`);
}
