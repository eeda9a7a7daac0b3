// The npm package's entry point for browsers. It reaches the nodes with `fetch`, so the browser
// must trust their certificates.

import { CLIENT_LEVEL } from "./kinds.js";
import { Network } from "./network.js";

export { Network, OutcomeUnknown } from "./network.js";
export { Refused } from "./refused.js";
export { paymentVerdictOf as verdictOf } from "./verdict.js";

const ANSWER_MS = 30_000;
/** States the level in a CORS-safelisted header. Earlier releases would fail the preflight for any new header. */
const ACCEPT = `*/*; tallystick-level=${CLIENT_LEVEL}`;

/**
 * Returns a `Network` client for one payer. The options are { genesis, nodes: [url], books: [url],
 * token, secret or signer, account }.
 */
export async function open({ nodes, books = [], token, ...own }) {
  const way = (address) => asked(address, token);
  return new Network({ ...own, nodes: nodes.map(way), books: books.map(way) });
}

const asked = (address, token) => async (method, path, body) => {
  const headers = { Accept: ACCEPT, Authorization: `Bearer ${token}`, ...(body === null ? {} : { "Content-Type": "application/json" }) };
  const answer = await fetch(address.replace(/\/$/, "") + path, { method, body, headers, credentials: "omit", signal: AbortSignal.timeout(ANSWER_MS) });
  return { status: answer.status, bytes: new Uint8Array(await answer.arrayBuffer()) };
};
