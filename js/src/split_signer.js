// Verifies that the key which signed a split belongs to the request's payee. The payee credential
// names only the payee's account, so it could otherwise be combined with anyone's shares.

import { toHex } from "./bytes.js";
import { gatherResponses } from "./gather.js";
import { parseJson } from "./json.js";
import { Refused } from "./refused.js";
import { OutcomeUnknown } from "./unknown.js";

/**
 * Returns whether `requiredCount` nodes confirm the split's key, or true if the request has no split. If
 * too few nodes agree, throws `OutcomeUnknown`, because an earlier call may have paid.
 */
export async function isSplitSignedByPayee({ split, payee, key }, nodes, requiredCount) {
  if (split.length === 0) return true;
  const queryNode = async (node) => {
    const { status, bytes } = await node("GET", `/v1/accounts/${payee}/keys/${toHex(key)}`, null);
    const body = parseJson(bytes);
    if (status === 401 || status === 403) return new Refused(String(body.get("code")), String(body.get("detail")));
    return status === 200 ? body.get("is_current") : null;
  };
  let confirmations = 0;
  const hasAgreement = (responses, expected) =>
    responses.filter((response) => response === expected).length >= requiredCount;
  const responses = await gatherResponses(nodes, (node) => queryNode(node).catch(() => null), {
    conclusive: (response) => response === true && ++confirmations >= requiredCount,
    enough: (received) => hasAgreement(received, false),
  });
  if (hasAgreement(responses, true)) return true;
  if (hasAgreement(responses, false)) return false;
  const denials = responses.filter((response) => response instanceof Refused);
  if (denials.length >= requiredCount) throw denials[0];
  throw new OutcomeUnknown("nothing was sent: too few nodes confirmed the payee's key; repeat the same call");
}

export const unsignedSplitError = () =>
  new Refused(
    "BAD_SIGNATURE",
    "the split is not signed by a current key of the payee, so its shares could go to anyone. Unless you have already paid, ask the payee for a new request",
  );
