// Submits one account's transactions to the nodes, and looks up their outcomes at the nodes and the
// books service. Every outcome that it returns has a verified receipt.

import { decimalOf } from "./amounts.js";
import { equal, toHex, utf8 } from "./bytes.js";
import { encodeTransaction, proofFromBytes } from "./document.js";
import { gather, hedge } from "./gather.js";
import { parse, write } from "./json.js";
import { isAuthorization, paidLegsOf } from "./legs.js";
import { Refused } from "./refused.js";
import { OutcomeUnknown } from "./unknown.js";
import { verifyReceipt } from "./verify.js";

const PAYMENT_KINDS = ["TRANSFER", "PAYMENT", "INSTRUCTION"];
const UNAUTHORISED = ["UNKNOWN_ACCOUNT", "WRONG_KEYS"];
const NO_ID = [...UNAUTHORISED, "ID_TAKEN"];
/**
 * HTTP statuses that guarantee that the node accepted nothing. After any other status, it may have.
 */
const NOT_TAKEN = [400, 401, 403, 413, 429];
/**
 * Lookup results other than a receipt: never used, possibly used in a pruned block, used in a
 * pruned block, and no valid response.
 */
const [NEVER, PRUNED, USED, SILENT] = ["never", "pruned", "used", "silent"];

export class ServerClient {
  /** `needed`: how many nodes must agree where there is no proof. */
  constructor({ network, nodes, books, account, needed }) {
    Object.assign(this, { network, nodes, books, account, needed });
  }

  /**
   * Submits the same bytes to one node after another until one returns the receipt. Throws
   * `Refused` only if f+1 nodes refuse them and no node may have accepted them.
   */
  async submit(raw, transfer, digest) {
    let why = "too few nodes responded";
    const refusals = [];
    let left = false;
    const outcome = await hedge(this.nodes, async (node) => {
      try {
        const body = JSON.stringify({ transactions: [raw], wait: "final" });
        const { status, bytes } = await node("POST", "/v1/transactions", body);
        const said = parse(bytes);
        const result = said.get("results")?.[0];
        if (result?.get("receipt")) return this.#verified(result.get("receipt"), transfer, { digest, raw });
        const code = String(result?.get("reason") ?? said.get("code") ?? status);
        const detail = String(result?.get("detail") ?? said.get("detail") ?? "");
        if (result?.get("state") === "refused" || NOT_TAKEN.includes(status) || code === "NOT_READY") refusals.push(new Refused(code, detail));
        else left = true;
        why = detail || why;
      } catch (error) {
        if (error.sent !== false) left = true;
        why = error.message;
      }
      return null;
    });
    if (outcome !== null) return outcome;
    if (left || refusals.length < this.needed) throw new OutcomeUnknown(`the outcome is not known yet (${why}); repeat the same call`);
    throw refusals[0];
  }

