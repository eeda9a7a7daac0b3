// The package's face in a browser: nodes are asked by `fetch`, at addresses whose certificates the browser trusts.

import { Network } from "./network.js";

export { Network, OutcomeUnknown } from "./network.js";
export { Refused } from "./refused.js";
export { paymentVerdictOf as verdictOf } from "./verdict.js";

const ANSWER_MS = 30_000;

/** { genesis, nodes: [address], books: [address], token, secret or signer, account }: a way to the network for one payer. */
export async function open({ nodes, books = [], token, ...own }) {
  const way = (address) => asked(address, token);
  return new Network({ ...own, nodes: nodes.map(way), books: books.map(way) });
}

const asked = (address, token) => async (method, path, body) => {
  const headers = { Authorization: `Bearer ${token}`, ...(body === null ? {} : { "Content-Type": "application/json" }) };
  const answer = await fetch(address.replace(/\/$/, "") + path, { method, body, headers, credentials: "omit", signal: AbortSignal.timeout(ANSWER_MS) });
  return { status: answer.status, bytes: new Uint8Array(await answer.arrayBuffer()) };
};
