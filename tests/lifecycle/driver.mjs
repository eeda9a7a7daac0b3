// Calls the npm package for the test. Each input line is [account, method, ...arguments], and each
// output line is the result.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

const [module, folder, bank] = process.argv.slice(2);
const { open, verdictOf } = await import(module);
const genesis = readFileSync(`${folder}/genesis.json`);
const { secret } = await open(folder, { as: bank });

async function call([account, method, ...rest]) {
  const outcome = await (await open(folder, { as: bank, secret, account }))[method](...rest);
  const { ok, paid, status, reason } = verdictOf(Buffer.from(outcome.receipt), genesis);
  return { ...outcome, verdict: { ok, paid, status, reason } };
}

for await (const line of createInterface({ input: process.stdin })) {
  const result = await call(JSON.parse(line)).catch((error) => ({ error: error.stack }));
  console.log(JSON.stringify(result));
}
