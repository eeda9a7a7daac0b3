// Pays on a network by its documented HTTP interface (docs/api.md), and believes nobody: what `pay` returns has a verified receipt.
//
// Under one id nothing is paid twice. So after a lost connection or a doubt, the same call again is right if it names an id, or pays a request
// that is paid once. Other calls pay anew each time: their errors carry the id under which they can be repeated.

import { decimalOf, minorOf } from "./amounts.js";
import { bigEndian, compare, fromHex, tagged, toHex, utf8 } from "./bytes.js";
import { encodeTransaction, genesisFromBytes } from "./document.js";
import { digestOf, typedDataOf } from "./eip712.js";
import { paymentOptions } from "./options.js";
import { Refused } from "./refused.js";
import { attemptId, notSigned, readRequest, uncheckedRequest } from "./request.js";
import { RootKeys } from "./root_keys.js";
import { ServerClient } from "./server_client.js";
import { localSigner, publicKeyOf, witnessOf } from "./signer.js";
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
const VERDICT_CANCEL = 3n;
const ZERO = new Uint8Array(32);

export { OutcomeUnknown };

/** One payer's way to the network. `open` makes it. */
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
    // So many say the same, and one of them is honest: f+1, or all if fewer are known.
    this.needed = Math.max(1, Math.min(Math.floor((this.network.members.count - 1) / 3) + 1, nodes.length));
    this.#servers = new ServerClient(this);
    this.rootKeys = new RootKeys(this.network, nodes, this.needed);
  }

  /** What somebody asks for, offline: signed by his bank's keys of genesis, or `Refused`. Show a payer what `confirmRequest` returns instead. */
  readRequest(text) {
    return readRequest(text, this.network);
  }

  /** What somebody asks for, signed by the keys that his bank has today. Throws `Refused` for anything else. */
  async confirmRequest(text) {
    const asked = uncheckedRequest(text, this.network);
    if (await this.rootKeys.haveSigned(asked)) return asked;
    throw notSigned(asked, "of today");
  }

  /** Pay a request, once, however often this is called; after a rejection the next call tries again. `amount` only where the request leaves it open. */
  async payRequest(text, amount = null, options = {}) {
    const { id, mayWait } = paymentOptions(options, { mayWait: false });
    const asked = uncheckedRequest(text, this.network);
    const minor = amount === null ? asked.amountMinor : minorOf(this.network, amount, asked.asset);
    if (minor === 0n) throw new Refused("BAD_FIELD", "the request leaves the amount open: say how much");
    if (asked.amountMinor !== 0n && asked.amountMinor !== minor) throw new Refused("BAD_FIELD", "the request asks for another amount");
    if (asked.several) return underId(id, (named) => this.#payRequest(asked, minor, named, mayWait));
    if (id !== null) throw new Refused("BAD_FIELD", "this request is paid once: it needs no id");
    return this.#payRequest(asked, minor, new Uint8Array(), mayWait);
  }

  /** Pay an account. Under an `id` of your own (text or 64 hex digits) nothing is paid twice; `Refused` if another payment has used it. */
  async pay(payee, amount, asset, options = {}) {
    const now = Date.now(); // the deadline counts from before the question
    const { id, mayWait, validForMs } = paymentOptions(options, { mayWait: false, validForMs: null });
    const fields = { creditor: accountOf(payee), amount_minor: minorOf(this.network, amount, asset), asset };
    const until = BigInt(now + this.#validity(mayWait, validForMs));
    const kind = mayWait ? holdable(ZERO) : { kind: "TRANSFER", settle_by_ms: 0n };
    return underId(id, async (named) => {
      const before = id === null ? null : await this.#servers.lookUp(named, { forEver: false });
      const outcome = before ?? (await this.#send({ ...kind, ...fields, id: named, valid_until_ms: until }));
      const meant = [toHex(fields.creditor), decimalOf(this.network, fields.amount_minor, asset), asset];
      if (`${[outcome.payee, outcome.amount, outcome.asset]}` !== `${meant}`) throw idTaken(outcome);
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
    const decision = await this.#send({
      kind: "DECIDE",
      id: idOf(null),
      valid_until_ms: BigInt(Date.now() + this.#validity(false, null)),
      payment: fromHex(found.digest),
      creditor: fromHex(found.payee),
      asset: found.asset,
      amount_minor: minorOf(this.network, found.amount, found.asset),
      verdict: VERDICT_CANCEL,
    });
    if (decision.status !== "SETTLED" && decision.reason !== "NOT_WAITING") {
      throw new Refused(decision.reason, "the ledger rejected the cancellation");
    }
    return { ...(await this.waitForOutcome(found, { timeoutMs: CLOCK_MARGIN_MS })), before: decision.status !== "SETTLED" };
  }

  async #payRequest(asked, minor, named, mayWait) {
    const signed = await this.rootKeys.haveSigned(asked);
    for (let number = 0; number < ATTEMPTS_MAX; number++) {
      const id = attemptId(asked, this.account, number, named);
      // It may have been paid while the badge counted: a payer who heard only "ask for a new request" would pay twice.
      const outcome = signed ? await this.#attempt(asked, minor, id, mayWait) : await this.#servers.lookUp(id, { forEver: true });
      if (outcome === null) throw notSigned(asked, "of today");
      const failedBefore = outcome.before && outcome.final && outcome.status !== "SETTLED";
      if (failedBefore) continue;
      if (outcome.payee !== asked.payee) throw idTaken(outcome);
      return finalUnless(mayWait, outcome);
    }
    throw new Refused("BAD_FIELD", "too many attempts were rejected: ask the payee for a new request");
  }

  async #attempt(asked, minor, id, mayWait) {
    const now = Date.now(); // the deadline counts from before the question
    const longest = Number(this.network.genesis.parameters.max_validity_ms);
    const until = now + this.#validity(mayWait, null);
    const reserved = until + Math.min(CLOCK_MS, longest / 10) < asked.madeMs + 2 * longest;
    const ended = now >= asked.untilMs;
    const before = await this.#servers.lookUp(id, { forEver: true }).catch((error) => {
      // While the ledger reserves the id, the lookup only avoids a needless signature and rejection.
      if (error instanceof OutcomeUnknown && reserved && !ended && !mayWait) return null;
      throw error;
    });
    if (before !== null) return before;
    if (ended) throw new Refused("SETTLE_BY_PASSED", "the request has ended: ask the payee for a new one");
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
      // Nodes that are full refuse a repeat as well: what has settled is never called refused.
      const earlier = error instanceof Refused ? await this.#servers.findReceipt(transfer.id) : null;
      if (earlier === null) throw error;
      return earlier;
    });
    if (outcome.reason !== "ID_TAKEN") return outcome;
    const first = await this.#servers.findReceipt(transfer.id);
    if (first === null) throw new OutcomeUnknown("this id was used before, and nobody shows what for: do not pay in another way");
    return first;
  }

  #rootAccount() {
    if (this.key === null) throw new Refused("BAD_FIELD", "pass `account`, or a signer with a `publicKey`");
    const own = this.network.genesis.participants.find(({ keys }) => keys.some((key) => compare(key, this.key) === 0));
    if (own === undefined) throw new Refused("BAD_FIELD", "no bank's key: say the account as well");
    return toHex(tagged("account-id", bigEndian(this.network.chain, 8), bigEndian(own.id, 4), bigEndian(0n, 8)).subarray(0, 20));
  }
}

