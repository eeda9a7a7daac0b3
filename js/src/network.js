// A payment client for the documented HTTP API (docs/reference/node-api.md). It trusts no node: every outcome that
// `pay` returns has a verified receipt.
//
// An idempotency key (`id`) is paid at most once. After a lost connection or an unknown outcome, it
// is therefore safe to repeat a call that has an id or pays a single-use request. Other calls make
// a new payment each time, so their errors carry the id with which to retry.

import { formatDecimal, parseAmount } from "./amounts.js";
import { createApprovalsClient } from "./approvals.js";
import { deriveRootAccount } from "./banks.js";
import { encodeUtf8, fromHex, toHex } from "./bytes.js";
import { encodeTransaction, parseGenesis, parseProof } from "./document.js";
import { buildTypedData, hashTransaction } from "./eip712.js";
import { parseAccountId, toIdBytes, withIdempotencyKey } from "./ids.js";
import { getLegs } from "./legs.js";
import { parsePaymentOptions } from "./options.js";
import { formatPayeeCredential } from "./payee_credential.js";
import { Refused } from "./refused.js";
import { deriveAttemptId, parseUnverifiedRequest, readRequest, unsignedBadgeError } from "./request.js";
import { buildInstruction, isPaymentOfRequest } from "./request_terms.js";
import { RootKeys } from "./root_keys.js";
import { ServerClient } from "./server_client.js";
import { createLocalSigner, createWitness, getSignerPublicKey, parseSecret } from "./signer.js";
import { isSplitSignedByPayee, unsignedSplitError } from "./split_signer.js";
import { OutcomeUnknown } from "./unknown.js";
import { deriveNetwork } from "./verify.js";

const DEFAULT_VALIDITY_MS = 600_000;
const CLOCK_SKEW_MS = 300_000;
/** Subtracted from the longest validity, because the nodes' clocks may be behind this one. */
const CLOCK_MARGIN_MS = 60_000;
/** Interval between two queries for the final outcome of a held payment. */
const POLL_INTERVAL_MS = 2_000;
const ATTEMPTS_MAX = 1_000;
const PRIORITY_NORMAL = 0n;
/** The value for cancelling, in both a `Decide` and a `Resolve`. */
const CANCEL = 3n;
/** The reasons with which the payee or the payer ends a pending payment on purpose. */
const WITHDRAWAL_REASONS = ["VOIDED", "CANCELLED"];
const ZERO_HASH = new Uint8Array(32);

export { OutcomeUnknown };

/** One payer's client for a network. Create it with `open`. */
export class Network {
  #signer;
  #servers;

