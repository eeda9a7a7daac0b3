/** The final outcome of a payment. Its receipt has been verified against the genesis file. */
export interface Outcome {
  status: "SETTLED" | "REJECTED" | "EXPIRED";
  final: true;
  /** Whether the payees received the money. Testing it narrows `Outcome | Interim` to `Outcome`. */
  paid: boolean;
  /** Whether the payer's funds are reserved. Never after a final outcome. */
  reserved: false;
  /** The reason code if the payment did not settle, such as INSUFFICIENT_FUNDS or DECLINED. */
  reason: string | null;
  payer: string;
  /** Empty for a split; see `legs`. */
  payee: string;
  /** A decimal string such as "12.50". For a split, the total. After a capture, what was captured. */
  amount: string;
  /** What the payee received: zero unless the payment settled. A capture can be partial. */
  moved: string;
  asset: string;
  /** What each payee is to receive, and what they received. */
  legs: { payee: string; amount: string; moved: string; asset: string }[];
  /** For an authorization, the account that can capture it. Otherwise null. */
  capturer: string | null;
  /** For an authorization, the amount that the payer authorized. Otherwise null. */
  authorized: string | null;
  /** The block height and the index in that block, such as 48210-17. */
  place: string;
  id: string;
  /** Identifies the signed payment, for example in `tallystick holds deny DIGEST`. */
  digest: string;
  /** True if an earlier call made this payment, so this call paid nothing. */
  before: boolean;
  /** The contents of the receipt file, as `tallystick receipt verify` accepts it. */
  receipt: string;
}

/**
 * A payment that is ordered and may still settle. The payee has nothing yet. An authorization is
 * HELD with the reason AWAITING_CAPTURE.
 */
export interface Interim extends Omit<Outcome, "status" | "final" | "paid" | "reserved"> {
  status: "HELD" | "QUEUED";
  final: false;
  paid: false;
  /** True if the status is HELD. Testing it narrows `Outcome | Interim` to `Interim`. */
  reserved: boolean;
}

/** Options of a payment that may be held for manual review. */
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
  /** The payee's name, as signed by the bank named in `bank`. */
  name: string;
  bank: string;
  payee: string;
  asset: string;
  /** The amount in minor units, or 0n if the payer chooses the amount. */
  amountMinor: bigint;
  several: boolean;
  untilMs: number;
  reference: string;
  commitment: Uint8Array;
  /** "manual" if paying only authorizes the amount, which the payee captures later. */
  capture: "automatic" | "manual";
  /** How long an authorization reserves the funds, or 0. */
  captureWithinMs: number;
  /** The accounts that share the amount. Empty unless the request asks for a split. */
  split: { account: string; amountMinor: bigint }[];
}

/** A transaction that needs several signatures, as the books service reports it without proof. */
export interface Approval {
  id: string;
  /** "approved" has all signatures and may still settle. "closing" is not final either. */
  state: "waiting" | "approved" | "pending" | "closing" | "settled" | "rejected" | "declined" | "expired" | "outdated" | "superseded";
  /** True until the approval has a result. */
  open: boolean;
  /** The payer, and the id for `outcomeOf`. */
  account: string;
  paymentId: string;
  reference: string | null;
  /** The batch of the payments that came in the same file. */
  batch: string | null;
  threshold: number;
  /** The number of signatures that are still required. */
  missing: number;
  place: string | null;
  history: { action: "prepared" | "approved" | "declined" | "outdated"; user: string; timeMs: number; reason: string | null }[];
}

/** The body of a webhook request for the event kind "approval". */
export interface ApprovalEvent {
  type: `approval.${"waiting" | "signed" | "approved" | "declined" | "expired" | "outdated"}`;
  time: string;
  timestamp: number;
  data: {
    approval: string;
    batch: string | null;
    account: string;
    id: string;
    uetr: string | null;
    /** Decimal amounts by asset. */
    amounts: Record<string, string>;
    valid_until_ms: number;
    threshold: number;
    missing: number;
  };
}

