// Test driver for Node. Reads one JSON command per line from stdin and writes one JSON line for
// each. It does not access files or the network.
//
//   {"genesis": base64}                     selects the network for the following lines
//   {"receipt": base64}                     verifies a proof
//   {"receipt": base64, "flips": [[at, byte] …]}   verifies copies with one byte changed
//   {"vote" | "spend": [key, message, signature]}  verifies a signature (all in hex)
//   {"reasons": true}                       returns the table of reason codes

import { createInterface } from "node:readline";

import { fromHex } from "./bytes.js";
import { genesisFromBytes } from "./document.js";
import { verifySpend, verifyVote } from "./keys.js";
import { REASONS } from "./reasons.js";
import { verdictIn, verdictOf } from "./verdict.js";
import { networkOf } from "./verify.js";

let genesis = null;
let network = null;

function answer(line) {
  if (line.genesis !== undefined) {
    genesis = Buffer.from(line.genesis, "base64");
    network = null;
    return { genesis: genesis.length };
  }
  if (line.flips !== undefined) return flipped(Buffer.from(line.receipt, "base64"), line.flips);
  if (line.receipt !== undefined) return verdictOf(Buffer.from(line.receipt, "base64"), genesis);
  if (line.vote !== undefined) return verifyVote(...line.vote.map(fromHex));
  if (line.spend !== undefined) return verifySpend(...line.spend.map(fromHex));
  return Array.from(REASONS.values());
}

function flipped(receipt, flips) {
  network ??= networkOf(genesisFromBytes(genesis));
  return flips.map(([at, byte]) => {
    const changed = Uint8Array.from(receipt);
    changed[at] = byte;
    return short(verdictIn(network, changed));
  });
}

/** Summarizes a result for comparison: the error code, or the last check's name and message. */
function short(verdict) {
  if (verdict.refused !== undefined) return verdict.refused.code;
  const last = verdict.checks.at(-1);
  return [verdict.ok, last.name, last.sentence];
}

const plain = (_, value) => (typeof value === "bigint" ? Number(value) : value);

for await (const line of createInterface({ input: process.stdin })) {
  process.stdout.write(`${JSON.stringify(answer(JSON.parse(line)), plain)}\n`);
}
