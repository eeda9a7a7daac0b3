// Verifies a payee credential (`badge`) against the current root keys of its bank, as reported by
// f+1 nodes.

import { fromHex, toHex } from "./bytes.js";
import { abandoning } from "./gather.js";
import { parse } from "./json.js";
import { Refused } from "./refused.js";
import { bankOf, isSigned } from "./request.js";
import { OutcomeUnknown } from "./unknown.js";

/**
 * How long keys are cached. A bank's old keys may be trusted for this long after it replaces them.
 */
const REMEMBERED_MS = 60_000;
/** How long to retry while nodes are catching up, and the interval between retries. */
const [PATIENCE_MS, PAUSE_MS] = [15_000, 500];
/** The result for a node whose release does not have the endpoint. */
const TOO_OLD = "too old";
const DENIED = ["UNAUTHENTICATED", "FORBIDDEN"];

/** Returns a canonical string for a key set and threshold, for comparing responses. */
const named = ({ keys, threshold }) => `${threshold} of ${keys.map(toHex).sort()}`;

export class RootKeys {
  #remembered = new Map();

  /** `needed` is the number of nodes whose responses must match. */
  constructor(network, nodes, needed) {
    Object.assign(this, { network, nodes, needed });
  }

  /**
   * Returns whether the bank's current keys have signed the request's credential. If too few nodes
   * report the keys, throws `OutcomeUnknown`, because an earlier call may have paid.
   */
  async haveSigned(request) {
    const bank = bankOf(request, this.network);
    const now = Date.now();
    const known = this.#remembered.get(bank.id);
    if (known && now >= known.at && now - known.at < REMEMBERED_MS && isSigned(request, known.root, this.network)) return true;
    const root = await this.#asked(bank, now + PATIENCE_MS);
    this.#remembered.set(bank.id, { at: now, root });
    return isSigned(request, root, this.network);
  }

  async #asked(bank, untilMs) {
    const said = [];
    const errors = [];
    const agreed = async (node) => {
      const root = await told(node, bank).catch((error) => {
        errors.push(error);
        throw error;
      });
      said.push(root === TOO_OLD ? root : named(root));
      if (root === TOO_OLD || said.filter((each) => each === said.at(-1)).length < this.needed) throw new Error("not enough matching responses yet");
      return root;
    };
    const root = await abandoning(this.nodes, (nodes) => Promise.any(nodes.map(agreed))).catch(() => null);
    if (root !== null) return root;
    // Nodes of an older release cannot report keys. Fall back to the genesis keys, unless any node
    // reports different ones.
    if (said.length >= this.needed && said.every((each) => each === TOO_OLD || each === named(bank))) return bank;
    const denials = errors.filter((each) => each instanceof Refused && DENIED.includes(each.code));
    if (denials.length >= this.needed) throw denials[0];
    if (errors.some(({ code }) => code === "NOT_READY") && Date.now() < untilMs) {
      await new Promise((resolve) => setTimeout(resolve, PAUSE_MS));
      return this.#asked(bank, untilMs);
    }
    const why = errors.at(-1)?.message ?? "their responses differ";
    throw new OutcomeUnknown(`nothing was sent: too few nodes reported the current keys of ${bank.name} (${why}); repeat the same call`);
  }
}

/** Fetches a bank's keys from one node. */
async function told(node, bank) {
  const { status, bytes } = await node("GET", `/v1/banks/${bank.id}/keys`, null);
  if (status === 404) return TOO_OLD;
  const said = parse(bytes);
  if (status !== 200 || !(said.get("threshold") >= 1)) throw new Refused(String(said.get("code")), String(said.get("detail") ?? `HTTP ${status}`));
  return { keys: said.get("keys").map((key) => fromHex(key)), threshold: said.get("threshold") };
}