  /**
   * Verifies a receipt for this account and id, and returns its outcome. `sent` holds the submitted
   * digest and bytes, or is null to accept any transaction with the id.
   */
  #verified(document, { id }, sent) {
    const proof = proofFromBytes(utf8(`${write(document, 2)}\n`), "receipt");
    const verdict = verifyReceipt(proof, this.network);
    if (!verdict.ok) throw new Error(`a node's receipt failed verification: ${verdict.checks.at(-1).sentence}`);
    const { outcome, transaction } = proof;
    const ours = equal(outcome.id, id) && toHex(outcome.account) === this.account;
    if (!ours || (sent !== null && !equal(outcome.digest, sent.digest))) throw new Error("a node returned the receipt of a different payment");
    // Anyone can sign this digest with their own key and have that copy rejected, while the
    // original may still settle.
    if (sent !== null && UNAUTHORISED.includes(verdict.reason) && toHex(encodeTransaction(transaction)) !== sent.raw) {
      throw new Error("a node returned the receipt of a copy signed with other keys");
    }
    const legs = PAYMENT_KINDS.includes(transaction.kind) ? paidLegsOf(proof).filter((leg) => leg.own) : [];
    const paid = verdict.status === "SETTLED" && paidLegsOf(proof).length > 0;
    const total = (asset, some, name) => decimalOf(this.network, some.reduce((sum, leg) => sum + leg[name], 0n), asset);
    const amounts = (asset, some) => {
      const moved = total(asset, some, "moved_minor");
      return { amount: paid ? moved : total(asset, some, "amount_minor"), moved, asset };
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
      ...amounts(asset, legs.filter((leg) => leg.asset === asset)),
      legs: legs.map((leg) => ({ payee: toHex(leg.creditor), ...amounts(leg.asset, [leg]) })),
      capturer: isAuthorization(transaction) ? toHex(transaction.capturer) : null,
      authorized: isAuthorization(transaction) ? total(asset, legs, "amount_minor") : null,
      place: `${outcome.height}-${outcome.index}`,
      id: toHex(outcome.id),
      digest: toHex(outcome.digest),
      before: sent === null,
      receipt: `${write(document, 2)}\n`,
    };
  }

  /**
   * Returns the outcome of the transaction that used `id`. Returns null if f+1 nodes report it as
   * unused, or the books service does where the nodes have pruned. Throws if that cannot be
   * determined.
   *
   * Without `forEver`, if the nodes have pruned and there is no books service, it is enough that
   * the id is unused within the two days for which the ledger reserves ids.
   */
  async lookUp(id, { forEver }) {
    const enough = (answers) => answers.filter((each) => each === NEVER || isOutcome(each)).length >= this.needed;
    const answers = await gather(this.nodes, (node) => this.#asked(node, id), { conclusive: isFinal, enough });
    const count = (...words) => answers.filter((each) => words.includes(each)).length;
    const found = latest(answers);
    if (found) return found;
    if (count(NEVER) >= this.needed) return null;
    if (this.books.length > 0) {
      const height = await this.#height(); // a lagging or rebuilding books service would report "unused"
      const ask = (each) => this.#asked(each, id, `?min_height=${height ?? 0}`);
      const kept = await gather(this.books, ask, { conclusive: isFinal });
      const remembered = latest(kept);
      if (remembered) return remembered;
      if (height !== null && kept.includes(NEVER) && count(USED) < this.needed) return null;
    } else if (!forEver && count(USED) === 0 && count(NEVER, PRUNED) >= this.needed) {
      return null;
    }
    throw new OutcomeUnknown("nothing was sent: no reachable server could confirm whether this was already paid");
  }

  /**
   * Returns a height that f+1 nodes, and so one honest node, have reached, or null if too few
   * respond.
   */
  async #height() {
    const ask = async (node) => Number(parse((await node("GET", "/v1/status", null)).bytes).get("height"));
    const enough = (said) => said.filter(Number.isSafeInteger).length >= 2 * this.needed - 1;
    const said = await gather(this.nodes, (node) => ask(node).catch(() => null), { enough });
    const heights = said.filter(Number.isSafeInteger);
    return heights.sort((one, other) => other - one)[this.needed - 1] ?? null;
  }

  async findReceipt(id) {
    const until = { conclusive: isFinal, enough: (answers) => answers.some(isOutcome) };
    return latest(await gather([...this.nodes, ...this.books], (each) => this.#asked(each, id), until));
  }

  /**
   * Looks up an id at one server. Returns the verified outcome, or NEVER, PRUNED, USED or SILENT.
   */
  async #asked(server, id, query = "") {
    try {
      const { status, bytes } = await server("GET", `/v1/receipts/${this.account}/${toHex(id)}${query}`, null);
      if (status === 410) return (parse(bytes).get("height") ?? null) === null ? PRUNED : USED;
      if (status !== 200) return status === 404 ? NEVER : SILENT;
      const found = this.#verified(parse(bytes), { id }, null);
      return NO_ID.includes(found.reason) ? NEVER : found;
    } catch {
      return SILENT;
    }
  }
}

const isOutcome = (answer) => answer instanceof Object;
const isFinal = (answer) => isOutcome(answer) && answer.final;
/** Returns the outcome among these responses, or null. A lagging node may still report a hold. */
const latest = (answers) => answers.find(isFinal) ?? answers.find(isOutcome) ?? null;
