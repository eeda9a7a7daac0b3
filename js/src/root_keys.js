// Verifies a payee credential (`badge`) against the current keys of its bank's root account and
// credential signer, as reported by f+1 nodes. They also report the name of an admitted bank.

import { fromHex, toHex } from "./bytes.js";
import { withAbortableServers } from "./gather.js";
import { parseJson } from "./json.js";
import { Refused } from "./refused.js";
import { findPayeeBank, isBadgeSigned } from "./request.js";
import { OutcomeUnknown } from "./unknown.js";

/**
 * How long keys are cached. A bank's old keys may be trusted for this long after it replaces them.
 */
const CACHE_TTL_MS = 60_000;
/** How long to retry while nodes are catching up, and the interval between retries. */
const [RETRY_TIMEOUT_MS, RETRY_INTERVAL_MS] = [15_000, 500];
const ACCESS_DENIED_CODES = ["UNAUTHENTICATED", "FORBIDDEN"];

/** Returns a canonical string for a key set and threshold, for comparing responses. */
const formatKeySet = ({ keys, threshold, credentialSigner }) =>
  `${threshold} of ${keys.map(toHex).sort()}${credentialSigner ? ` or ${formatKeySet(credentialSigner)}` : ""}`;

const describeUnknownBank = (id) => ({ id, name: `participant ${id}` });

export class RootKeys {
  #cache = new Map();

  /** `needed` is the number of nodes whose responses must match. */
  constructor(network, nodes, needed) {
    Object.assign(this, { network, nodes, needed });
  }

  /**
   * Returns whether the bank's current keys have signed the request's credential. If too few nodes
   * report the keys, throws `OutcomeUnknown`, because an earlier call may have paid.
   */
  async haveSigned(request) {
    const bank = findPayeeBank(request, this.network) ?? describeUnknownBank(request.badge.bank);
    const now = Date.now();
    const cached = this.#cache.get(bank.id);
    if (
      cached &&
      now >= cached.fetchedAtMs &&
      now - cached.fetchedAtMs < CACHE_TTL_MS &&
      isBadgeSigned(request, cached.keySet, this.network)
    )
      return true;
    const keySet = await this.#fetchAgreedKeys(bank, now + RETRY_TIMEOUT_MS);
    this.#cache.set(bank.id, { fetchedAtMs: now, keySet });
    return isBadgeSigned(request, keySet, this.network);
  }

  /** Returns the name of an admitted bank. Throws `Refused` if the network has no such bank. */
  async fetchName(id) {
    const bank = describeUnknownBank(id);
    if (!this.#cache.has(id)) {
      const fetchedAtMs = Date.now();
      this.#cache.set(id, { fetchedAtMs, keySet: await this.#fetchAgreedKeys(bank, fetchedAtMs + RETRY_TIMEOUT_MS) });
    }
    return this.#cache.get(id).keySet.name ?? bank.name;
  }

  async #fetchAgreedKeys(bank, deadlineMs) {
    const responses = [];
    const errors = [];
    const queryForAgreement = async (node) => {
      const keySet = await fetchBankKeys(node, bank).catch((error) => {
        errors.push(error);
        throw error;
      });
      responses.push(formatKeySet(keySet) + (bank.keys ? "" : ` ${keySet.name}`));
      if (responses.filter((response) => response === responses.at(-1)).length < this.needed)
        throw new Error("not enough matching responses yet");
      return keySet;
    };
    const keySet = await withAbortableServers(this.nodes, (nodes) => Promise.any(nodes.map(queryForAgreement))).catch(
      () => null,
    );
    if (keySet !== null) return keySet;
    const missingCount = errors.filter(({ code }) => code === "BAD_REQUEST").length;
    if (!bank.keys && responses.length === 0 && missingCount >= this.needed)
      throw new Refused("BAD_FIELD", `the payee credential (badge) names bank ${bank.id}, which is not on this network`);
    const denials = errors.filter((error) => error instanceof Refused && ACCESS_DENIED_CODES.includes(error.code));
    if (denials.length >= this.needed) throw denials[0];
    if (errors.some(({ code }) => code === "NOT_READY") && Date.now() < deadlineMs) {
      await new Promise((resolve) => setTimeout(resolve, RETRY_INTERVAL_MS));
      return this.#fetchAgreedKeys(bank, deadlineMs);
    }
    const reason = errors.at(-1)?.message ?? "their responses differ";
    throw new OutcomeUnknown(
      `nothing was sent: too few nodes reported the current keys of ${bank.name} (${reason}); repeat the same call`,
    );
  }
}

/** Fetches a bank's keys from one node. */
async function fetchBankKeys(node, bank) {
  const { status, bytes } = await node("GET", `/v1/banks/${bank.id}/keys`, null);
  const body = parseJson(bytes);
  if (status !== 200 || !(body.get("threshold") >= 1))
    throw new Refused(String(body.get("code")), String(body.get("detail") ?? `HTTP ${status}`));
  const signer = body.get("credential_signer");
  const credentialSigner = signer?.get("threshold") >= 1 ? parseKeySet(signer) : null;
  return { ...parseKeySet(body), credentialSigner, name: body.get("name") };
}

const parseKeySet = (body) => ({ keys: body.get("keys").map((key) => fromHex(key)), threshold: body.get("threshold") });
