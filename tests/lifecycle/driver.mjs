// Calls the npm package for the test. Each input line is [bank, account, method, ...arguments], and
// each output line is the result.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const module = process.argv[2];
const sites = JSON.parse(process.argv[3]);
const { open, verdictOf } = await import(module);
const secrets = new Map();

async function call([bank, account, method, ...rest]) {
  const [folder, as] = sites[bank];
  const genesis = readFileSync(`${folder}/genesis.json`);
  if (method === "verdictOf") {
    const { genuine, status, reason, legs, paid, reserved } = verdictOf(Buffer.from(rest[0]), genesis);
    return { genuine, status, reason, legs, paid, reserved };
  }
  if (!secrets.has(bank)) secrets.set(bank, (await open(folder, { as, account })).secret);
  const network = await open(folder, { as, secret: secrets.get(bank), account });
  const outcome = await network[method](...rest);
  const { ok, paid, reserved, status, reason } = verdictOf(Buffer.from(outcome.receipt), genesis);
  return { ...outcome, verdict: { ok, paid, reserved, status, reason } };
}

for await (const line of createInterface({ input: process.stdin })) {
  const result = await call(JSON.parse(line)).catch((error) => ({ error: error.stack }));
  console.log(JSON.stringify(result));
}