export class Network {
  readonly account: string;
  pay(payee: string, amount: string, asset: string, options: HoldOptions & { validForMs?: number }): Promise<Outcome | Interim>;
  /** `id` is the idempotency key. A string in place of the options is the id. */
  pay(payee: string, amount: string, asset: string, options?: string | { id?: string | null; validForMs?: number }): Promise<Outcome>;
  /**
   * A request for manual capture requires `mayWait`, and is an `Interim` until it is captured. After
   * a void or a cancellation, the call returns that rejection unless you pass `again`.
   */
  payRequest(text: string, amount: string | null, options: HoldOptions & { again?: boolean }): Promise<Outcome | Interim>;
  payRequest(text: string, amount?: string | null, options?: string | { id?: string | null; again?: boolean }): Promise<Outcome>;
  /** The current outcome of a payment, named by an earlier outcome or by its id; null if the id is unused. */
  outcomeOf(payment: Outcome | Interim | string): Promise<Outcome | Interim | null>;
  /** Waits for the final outcome. Throws `OutcomeUnknown` after `timeoutMs`. */
  waitForOutcome(payment: Outcome | Interim | string, options?: { timeoutMs?: number }): Promise<Outcome>;
  /** Cancels a held payment and returns its final outcome, which is SETTLED if it was released first. */
  cancel(payment: Outcome | Interim | string): Promise<Outcome>;
  readonly approvals: {
    /** The approvals that await signatures, or with `ended` the others, newest first. */
    list(options?: { ended?: boolean; limit?: number }): Promise<Approval[]>;
    fetch(approval: Approval | string): Promise<Approval>;
    /** Waits until `open` is false. Throws `OutcomeUnknown` after `timeoutMs`. */
    waitFor(approval: Approval | string, options?: { timeoutMs?: number }): Promise<Approval>;
  };
  /**
   * Verifies a request against the current keys of the payee's bank. Show the result before paying.
   */
  confirmRequest(text: string): Promise<PaymentRequest>;
  /**
   * Verifies a request offline against the bank's genesis keys, which may have been replaced since.
   */
  readRequest(text: string): PaymentRequest;
}

/** The call was refused and paid nothing. `code` is a stable error code. */
export class Refused extends Error {
  code: string;
  detail: string;
  /** The idempotency key, as in `OutcomeUnknown`. Pass it when you retry. */
  id?: string;
}

/**
 * The payment may have settled, or may still settle. Repeat the same call with `{ id: error.id }`.
 * Never pay by another method instead.
 */
export class OutcomeUnknown extends Error {
  /** The idempotency key that was passed or generated. Single-use requests do not need one. */
  id?: string;
}

/** Connects from Node, using a network directory and the keystore and token of the user `as`. */
export function open(
  folder: string,
  who?: { as?: string; keystore?: string; password?: string; secret?: string; signer?: Signer; token?: string; account?: string | null },
): Promise<Network>;
/**
 * Connects from a browser, using the genesis file and URLs whose certificates the browser trusts.
 */
export function open(options: {
  genesis: string | Uint8Array;
  /** The content of trust.json. Without it, the client fetches the validator set changes it needs. */
  trust?: string | Uint8Array | null;
  /** Receives the new content of trust.json when the client learns of a validator set change. */
  onTrustChange?: (trust: string) => void | Promise<void>;
  nodes: string[];
  books?: string[];
  token: string;
  /** Pass either `secret` or `signer`. */
  secret?: string | Uint8Array;
  signer?: Signer;
  account?: string | null;
}): Promise<Network>;

/** Verifies a receipt, a non-inclusion proof or a state record offline. After epoch 64, pass trust.json. */
export function verdictOf(proof: Uint8Array, genesis: Uint8Array, trust?: string | Uint8Array | null): {
  /** The proof verifies and its result is final. A rejected payment is ok; a held one is not. */
  ok: boolean;
  /** The proof verifies. */
  genuine: boolean;
  /** It proves that a payee received money, which a void does not. Check payee and amount too. */
  paid: boolean;
  /** It proves that the payer's funds were reserved as of its block. */
  reserved: boolean;
  /** The amounts that the receipt proves were paid. A capture has the captured amount. */
  legs: { payer: string; payee: string; amount: string; asset: string }[];
  status?: Outcome["status"] | Interim["status"] | null;
  reason?: string | null;
  refused?: object;
  checks?: object[];
};
