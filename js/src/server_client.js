// Submits one account's transactions to the nodes, and looks up their outcomes at the nodes and the
// books service. Every outcome that it returns has a verified receipt.

import { formatDecimal } from "./amounts.js";
import { bytesEqual, encodeUtf8, toHex } from "./bytes.js";
import { encodeTransaction, parseProof } from "./document.js";
import { gatherResponses, hedgeRequests } from "./gather.js";
import { parseJson, stringifyJson } from "./json.js";
import { getPaidLegs, isAuthorization } from "./legs.js";
import { LevelGuard } from "./level_guard.js";
import { Refused } from "./refused.js";
import { getStartEpoch } from "./trust.js";
import { OutcomeUnknown } from "./unknown.js";
import { verifyReceipt } from "./verify.js";

const PAYMENT_KINDS = ["TRANSFER", "PAYMENT", "INSTRUCTION"];
const UNAUTHORISED_REASONS = ["UNKNOWN_ACCOUNT", "WRONG_KEYS"];
const ID_NOT_CONSUMED_REASONS = [...UNAUTHORISED_REASONS, "ID_TAKEN"];
/**
 * HTTP statuses that guarantee that the node accepted nothing. After any other status, it may have.
 */
const NOT_ACCEPTED_STATUSES = [400, 401, 403, 413, 429];
/**
 * Lookup results other than a receipt: never used, possibly used in a pruned block, used in a
 * pruned block, and no valid response.
 */
const [UNUSED, PRUNED, USED, NO_RESPONSE] = ["never", "pruned", "used", "silent"];
/** The pauses before each further round over the nodes, by the code of a temporary refusal. */
const RETRY_DELAYS_MS = new Map([
  ["OVERLOADED", [250, 500, 1_000]],
  ["QUOTA_SPENT", Array(30).fill(1_000)], // a quota is per second
]);

/** Posts one transaction, with its payee credential unless that is null. */
function postTransaction(node, raw, payeeCredential) {
  const credentials = payeeCredential === null ? {} : { payee_credentials: [payeeCredential] };
  return node("POST", "/v1/transactions", JSON.stringify({ transactions: [raw], wait: "final", ...credentials }));
}

export class ServerClient {
  #levelGuard;

  /** `needed`: how many nodes must agree where there is no proof. */
  constructor({ network, nodes, books, account, needed, onTrustChange = null }) {
    Object.assign(this, { network, nodes, books, account, needed, onTrustChange });
    this.#levelGuard = new LevelGuard(nodes, needed);
  }

  /**
   * Submits the same bytes to one node after another until one returns the receipt. Throws
   * `Refused` only if the network's protocol level is too low, or if f+1 nodes refuse them and no
   * node may have accepted them. While nodes are overloaded or the caller's quota is spent, they are
   * all tried again for a limited time. `payeeCredential` is text or null.
   */
  async submit(raw, transaction, digest, payeeCredential = null) {
    await this.#levelGuard.check(transaction);
    let lastErrorMessage = "too few nodes responded";
    let refusals = [];
    let mayBeAccepted = false;
    const submitTo = async (node) => {
      try {
        const { status, bytes } = await postTransaction(node, raw, payeeCredential);
        const response = parseJson(bytes);
        const result = response.get("results")?.[0];
        if (result?.get("receipt")) return await this.#verifyOutcome(result.get("receipt"), transaction, { digest, raw });
        const code = String(result?.get("reason") ?? response.get("code") ?? status);
        if (code === "ID_ALREADY_USED") {
          mayBeAccepted = true;
          return await this.#checkReportedId(transaction.id);
        }
        const detail = String(result?.get("detail") ?? response.get("detail") ?? "");
        if (result?.get("state") === "refused" || NOT_ACCEPTED_STATUSES.includes(status) || code === "NOT_READY")
          refusals.push(new Refused(code, detail));
        else mayBeAccepted = true;
        lastErrorMessage = detail || lastErrorMessage;
      } catch (error) {
        if (error instanceof OutcomeUnknown) throw error;
        if (error.sent !== false) mayBeAccepted = true;
        lastErrorMessage = error.message;
      }
      return null;
    };
    let outcome = await hedgeRequests(this.nodes, submitTo);
    for (let round = 0; outcome === null; round++) {
      const delayMs = refusals.map(({ code }) => RETRY_DELAYS_MS.get(code)?.[round]).find(Boolean);
      if (delayMs === undefined) break;
      await new Promise((resolve) => setTimeout(resolve, delayMs));
      refusals = [];
      outcome = await hedgeRequests(this.nodes, submitTo);
    }
    if (outcome !== null) return outcome;
    if (mayBeAccepted || refusals.length < this.needed)
      throw new OutcomeUnknown(`the outcome is not known yet (${lastErrorMessage}); repeat the same call`);
    throw refusals[0];
  }