/** The fields that make a transaction a payment that may be held. */
const holdable = (request) => ({ kind: "PAYMENT", priority: PRIORITY_NORMAL, request });

const idTaken = ({ place }) =>
  new Refused("ID_TAKEN", `this id was used for something else, at ${place}: this payment was not made`);

/** Only a caller that passed `mayWait` receives an outcome that is not final. */
function finalUnless(mayWait, outcome) {
  if (outcome.final || mayWait) return outcome;
  const status = outcome.status.toLowerCase();
  throw new OutcomeUnknown(`an earlier payment under this id is ${status}: repeat this call later`);
}

/** What `pay` returns under this id. Where none is given, one is drawn, and an error names it: without it the call would pay anew. */
async function underId(id, pay) {
  const named = idOf(id);
  try {
    return await pay(named);
  } catch (error) {
    if (!Object.isExtensible(error)) throw error; // a signer hook may throw anything
    error.id = id ?? toHex(named);
    if (id === null && error instanceof OutcomeUnknown) error.message += `, with { id: "${error.id}" }`;
    throw error;
  }
}

function accountOf(text) {
  const found = /^(?:0x)?([0-9a-f]{40})$/.exec(String(text).trim().toLowerCase());
  if (found === null) throw new Refused("BAD_FIELD", `an account is 40 hex digits, not ${text}`);
  return fromHex(found[1]);
}

/** 32 bytes: random, of 64 hex digits, or of a reference of one's own. */
function idOf(id) {
  if (id === null) return crypto.getRandomValues(new Uint8Array(32));
  const digits = String(id).replace(/^0x/i, "");
  if (/^[0-9a-fA-F]{64}$/.test(digits)) return fromHex(digits.toLowerCase());
  if (!/^[A-Za-z0-9._/:-]{1,64}$/.test(id) || /^[0-9a-fA-F]{40,}$/.test(digits) || /^[0-9a-fA-F]+(-[0-9a-fA-F]+){4}$/.test(digits)) {
    throw new Refused("BAD_FIELD", "an id is 64 hex digits, or 1 to 64 letters, digits and . _ / : -");
  }
  return tagged("payment-reference", utf8(id));
}

