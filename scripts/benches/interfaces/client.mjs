// Reads one call per line, as [function, items], and prints the number of items that were paid.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const [bundle, account] = process.argv.slice(2);
const { open, verdictOf } = await import(bundle);
const alice = await open(".", { as: "alice", account });
const genesis = readFileSync("genesis.json");

const inTurn = (call) => (items) => Array.fromAsync(items, call);
const functions = {
  pay: inTurn((payment) => alice.pay(...payment)),
  payTogether: (payments) => Promise.all(payments.map((payment) => alice.pay(...payment))),
  payRequest: inTurn((request) => alice.payRequest(request)),
  verify: inTurn((file) => verdictOf(readFileSync(file), genesis)),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [name, items] = JSON.parse(line);
  const results = await functions[name](items);
  console.log(String(results.filter((result) => result.paid).length));
}