  /**
   * Looks up an id that a node has refused as already used. Returns its outcome, or null if that
   * report is refuted. Otherwise throws, because the next node may lack the id and pay again.
   */
  #checkReportedId(id) {
    return this.lookUp(id, { forEver: true }).catch(() => {
      throw new OutcomeUnknown("a node reports that this id was already used, so this payment may have been made; do not pay with a new id");
    });
  }

  /** Verifies a receipt, after fetching the validator set changes that it needs and does not carry. */
  async #verifyReceipt(proof) {
    const { trust } = this.network;
    const knownEpoch = trust.epoch;
    await trust.fetchSteps(this.nodes, getStartEpoch(proof.block.epochs));
    const verdict = verifyReceipt(proof, this.network);
    try {
      if (trust.epoch > knownEpoch) await this.onTrustChange?.(trust.toText());
    } catch {
      // The outcome must still be reported. The next client fetches the changes again.
    }
    return verdict;
  }

  /**
   * Verifies a receipt for this account and id, and returns its outcome. `sent` holds the submitted
   * digest and bytes, or is null to accept any transaction with the id.
   */
  async #verifyOutcome(document, { id }, sent) {
    const proof = parseProof(encodeUtf8(`${stringifyJson(document, 2)}\n`), "receipt");
    const verdict = await this.#verifyReceipt(proof);
    if (!verdict.ok) throw new Error(`a node's receipt failed verification: ${verdict.checks.at(-1).sentence}`);
    const { outcome, transaction } = proof;
    const matchesId = bytesEqual(outcome.id, id) && toHex(outcome.account) === this.account;
    if (!matchesId || (sent !== null && !bytesEqual(outcome.digest, sent.digest)))
      throw new Error("a node returned the receipt of a different payment");
    // Anyone can sign this digest with their own key and have that copy rejected, while the
    // original may still settle.
    if (
      sent !== null &&
      UNAUTHORISED_REASONS.includes(verdict.reason) &&
      toHex(encodeTransaction(transaction)) !== sent.raw
    ) {
      throw new Error("a node returned the receipt of a copy signed with other keys");
    }
    const legs = PAYMENT_KINDS.includes(transaction.kind) ? getPaidLegs(proof).filter((leg) => leg.own) : [];
    const paid = verdict.status === "SETTLED" && getPaidLegs(proof).length > 0;
    const formatTotal = (asset, assetLegs, field) =>
      formatDecimal(
        this.network,
        assetLegs.reduce((sum, leg) => sum + leg[field], 0n),
        asset,
      );
    const summarizeAmounts = (asset, assetLegs) => {
      const moved = formatTotal(asset, assetLegs, "moved_minor");
      return { amount: paid ? moved : formatTotal(asset, assetLegs, "amount_minor"), moved, asset };
    };
    const asset = legs[0]?.asset;
    return {
      status: verdict.status,
      final: outcome.final,
      paid,
      reserved: verdict.status === "HELD",
      reason: verdict.reason,
      payer: this.account,
      payee: legs.length === 1 ? toHex(legs[0].creditor) : "",
      ...summarizeAmounts(
        asset,
        legs.filter((leg) => leg.asset === asset),
      ),
      legs: legs.map((leg) => ({ payee: toHex(leg.creditor), ...summarizeAmounts(leg.asset, [leg]) })),
      capturer: isAuthorization(transaction) ? toHex(transaction.capturer) : null,
      authorized: isAuthorization(transaction) ? formatTotal(asset, legs, "amount_minor") : null,
      place: `${outcome.height}-${outcome.index}`,
      id: toHex(outcome.id),
      digest: toHex(outcome.digest),
      before: sent === null,
      receipt: `${stringifyJson(document, 2)}\n`,
    };
  }

  /**
   * Returns the outcome of the transaction that used `id`. Returns null if f+1 nodes report it as
   * unused, or the books service does where the nodes lack old ids. Throws if that cannot be
   * determined.
   *
   * Without `forEver`, if the nodes have pruned and there is no books service, it is enough that
   * the id is unused within the two days for which the ledger reserves ids.
   */
  async lookUp(id, { forEver }) {
    const enough = (responses) =>
      responses.filter((response) => response === UNUSED || isOutcome(response)).length >= this.needed;
    const responses = await gatherResponses(this.nodes, (node) => this.#queryNode(node, id), {
      conclusive: isFinal,
      enough,
    });
    const countResponses = (...values) => responses.filter((response) => values.includes(response)).length;
    const outcome = findLatestOutcome(responses);
    if (outcome) return outcome;
    if (countResponses(UNUSED) >= this.needed) return null;
    if (this.books.length > 0) {
      const height = await this.#fetchConfirmedHeight(); // a lagging or rebuilding books service would report "unused"
      const queryBooks = (server) => this.#queryReceipt(server, id, `?min_height=${height ?? 0}`);
      const booksResponses = await gatherResponses(this.books, queryBooks, { conclusive: isFinal });
      const indexedOutcome = findLatestOutcome(booksResponses);
      if (indexedOutcome) return indexedOutcome;
      if (height !== null && booksResponses.includes(UNUSED) && countResponses(USED) === 0) return null;
    } else if (!forEver && countResponses(USED) === 0 && countResponses(UNUSED, PRUNED) >= this.needed) {
      return null;
    }
    throw new OutcomeUnknown("nothing was sent: no reachable server could confirm whether this was already paid");
  }

  /**
   * Returns a height that f+1 nodes, and so one honest node, have reached, or null if too few
   * respond.
   */
  async #fetchConfirmedHeight() {
    const queryHeight = async (node) => Number(parseJson((await node("GET", "/v1/status", null)).bytes).get("height"));
    const enough = (responses) => responses.filter(Number.isSafeInteger).length >= 2 * this.needed - 1;
    const responses = await gatherResponses(this.nodes, (node) => queryHeight(node).catch(() => null), { enough });
    const heights = responses.filter(Number.isSafeInteger);
    return heights.sort((a, b) => b - a)[this.needed - 1] ?? null;
  }

  async findReceipt(id) {
    const stopConditions = { conclusive: isFinal, enough: (responses) => responses.some(isOutcome) };
    return findLatestOutcome(
      await gatherResponses([...this.nodes, ...this.books], (server) => this.#queryReceipt(server, id), stopConditions),
    );
  }

  /** Like `#queryReceipt`, but also asks a node that has pruned whether it remembers the id. */
  async #queryNode(node, id) {
    const response = await this.#queryReceipt(node, id);
    if (response !== PRUNED) return response;
    try {
      const { status, bytes } = await node("POST", `/v1/accounts/${this.account}/ids`, JSON.stringify({ ids: [toHex(id)] }));
      if (status !== 200) return status === 429 || status >= 500 ? NO_RESPONSE : PRUNED;
      const document = parseJson(bytes);
      if (document.get("used").length > 0) return USED;
      return document.get("complete") === true ? UNUSED : PRUNED;
    } catch {
      return NO_RESPONSE;
    }
  }

  /**
   * Looks up an id at one server. Returns the verified outcome, or UNUSED, PRUNED, USED or NO_RESPONSE.
   */
  async #queryReceipt(server, id, query = "") {
    try {
      const { status, bytes } = await server("GET", `/v1/receipts/${this.account}/${toHex(id)}${query}`, null);
      if (status === 410) return (parseJson(bytes).get("height") ?? null) === null ? PRUNED : USED;
      if (status !== 200) return status === 404 ? UNUSED : NO_RESPONSE;
      const outcome = await this.#verifyOutcome(parseJson(bytes), { id }, null);
      return ID_NOT_CONSUMED_REASONS.includes(outcome.reason) ? UNUSED : outcome;
    } catch {
      return NO_RESPONSE;
    }
  }
}

const isOutcome = (response) => response instanceof Object;
const isFinal = (response) => isOutcome(response) && response.final;
/** Returns the outcome among these responses, or null. A lagging node may still report a hold. */
const findLatestOutcome = (responses) => responses.find(isFinal) ?? responses.find(isOutcome) ?? null;