  /**
   * `nodes` and `books`: one function for each server, as `gather.js` describes it.
   * `trust`: the content of trust.json. `onTrustChange` receives the new content when it grows.
   */
  constructor({ genesis, trust = null, onTrustChange = null, nodes, books = [], secret, signer, account = null }) {
    if (secret && signer) throw new Refused("BAD_FIELD", "pass `secret` or `signer`, not both");
    this.network = deriveNetwork(parseGenesis(typeof genesis === "string" ? encodeUtf8(genesis) : genesis), trust);
    this.onTrustChange = onTrustChange;
    this.nodes = nodes;
    this.books = books;
    this.secret = secret && typeof secret === "string" ? parseSecret(secret) : secret;
    this.#signer = secret ? createLocalSigner(this.secret) : signer;
    this.key = getSignerPublicKey(this.#signer);
    this.account = account?.replace(/^0x/, "").toLowerCase() ?? deriveRootAccount(this.network, this.key);
    // Matching responses needed to include an honest node: f+1, or all nodes if fewer are
    // configured.
    this.needed = Math.max(1, Math.min(Math.floor((this.network.members.count - 1) / 3) + 1, nodes.length));
    this.#servers = new ServerClient(this);
    this.approvals = createApprovalsClient(books);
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
    const request = await this.#parseRequest(text);
    const signatureError = await this.#findSignatureError(request);
    if (signatureError !== null) throw signatureError;
    return request;
  }

  /**
   * Pays a payment request at most once, however often it is called. After a rejection, the next
   * call tries again, but after a void or a cancellation only with `again`. Pass `amount` only if
   * the request has no fixed amount. A request for manual capture requires `mayWait`, because its
   * outcome is HELD with the reason AWAITING_CAPTURE.
   */
  async payRequest(text, amount = null, options = {}) {
    const { id, mayWait, again } = parsePaymentOptions(options, { mayWait: false, again: false });
    const request = await this.#parseRequest(text);
    const amountMinor = amount === null ? request.amountMinor : parseAmount(this.network, amount, request.asset);
    if (amountMinor === 0n) throw new Refused("BAD_FIELD", "the request has no fixed amount; pass the amount to pay");
    if (request.amountMinor !== 0n && request.amountMinor !== amountMinor)
      throw new Refused("BAD_FIELD", "the amount differs from the amount in the request");
    if (request.capture === "manual" && !mayWait) {
      throw new Refused(
        "BAD_FIELD",
        "the payee captures this payment later, so its outcome is not final; pass { mayWait: true }",
      );
    }
    if (request.several)
      return withIdempotencyKey(id, (idBytes) => this.#payRequest(request, amountMinor, idBytes, { mayWait, again }));
    if (id !== null) throw new Refused("BAD_FIELD", "do not pass an id for a single-use request; it is paid at most once");
    return this.#payRequest(request, amountMinor, new Uint8Array(), { mayWait, again });
  }

  /**
   * Pays an account. With an idempotency key `id` (text or 64 hex digits), the payment is made at
   * most once. Throws `Refused` if a different payment has used the key.
   */
  async pay(payee, amount, asset, options = {}) {
    const nowMs = Date.now(); // the deadline is measured from before the lookup
    const { id, mayWait, validForMs } = parsePaymentOptions(options, { mayWait: false, validForMs: null });
    const fields = { creditor: parseAccountId(payee), amount_minor: parseAmount(this.network, amount, asset), asset };
    const validUntilMs = BigInt(nowMs + this.#computeValidityMs(mayWait, validForMs));
    const kindFields = mayWait ? buildHoldableFields(ZERO_HASH) : { kind: "TRANSFER", settle_by_ms: 0n };
    return withIdempotencyKey(id, async (idBytes) => {
      const existingOutcome = id === null ? null : await this.#servers.lookUp(idBytes, { forEver: false });
      const outcome =
        existingOutcome ?? (await this.#signAndSubmit({ ...kindFields, ...fields, id: idBytes, valid_until_ms: validUntilMs }));
      const expectedTerms = [toHex(fields.creditor), formatDecimal(this.network, fields.amount_minor, asset), asset];
      if (`${[outcome.payee, outcome.amount, outcome.asset]}` !== `${expectedTerms}` || outcome.capturer !== null)
        throw idTakenError(outcome);
      return requireFinalUnlessWaiting(mayWait, outcome);
    });
  }

  /** Returns the current outcome of a payment (its outcome or its id), or null if the id is unused. */
  async outcomeOf(payment) {
    const id = typeof payment === "object" ? payment?.id : payment;
    if ((id ?? null) === null) throw new Refused("BAD_FIELD", "pass a payment's outcome or its id");
    const outcome = await this.#servers.lookUp(toIdBytes(id), { forEver: true });
    if (outcome !== null && (payment.digest ?? outcome.digest) !== outcome.digest) {
      throw new OutcomeUnknown("a later payment has reused this id: check the account's history");
    }
    return outcome;
  }

  /** Waits for the final outcome of a held payment. Throws `OutcomeUnknown` after `timeoutMs`. */
  async waitForOutcome(payment, { timeoutMs = Infinity } = {}) {
    const deadlineMs = Date.now() + timeoutMs;
    for (;;) {
      let reason;
      try {
        const outcome = await this.outcomeOf(payment);
        if (outcome?.final) return outcome;
        reason = outcome === null ? "no payment has this id yet" : `it is ${outcome.status.toLowerCase()}`;
      } catch (error) {
        if (!(error instanceof OutcomeUnknown)) throw error;
        reason = error.message;
      }
      const remainingMs = deadlineMs - Date.now();
      if (!(remainingMs > 0)) throw new OutcomeUnknown(`the payment has no final outcome yet (${reason})`);
      await new Promise((resolve) => setTimeout(resolve, Math.min(POLL_INTERVAL_MS, remainingMs)));
    }
  }

  /** Cancels a held payment and returns its final outcome, which is SETTLED if it was released first. */
  async cancel(payment) {
    const outcome = await this.outcomeOf(payment);
    if (outcome === null) throw new Refused("NOT_WAITING", "this account has no payment with this id");
    if (outcome.final) return outcome;
    const { transaction } = parseProof(encodeUtf8(outcome.receipt), "receipt");
    const validUntilMs = BigInt(Date.now() + this.#computeValidityMs(false, null));
    const commonFields = { id: toIdBytes(null), valid_until_ms: validUntilMs, payment: fromHex(outcome.digest) };
    const decision = await this.#signAndSubmit({ ...commonFields, ...buildCancellation(transaction) });
    if (decision.status !== "SETTLED" && !["NOT_WAITING", "NOT_PENDING"].includes(decision.reason)) {
      throw new Refused(decision.reason, "the ledger rejected the cancellation");
    }
    return { ...(await this.waitForOutcome(outcome, { timeoutMs: CLOCK_MARGIN_MS })), before: decision.status !== "SETTLED" };
  }

  /** Parses a request. The nodes supply the name of a bank that is not known offline. */
  async #parseRequest(text) {
    const request = parseUnverifiedRequest(text, this.network);
    return { ...request, bank: request.bank ?? (await this.rootKeys.fetchName(request.badge.bank)) };
  }

  /** Returns the error for a request that the current keys have not signed, or null. */
  async #findSignatureError(request) {
    if (!(await this.rootKeys.haveSigned(request))) return unsignedBadgeError(request, "current");
    return (await isSplitSignedByPayee(request, this.nodes, this.needed)) ? null : unsignedSplitError();
  }

  async #payRequest(request, amountMinor, idBytes, { mayWait, again }) {
    const signatureError = await this.#findSignatureError(request);
    let withdrawnOutcome = null; // the latest attempt, once one was voided or cancelled
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      const id = deriveAttemptId(request, this.account, attempt, idBytes);
      // The request may have been paid while its credential was valid, so look it up anyway. A
      // payer who was only told to ask for a new request would pay twice.
      const maySend = signatureError === null && withdrawnOutcome === null;
      const outcome = maySend
        ? await this.#attemptPayment(request, amountMinor, id, mayWait)
        : await this.#servers.lookUp(id, { forEver: true });
      if (outcome === null && withdrawnOutcome !== null) return withdrawnOutcome;
      if (outcome === null) throw signatureError;
      const failedBefore = outcome.before && outcome.final && outcome.status !== "SETTLED";
      if (failedBefore && !again && (withdrawnOutcome !== null || WITHDRAWAL_REASONS.includes(outcome.reason)))
        withdrawnOutcome = outcome;
      if (failedBefore) continue;
      if (!isPaymentOfRequest(outcome, request)) throw idTakenError(outcome);
      return requireFinalUnlessWaiting(mayWait, outcome);
    }
    throw new Refused("BAD_FIELD", "too many attempts were rejected; ask the payee for a new request");
  }

  async #attemptPayment(request, amountMinor, id, mayWait) {
    const nowMs = Date.now(); // the deadline is measured from before the lookup
    const maxValidityMs = Number(this.network.genesis.parameters.max_validity_ms);
    const isPlainPayment = request.capture === "automatic" && request.split.length === 0;
    const validUntilMs = nowMs + this.#computeValidityMs(mayWait && isPlainPayment, null);
    const isIdReserved = validUntilMs + Math.min(CLOCK_SKEW_MS, maxValidityMs / 10) < request.madeMs + 2 * maxValidityMs;
    const isExpired = nowMs >= request.untilMs;
    const existingOutcome = await this.#servers.lookUp(id, { forEver: true }).catch((error) => {
      // While the ledger reserves the id, the lookup only avoids a needless signature and rejection.
      if (error instanceof OutcomeUnknown && isIdReserved && !isExpired && !mayWait) return null;
      throw error;
    });
    if (existingOutcome !== null) return existingOutcome;
    if (isExpired) throw new Refused("SETTLE_BY_PASSED", "the request has expired; ask the payee for a new one");
    const send = (transactionFields) => this.#signAndSubmit(transactionFields, formatPayeeCredential(request.badge));
    if (!isPlainPayment)
      return send({ id, ...buildInstruction(request, this.account, amountMinor, { nowMs, validUntilMs, mayWait }) });
    const fields = { creditor: request.badge.account, amount_minor: amountMinor, asset: request.asset, id };
    if (mayWait) {
      const deadline = BigInt(Math.min(validUntilMs, request.untilMs));
      return send({ ...fields, ...buildHoldableFields(request.commitment), valid_until_ms: deadline });
    }
    const transferFields = { kind: "TRANSFER", payload_root: request.commitment, settle_by_ms: BigInt(request.untilMs) };
    return send({ ...fields, ...transferFields, valid_until_ms: BigInt(validUntilMs) });
  }

  /** Returns a transaction's validity in milliseconds. A held payment expires at the end of it. */
  #computeValidityMs(mayWait, requestedMs) {
    const maxValidityMs = Number(this.network.genesis.parameters.max_validity_ms);
    if (requestedMs === null) {
      return mayWait
        ? Math.max(maxValidityMs - CLOCK_MARGIN_MS, Math.floor(maxValidityMs / 2))
        : Math.min(DEFAULT_VALIDITY_MS, Math.floor(maxValidityMs * 0.99));
    }
    if (Number.isInteger(requestedMs) && requestedMs > 0 && requestedMs <= maxValidityMs) return requestedMs;
    throw new Refused("BAD_FIELD", `validForMs must be a whole number from 1 to ${maxValidityMs}`);
  }

  async #signAndSubmit(fields, payeeCredential = null) {
    const { chain, genesis, separator } = this.network;
    const envelope = { chain, lane: genesis.lane, account: fromHex(this.account), payload_root: ZERO_HASH };
    const transaction = { ...envelope, ...fields, witnesses: [] };
    const digest = hashTransaction(separator, transaction);
    transaction.witnesses = [await createWitness(this.#signer, digest, buildTypedData(this.network, transaction))];
    const outcome = await this.#servers
      .submit(toHex(encodeTransaction(transaction)), transaction, digest, payeeCredential)
      .catch(async (error) => {
        // An overloaded node also refuses a resubmission. Look for a receipt, so that a settled
        // payment is never reported as refused.
        const existingOutcome = error instanceof Refused ? await this.#servers.findReceipt(transaction.id) : null;
        if (existingOutcome === null) throw error;
        return existingOutcome;
      });
    if (outcome.reason !== "ID_TAKEN") return outcome;
    const originalOutcome = await this.#servers.findReceipt(transaction.id);
    if (originalOutcome === null)
      throw new OutcomeUnknown("this id was already used, but no server returned its receipt; do not pay by another method");
    return originalOutcome;
  }
}

