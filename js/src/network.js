// A payment client for the documented HTTP API (docs/reference/node-api.md). It trusts no node: every outcome that
// `pay` returns has a verified receipt.
//
// An idempotency key (`id`) is paid at most once. After a lost connection or an unknown outcome, it
// is therefore safe to repeat a call that has an id or pays a single-use request. Other calls make
// a new payment each time, so their errors carry the id with which to retry.

import { decimalOf, minorOf } from "./amounts.js";
import { bigEndian, compare, fromHex, tagged, toHex, utf8 } from "./bytes.js";
import { encodeTransaction, genesisFromBytes, proofFromBytes } from "./document.js";
import { digestOf, typedDataOf } from "./eip712.js";
import { accountOf, idOf, underId } from "./ids.js";
import { legsOf } from "./legs.js";
import { paymentOptions } from "./options.js";
import { Refused } from "./refused.js";
import { attemptId, notSigned, readRequest, uncheckedRequest } from "./request.js";
import { instructionFor, paysRequest } from "./request_terms.js";
import { RootKeys } from "./root_keys.js";
import { ServerClient } from "./server_client.js";
import { localSigner, publicKeyOf, witnessOf } from "./signer.js";
import { isPayeesSplit, notPayeesSplit } from "./split_signer.js";
import { OutcomeUnknown } from "./unknown.js";
import { networkOf } from "./verify.js";

const VALID_MS = 600_000;
const CLOCK_MS = 300_000;
/** Subtracted from the longest validity, because the nodes' clocks may be behind this one. */
const CLOCK_MARGIN_MS = 60_000;
/** Interval between two queries for the final outcome of a held payment. */
const POLL_MS = 2_000;
const ATTEMPTS_MAX = 1_000;
const PRIORITY_NORMAL = 0n;
/** The value for cancelling, in both a `Decide` and a `Resolve`. */
const CANCEL = 3n;
/** The reasons with which the payee or the payer ends a pending payment on purpose. */
const WITHDRAWN = ["VOIDED", "CANCELLED"];
const ZERO = new Uint8Array(32);

export { OutcomeUnknown };

/** One payer's client for a network. Create it with `open`. */
export class Network {
  #signer;
  #servers;

