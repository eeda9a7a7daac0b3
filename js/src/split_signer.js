// Verifies that the key which signed a split belongs to the request's payee. The payee credential
// names only the payee's account, so it could otherwise be combined with anyone's shares.

import { toHex } from "./bytes.js";
import { gather } from "./gather.js";
import { parse } from "./json.js";
import { Refused } from "./refused.js";
import { OutcomeUnknown } from "./unknown.js";

/**
 * Returns whether `needed` nodes confirm the split's key, or true if the request has no split. If
 * too few nodes agree, throws `OutcomeUnknown`, because an earlier call may have paid.
 */
export async function isPayeesSplit({ split, payee, key }, nodes, needed) {
  if (split.length === 0) return true;
  const ask = async (node) => {
    const { status, bytes } = await node("GET", `/v1/accounts/${payee}/keys/${toHex(key)}`, null);
    const said = parse(bytes);
    if (status === 401 || status === 403) return new Refused(String(said.get("code")), String(said.get("detail")));
    return status === 200 ? said.get("is_current") : null;
  };
  let confirmed = 0;
  const agree = (answers, wanted) => answers.filter((each) => each === wanted).length >= needed;
  const answers = await gather(nodes, (node) => ask(node).catch(() => null), {
    conclusive: (answer) => answer === true && ++confirmed >= needed,
    enough: (all) => agree(all, false),
  });
  if (agree(answers, true)) return true;
  if (agree(answers, false)) return false;
  const denials = answers.filter((each) => each instanceof Refused);
  if (denials.length >= needed) throw denials[0];
  throw new OutcomeUnknown("nothing was sent: too few nodes confirmed the payee's key; repeat the same call");
}

export const notPayeesSplit = () =>
  new Refused(
    "BAD_SIGNATURE",
    "the split is not signed by a current key of the payee, so its shares could go to anyone. Unless you have already paid, ask the payee for a new request",
  );