/** The fields that make a transaction a payment that may be held. */
const buildHoldableFields = (request) => ({ kind: "PAYMENT", priority: PRIORITY_NORMAL, request });

/** Returns the fields of the transaction with which the payer cancels a pending payment. */
function buildCancellation(payment) {
  const ownLegs = getLegs(payment).filter((leg) => leg.own);
  const [{ creditor, asset }] = ownLegs;
  const totalMinor = ownLegs.reduce((sum, leg) => sum + (leg.asset === asset ? leg.amount_minor : 0n), 0n);
  if (payment.kind !== "INSTRUCTION") return { kind: "DECIDE", creditor, asset, amount_minor: totalMinor, verdict: CANCEL };
  return { kind: "RESOLVE", payer: payment.account, payment_id: payment.id, action: CANCEL, asset, amount_minor: totalMinor };
}

const idTakenError = ({ place }) =>
  new Refused("ID_TAKEN", `this payment was not made: its id was already used by a different transaction, at ${place}`);

/** Only a caller that passed `mayWait` receives an outcome that is not final. */
function requireFinalUnlessWaiting(mayWait, outcome) {
  if (outcome.final || mayWait) return outcome;
  const status = outcome.status.toLowerCase();
  throw new OutcomeUnknown(`an earlier payment with this id is ${status}; repeat this call later`);
}