  /** `nodes` and `books`: one function for each server, as `gather.js` describes it. */
  constructor({ genesis, nodes, books = [], secret, signer, account = null }) {
    if (secret && signer) throw new Refused("BAD_FIELD", "pass `secret` or `signer`, not both");
    this.network = networkOf(genesisFromBytes(typeof genesis === "string" ? utf8(genesis) : genesis));
    this.nodes = nodes;
    this.books = books;
    this.secret = typeof secret === "string" ? fromHex(secret.replace(/^0x/, "")) : secret;
    this.#signer = secret ? localSigner(this.secret) : signer;
    this.key = publicKeyOf(this.#signer);
    this.account = account?.replace(/^0x/, "").toLowerCase() ?? this.#rootAccount();
    // Matching responses needed to include an honest node: f+1, or all nodes if fewer are
    // configured.
    this.needed = Math.max(1, Math.min(Math.floor((this.network.members.count - 1) / 3) + 1, nodes.length));
    this.#servers = new ServerClient(this);
    this.rootKeys = new RootKeys(this.network, nodes, this.needed);
  }

  /**
   * Parses a payment request and verifies it offline against the genesis keys of the payee's bank.
   * Throws `Refused` if it is invalid. To show a request to a payer, use `confirmRequest` instead.
   */
  readRequest(text) {
    return readRequest(text, this.network);
  }

  /**
   * Parses a payment request and verifies it against the current keys of the payee's bank. Throws
   * `Refused` if it is invalid.
   */
  async confirmRequest(text) {
    const asked = uncheckedRequest(text, this.network);
    const refusal = await this.#distrust(asked);
    if (refusal !== null) throw refusal;
    return asked;
  }

  /**
   * Pays a payment request at most once, however often it is called. After a rejection, the next
   * call tries again, but after a void or a cancellation only with `again`. Pass `amount` only if
   * the request has no fixed amount. A request for manual capture requires `mayWait`, because its
   * outcome is HELD with the reason AWAITING_CAPTURE.
   */
  async payRequest(text, amount = null, options = {}) {
    const { id, mayWait, again } = paymentOptions(options, { mayWait: false, again: false });
    const asked = uncheckedRequest(text, this.network);
    const minor = amount === null ? asked.amountMinor : minorOf(this.network, amount, asked.asset);
    if (minor === 0n) throw new Refused("BAD_FIELD", "the request has no fixed amount; pass the amount to pay");
    if (asked.amountMinor !== 0n && asked.amountMinor !== minor) throw new Refused("BAD_FIELD", "the amount differs from the amount in the request");
    if (asked.capture === "manual" && !mayWait) {
      throw new Refused("BAD_FIELD", "the payee captures this payment later, so its outcome is not final; pass { mayWait: true }");
    }
    if (asked.several) return underId(id, (named) => this.#payRequest(asked, minor, named, { mayWait, again }));
    if (id !== null) throw new Refused("BAD_FIELD", "do not pass an id for a single-use request; it is paid at most once");
    return this.#payRequest(asked, minor, new Uint8Array(), { mayWait, again });
  }

  /**
   * Pays an account. With an idempotency key `id` (text or 64 hex digits), the payment is made at
   * most once. Throws `Refused` if a different payment has used the key.
   */
  async pay(payee, amount, asset, options = {}) {
    const now = Date.now(); // the deadline is measured from before the lookup
    const { id, mayWait, validForMs } = paymentOptions(options, { mayWait: false, validForMs: null });
    const fields = { creditor: accountOf(payee), amount_minor: minorOf(this.network, amount, asset), asset };
    const until = BigInt(now + this.#validity(mayWait, validForMs));
    const kind = mayWait ? holdable(ZERO) : { kind: "TRANSFER", settle_by_ms: 0n };
    return underId(id, async (named) => {
      const before = id === null ? null : await this.#servers.lookUp(named, { forEver: false });
      const outcome = before ?? (await this.#send({ ...kind, ...fields, id: named, valid_until_ms: until }));
      const meant = [toHex(fields.creditor), decimalOf(this.network, fields.amount_minor, asset), asset];
      if (`${[outcome.payee, outcome.amount, outcome.asset]}` !== `${meant}` || outcome.capturer !== null) throw idTaken(outcome);
      return finalUnless(mayWait, outcome);
    });
  }

  /** Returns the current outcome of a payment (its outcome or its id), or null if the id is unused. */
  async outcomeOf(payment) {
    const id = typeof payment === "object" ? payment?.id : payment;
    if ((id ?? null) === null) throw new Refused("BAD_FIELD", "pass a payment's outcome or its id");
    const found = await this.#servers.lookUp(idOf(id), { forEver: true });
    if (found !== null && (payment.digest ?? found.digest) !== found.digest) {
      throw new OutcomeUnknown("a later payment has reused this id: check the account's history");
    }
    return found;
  }

  /** Waits for the final outcome of a held payment. Throws `OutcomeUnknown` after `timeoutMs`. */
  async waitForOutcome(payment, { timeoutMs = Infinity } = {}) {
    const untilMs = Date.now() + timeoutMs;
    for (;;) {
      let why;
      try {
        const found = await this.outcomeOf(payment);
        if (found?.final) return found;
        why = found === null ? "no payment has this id yet" : `it is ${found.status.toLowerCase()}`;
      } catch (error) {
        if (!(error instanceof OutcomeUnknown)) throw error;
        why = error.message;
      }
      const leftMs = untilMs - Date.now();
      if (!(leftMs > 0)) throw new OutcomeUnknown(`the payment has no final outcome yet (${why})`);
      await new Promise((resolve) => setTimeout(resolve, Math.min(POLL_MS, leftMs)));
    }
  }

  /** Cancels a held payment and returns its final outcome, which is SETTLED if it was released first. */
  async cancel(payment) {
    const found = await this.outcomeOf(payment);
    if (found === null) throw new Refused("NOT_WAITING", "this account has no payment with this id");
    if (found.final) return found;
    const { transaction } = proofFromBytes(utf8(found.receipt), "receipt");
    const until = BigInt(Date.now() + this.#validity(false, null));
    const about = { id: idOf(null), valid_until_ms: until, payment: fromHex(found.digest) };
    const decision = await this.#send({ ...about, ...cancellationOf(transaction) });
    if (decision.status !== "SETTLED" && !["NOT_WAITING", "NOT_PENDING"].includes(decision.reason)) {
      throw new Refused(decision.reason, "the ledger rejected the cancellation");
    }
    return { ...(await this.waitForOutcome(found, { timeoutMs: CLOCK_MARGIN_MS })), before: decision.status !== "SETTLED" };
  }

  /** Returns the error for a request that the current keys have not signed, or null. */
  async #distrust(asked) {
    if (!(await this.rootKeys.haveSigned(asked))) return notSigned(asked, "current");
    return (await isPayeesSplit(asked, this.nodes, this.needed)) ? null : notPayeesSplit();
  }

  async #payRequest(asked, minor, named, { mayWait, again }) {
    const refusal = await this.#distrust(asked);
    let withdrawn = null; // the latest attempt, once one was voided or cancelled
    for (let number = 0; number < ATTEMPTS_MAX; number++) {
      const id = attemptId(asked, this.account, number, named);
      // The request may have been paid while its credential was valid, so look it up anyway. A
      // payer who was only told to ask for a new request would pay twice.
      const maySend = refusal === null && withdrawn === null;
      const outcome = maySend ? await this.#attempt(asked, minor, id, mayWait) : await this.#servers.lookUp(id, { forEver: true });
      if (outcome === null && withdrawn !== null) return withdrawn;
      if (outcome === null) throw refusal;
      const failedBefore = outcome.before && outcome.final && outcome.status !== "SETTLED";
      if (failedBefore && !again && (withdrawn !== null || WITHDRAWN.includes(outcome.reason))) withdrawn = outcome;
      if (failedBefore) continue;
      if (!paysRequest(outcome, asked)) throw idTaken(outcome);
      return finalUnless(mayWait, outcome);
    }
    throw new Refused("BAD_FIELD", "too many attempts were rejected; ask the payee for a new request");
  }

  async #attempt(asked, minor, id, mayWait) {
    const now = Date.now(); // the deadline is measured from before the lookup
    const longest = Number(this.network.genesis.parameters.max_validity_ms);
    const plain = asked.capture === "automatic" && asked.split.length === 0;
    const until = now + this.#validity(mayWait && plain, null);
    const reserved = until + Math.min(CLOCK_MS, longest / 10) < asked.madeMs + 2 * longest;
    const ended = now >= asked.untilMs;
    const before = await this.#servers.lookUp(id, { forEver: true }).catch((error) => {
      // While the ledger reserves the id, the lookup only avoids a needless signature and rejection.
      if (error instanceof OutcomeUnknown && reserved && !ended && !mayWait) return null;
      throw error;
    });
    if (before !== null) return before;
    if (ended) throw new Refused("SETTLE_BY_PASSED", "the request has expired; ask the payee for a new one");
    if (!plain) return this.#send({ id, ...instructionFor(asked, this.account, minor, { nowMs: now, validUntilMs: until, mayWait }) });
    const fields = { creditor: asked.badge.account, amount_minor: minor, asset: asked.asset, id };
    if (mayWait) {
      const deadline = BigInt(Math.min(until, asked.untilMs));
      return this.#send({ ...fields, ...holdable(asked.commitment), valid_until_ms: deadline });
    }
    const transfer = { kind: "TRANSFER", payload_root: asked.commitment, settle_by_ms: BigInt(asked.untilMs) };
    return this.#send({ ...fields, ...transfer, valid_until_ms: BigInt(until) });
  }

