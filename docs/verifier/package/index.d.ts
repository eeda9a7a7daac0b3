/** What became of a payment; its receipt has been verified against the genesis file. */
export interface Outcome {
  status: "SETTLED" | "REJECTED" | "EXPIRED";
  final: true;
  /** Why it did not settle, such as INSUFFICIENT_FUNDS. */
  reason: string | null;
  payer: string;
  payee: string;
  /** Text such as "12.50". */
  amount: string;
  /** What the payee received: zero unless the payment settled. */
  moved: string;
  asset: string;
  /** Block and index, such as 48210-17. */
  place: string;
  id: string;
  /** Identifies the signed payment, for example in `tallystick waiting deny DIGEST`. */
  digest: string;
  /** True: it had ended before this call, which paid nothing. */
  before: boolean;
  /** A file that `tallystick receipt verify` takes. */
  receipt: string;
}

/** A payment that is ordered and may still settle. Its amount is reserved; the payee has nothing yet. */
export interface Interim extends Omit<Outcome, "status" | "final"> {
  status: "HELD" | "QUEUED";
  final: false;
}

/** Options of a payment that may be held for manual review. This requires protocol level 3. */
export interface HoldOptions {
  mayWait: boolean;
  id?: string | null;
}

/** Signs with a key that the package never sees. */
export interface Signer {
  /** secp256k1, 33 or 65 bytes. Optional if `sign` returns 65 bytes and `account` is given. */
  publicKey?: string | Uint8Array;
  /**
   * Signs `digest` without hashing it again, or passes `typedData` to `eth_signTypedData_v4`.
   * Returns 64 bytes (r, s), 65 bytes (r, s, v) or DER, as bytes or hex.
   */
  sign(request: { digest: Uint8Array; typedData: object }): string | Uint8Array | Promise<string | Uint8Array>;
}

export interface PaymentRequest {
  /** Who asks, and the bank that has signed so. */
  name: string;
  bank: string;
  payee: string;
  asset: string;
  /** 0n: as much as the payer likes. */
  amountMinor: bigint;
  several: boolean;
  untilMs: number;
  reference: string;
  commitment: Uint8Array;
}

export class Network {
  readonly account: string;
  pay(payee: string, amount: string, asset: string, options: HoldOptions & { validForMs?: number }): Promise<Outcome | Interim>;
  /** `id` is the idempotency key. A string in place of the options is the id. */
  pay(payee: string, amount: string, asset: string, options?: string | { id?: string | null; validForMs?: number }): Promise<Outcome>;
  payRequest(text: string, amount: string | null, options: HoldOptions): Promise<Outcome | Interim>;
  payRequest(text: string, amount?: string | null, options?: string | { id?: string | null }): Promise<Outcome>;
  /** The current outcome of a payment, named by an earlier outcome or by its id; null if the id is unused. */
  outcomeOf(payment: Outcome | Interim | string): Promise<Outcome | Interim | null>;
  /** Waits for the final outcome. Throws `OutcomeUnknown` after `timeoutMs`. */
  waitForOutcome(payment: Outcome | Interim | string, options?: { timeoutMs?: number }): Promise<Outcome>;
  /** Cancels a held payment and returns its final outcome, which is SETTLED if it was released first. */
  cancel(payment: Outcome | Interim | string): Promise<Outcome>;
  /** Checked against the keys that the payee's bank has today: show this before you pay. */
  confirmRequest(text: string): Promise<PaymentRequest>;
  /** Offline, by the bank's keys of genesis, which it may have replaced since. */
  readRequest(text: string): PaymentRequest;
}

/** Nothing was paid by this call; `code` is stable. */
export class Refused extends Error {
  code: string;
  detail: string;
  /** As `OutcomeUnknown` has it: to try again, pass it on. */
  id?: string;
}

/** It may have been paid, or may be yet: call the same again with `{ id: error.id }`, and never pay in another way instead. */
export class OutcomeUnknown extends Error {
  /** The id that the call was given, or has drawn. A request that is paid once has none, and needs none. */
  id?: string;
}

/** In Node: the network's folder, and whose keystore and token lie in it. */
export function open(
  folder: string,
  who?: { as?: string; keystore?: string; password?: string; secret?: string; signer?: Signer; token?: string; account?: string | null },
): Promise<Network>;
/** In a browser: the genesis file's text, and addresses whose certificates the browser trusts. */
export function open(options: {
  genesis: string | Uint8Array;
  nodes: string[];
  books?: string[];
  token: string;
  /** Pass either `secret` or `signer`. */
  secret?: string | Uint8Array;
  signer?: Signer;
  account?: string | null;
}): Promise<Network>;

/** The verdict on a receipt, an absence or a record, offline. */
export function verdictOf(proof: Uint8Array, genesis: Uint8Array): {
  /** The proof verifies and its result is final. A rejected payment is ok; a held one is not. */
  ok: boolean;
  /** The proof verifies. */
  genuine: boolean;
  /** It proves a settled payment. Check its payee and amount as well. */
  paid: boolean;
  status?: Outcome["status"] | Interim["status"] | null;
  reason?: string | null;
  refused?: object;
  checks?: object[];
};