  /** Returns a transaction's validity in milliseconds. A held payment expires at the end of it. */
  #validity(mayWait, wantedMs) {
    const longest = Number(this.network.genesis.parameters.max_validity_ms);
    if (wantedMs === null) {
      return mayWait ? Math.max(longest - CLOCK_MARGIN_MS, Math.floor(longest / 2)) : Math.min(VALID_MS, longest);
    }
    if (Number.isInteger(wantedMs) && wantedMs > 0 && wantedMs <= longest) return wantedMs;
    throw new Refused("BAD_FIELD", `validForMs must be a whole number from 1 to ${longest}`);
  }

  async #send(fields) {
    const { chain, genesis, separator } = this.network;
    const envelope = { chain, lane: genesis.lane, account: fromHex(this.account), payload_root: ZERO };
    const transfer = { ...envelope, ...fields, witnesses: [] };
    const digest = digestOf(separator, transfer);
    transfer.witnesses = [await witnessOf(this.#signer, digest, typedDataOf(this.network, transfer))];
    const outcome = await this.#servers.submit(toHex(encodeTransaction(transfer)), transfer, digest).catch(async (error) => {
      // An overloaded node also refuses a resubmission. Look for a receipt, so that a settled
      // payment is never reported as refused.
      const earlier = error instanceof Refused ? await this.#servers.findReceipt(transfer.id) : null;
      if (earlier === null) throw error;
      return earlier;
    });
    if (outcome.reason !== "ID_TAKEN") return outcome;
    const first = await this.#servers.findReceipt(transfer.id);
    if (first === null) throw new OutcomeUnknown("this id was already used, but no server returned its receipt; do not pay by another method");
    return first;
  }

  #rootAccount() {
    if (this.key === null) throw new Refused("BAD_FIELD", "pass `account`, or a signer with a `publicKey`");
    const own = this.network.genesis.participants.find(({ keys }) => keys.some((key) => compare(key, this.key) === 0));
    if (own === undefined) throw new Refused("BAD_FIELD", "this key does not belong to a bank's root account; pass `account` as well");
    return toHex(tagged("account-id", bigEndian(this.network.chain, 8), bigEndian(own.id, 4), bigEndian(0n, 8)).subarray(0, 20));
  }
}

/** The fields that make a transaction a payment that may be held. */
const holdable = (request) => ({ kind: "PAYMENT", priority: PRIORITY_NORMAL, request });

/** Returns the fields of the transaction with which the payer cancels a pending payment. */
function cancellationOf(payment) {
  const own = legsOf(payment).filter((leg) => leg.own);
  const [{ creditor, asset }] = own;
  const total = own.reduce((sum, leg) => sum + (leg.asset === asset ? leg.amount_minor : 0n), 0n);
  if (payment.kind !== "INSTRUCTION") return { kind: "DECIDE", creditor, asset, amount_minor: total, verdict: CANCEL };
  return { kind: "RESOLVE", payer: payment.account, payment_id: payment.id, action: CANCEL, asset, amount_minor: total };
}

const idTaken = ({ place }) =>
  new Refused("ID_TAKEN", `this payment was not made: its id was already used by a different transaction, at ${place}`);

/** Only a caller that passed `mayWait` receives an outcome that is not final. */
function finalUnless(mayWait, outcome) {
  if (outcome.final || mayWait) return outcome;
  const status = outcome.status.toLowerCase();
  throw new OutcomeUnknown(`an earlier payment with this id is ${status}; repeat this call later`);
}
