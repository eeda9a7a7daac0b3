// The schemas of genesis files, receipts, non-inclusion proofs and state records (docs/reference/wire-formats.md,
// sections 2, 5, 6, 8 and 9). Transactions are in `kinds.js`.

import { FIRST_NUMERIC_REASON, REASONS } from "./reasons.js";
import { U16, U32, U63, bool, bytes, enumeration, int, list, literal, minorUnits, optional, struct, text } from "./schema.js";

export const HASH = bytes(32);
export const KEY = bytes(33);
export const SIGNATURE = bytes(64);
export const CHAIN = int(1n, 2n ** 52n - 1n);
export const TIME = int(0n, 2n ** 53n - 1n);
const VERSION = int(1n, 2n ** 16n - 1n);
const NAME = text(1, 64);
export const ASSET = text(3, 12, /^[A-Z][A-Z0-9]+$/);
export const AMOUNT = minorUnits(1n, 2n ** 63n - 1n);
export const SUM = minorUnits(0n, 2n ** 63n - 1n);
export const MEMBER_ID = int(0n, 999n);
const UP_TO_A_MINUTE_MS = int(10n, 60_000n);

const numberNames = (first, labels) => new Map(labels.map((name, index) => [name, BigInt(first + index)]));
/** An enum whose names are numbered consecutively from `first`. */
const closedEnum = (first, ...labels) => enumeration(numberNames(first, labels));
/**
 * Like `closedEnum`, but also accepts higher numbers below `end`, which are reserved for later releases.
 */
const openEnum = (first, end, ...labels) => enumeration(numberNames(first, labels), int(BigInt(first + labels.length), end - 1n));

const KINDS = [
  "OPEN_ACCOUNT",
  "ISSUE",
  "TRANSFER",
  "CHANGE_MEMBERS",
  "ACTIVATE_SPARE",
  "REPLACE_KEYS",
  "RAISE_LEVEL",
  "CHANGE",
  "PAYMENT",
  "DECIDE",
  "ATTEST",
  "APPOINT",
];
/** The number of kinds that files write by name. Higher kinds appear as a number and bytes. */
export const NAMED_KIND_COUNT = BigInt(KINDS.length);
const ruleEnum = (last) => closedEnum(1, ...Array.from({ length: last }, (_, index) => `R${String(index + 1).padStart(2, "0")}`));
const NAMED_REASONS = Array.from(REASONS.values()).filter(({ number }) => number < FIRST_NUMERIC_REASON);
const REASON_NUMBERS = new Map([[null, 0n], ...NAMED_REASONS.map((reason) => [reason.code, reason.number])]);

export const MEMBER = struct("Member", { id: U16, name: NAME, participant: U32, vote_key: HASH, tls_key_hash: HASH });
export const SPARE = struct("Spare", { id: U16, participant: U32 });
export const CHECKPOINT_KEY = struct("CheckpointKey", { member: U16, key: bytes(48), possession: bytes(96) });

// Section 2.

const PARAMETERS = struct("Parameters", {
  max_validity_ms: int(1_000n, 7n * 86_400_000n),
  window_ms: int(1_000n, 3_600_000n),
  precision_ms: int(1n, 60_000n),
  late_ms: int(100n, 600_000n),
  idle_block_ms: UP_TO_A_MINUTE_MS,
  view_timeout_ms: UP_TO_A_MINUTE_MS,
  view_timeout_ms_max: int(10n, 8_000n),
  pipeline: int(1n, 8n),
  block_transactions_max: int(1n, 4_096n),
  block_work_max: int(10n, 1_000_000n),
  checkpoint_blocks: int(10n, 1_000_000n),
  checkpoint_ms: int(100n, 86_400_000n),
});
const PARTICIPANT = struct("Participant", {
  id: U32,
  name: NAME,
  keys: list(KEY, 1, 10),
  threshold: int(1n, 10n),
  seed: bytes(16),
});
const ASSET_ENTRY = struct("Asset", {
  code: ASSET,
  exponent: int(0n, 6n),
  issuer: U32,
  supply_cap_minor: AMOUNT,
});
const RULE_ENTRY = struct("Rule", {
  rule: int(1n, 30n),
  version: int(1n, 2n ** 32n - 1n),
  asset: ASSET,
  tier: int(0n, 3n),
  limit_minor: SUM,
});

export const GENESIS = struct("Genesis", {
  version: literal(VERSION, 1n),
  name: NAME,
  lane: U16,
  engine: literal(NAME, "pbft", "raft"),
  created_ms: TIME,
  parameters: PARAMETERS,
  members: list(MEMBER, 1, 64),
  participants: list(PARTICIPANT, 1, 4_096),
  assets: list(ASSET_ENTRY, 0, 64),
  rules: list(RULE_ENTRY, 0, 1_000),
  governor: U32,
  spares: list(SPARE, 0, 256),
  checkpoint_keys: list(CHECKPOINT_KEY, 0, 64),
});

// Sections 6, 8 and 9.

export const HEADER = struct("Header", {
  version: VERSION,
  chain: CHAIN,
  lane: U16,
  epoch: U63,
  height: U63,
  parent_link: HASH,
  history_root: HASH,
  time_ms: U63,
  proposer: U16,
  tx_root: HASH,
});
export const RESULT = struct("Result", { state_root: HASH, receipts_root: HASH, next_epoch: HASH });
export const EPOCH_MEMBERS = struct("EpochMembers", {
  epoch: U63,
  members: list(MEMBER, 1, 64),
  checkpoint_keys: list(bytes(48), 0, 64),
});

const VOTE = struct("CertVote", { signer: U16, signature: SIGNATURE });
const CERTIFICATE = struct("Certificate", {
  phase: closedEnum(1, "PREPARE", "COMMIT"),
  epoch: U63,
  view: U63,
  height: U63,
  link: HASH,
  parent_link: HASH,
  votes: list(VOTE, 1, 64),
});
const PATH = list(HASH, 0, 64);
const ANCHOR = struct("Anchor", { header: HEADER, result: RESULT, path: PATH });
export const EPOCH_STEP = struct("EpochStep", {
  header: HEADER,
  result: RESULT,
  certificate: CERTIFICATE,
  members: EPOCH_MEMBERS,
});
const BLOCK_PROOF = struct("BlockProof", {
  header: HEADER,
  result: RESULT,
  certificate: CERTIFICATE,
  anchor: optional(ANCHOR),
  epochs: list(EPOCH_STEP, 0, 64),
});
const DECISION = closedEnum(0, "ALLOW", "REPORT", "HOLD", "REJECT");
const STATUS = closedEnum(1, "SETTLED", "REJECTED", "EXPIRED", "QUEUED", "HELD");
const FINDING = struct("Finding", {
  rule: ruleEnum(30),
  version: U63,
  outcome: DECISION,
  observed_minor: SUM,
  threshold_minor: SUM,
  headroom_minor: SUM,
});
export const OUTCOME = struct("Outcome", {
  version: VERSION,
  lane: U16,
  height: U63,
  index: U63,
  cause: closedEnum(0, "TRANSACTION"),
  body_id: HASH,
  digest: HASH,
  kind: closedEnum(1, ...KINDS),
  account: bytes(20),
  id: HASH,
  status: STATUS,
  final: bool,
  reason: enumeration(REASON_NUMBERS),
  findings: list(FINDING, 0, 64),
  opened: bytes(0, 20),
});

// Version 2 of outcomes and receipts.

const FINDING_2 = struct("Finding2", {
  rule: ruleEnum(999),
  version: U63,
  outcome: DECISION,
  unit: openEnum(0, 256n, "MINOR", "COUNT", "BASIS_POINTS", "SECONDS"),
  window_s: U32,
  observed: SUM,
  threshold: SUM,
  headroom: SUM,
});
export const SHOWN_FINDINGS = struct("ShownFindings", {
  version: int(1n, 1n),
  blind: bytes(16),
  findings: list(FINDING_2, 1, 64),
});
export const OUTCOME_2 = struct("Outcome2", {
  version: VERSION,
  lane: U16,
  height: U63,
  index: U63,
  cause: openEnum(0, 256n, "TRANSACTION", "RELEASED", "DENIED", "LAPSED", "FUNDED", "POSTED", "CANCELLED", "DAY_CLOSED"),
  body_id: HASH,
  digest: HASH,
  kind: openEnum(1, 128n, ...KINDS),
  account: bytes(20),
  id: HASH,
  status: STATUS,
  final: bool,
  reason: enumeration(REASON_NUMBERS, int(FIRST_NUMERIC_REASON, 2n ** 16n - 1n)),
  findings: list(FINDING, 0, 0),
  opened: bytes(0, 20),
  moved_minor: list(SUM, 0, 16),
  findings_hash: bytes(0, 32),
});

// Section 5, and the non-inclusion proofs of section 9.

const STEP = struct("Step", { count: U63, siblings: bytes(15 * 32) });
const STATE_PROOF = struct("StateProof", { bucket: bytes(0, 32 * 64), steps: list(STEP, 0, 64) });
export const WINDOWS_MARK = struct("WindowsMark", {
  format: literal(VERSION, 1n),
  oldest_ms: U63,
  current_ms: U63,
  newest_ms: U63,
  hashed: U63,
  peaks: bytes(0, 63 * 32),
});
export const CLOSED_WINDOW = struct("ClosedWindow", { count: int(1n, 2n ** 63n - 1n), root: HASH });
const NEIGHBOUR = struct("Neighbour", { index: U63, entry: bytes(117), path: PATH });
const ABSENCE_PROOF = struct("AbsenceProof", {
  mark: WINDOWS_MARK,
  mark_proof: STATE_PROOF,
  window: optional(CLOSED_WINDOW),
  window_proof: STATE_PROOF,
  before: optional(NEIGHBOUR),
  after: optional(NEIGHBOUR),
  block: BLOCK_PROOF,
});

export const RECORD = struct("ProvenRecord", {
  format: literal(NAME, "tallystick/record"),
  version: literal(VERSION, 1n),
  key: bytes(0, Infinity),
  value: optional(bytes(0, Infinity)),
  blind: HASH,
  state: STATE_PROOF,
  block: BLOCK_PROOF,
});

const COSIGNATURE = struct("Cosignature", { signer: U16, epoch: U63, read_key: HASH, key_signature: SIGNATURE, signature: SIGNATURE });
const SIGNED_BLOCK = { block: BLOCK_PROOF, epoch_step: optional(EPOCH_STEP), signatures: list(COSIGNATURE, 0, 64) };
export const SIGNED_RECORD = struct("SignedRecord", {
  format: RECORD.fields.format,
  version: literal(VERSION, 2n),
  key: RECORD.fields.key,
  value: RECORD.fields.value,
  ...SIGNED_BLOCK,
});
const SIGNED_ABSENCE_PROOF = struct("SignedAbsenceProof", { ...SIGNED_BLOCK });
export const buildSignedAbsenceSchema = (transaction) =>
  struct("SignedNonInclusionProof", { version: VERSION, transaction, digest: HASH, proof: SIGNED_ABSENCE_PROOF });

/** The schema of a non-inclusion proof. `document.js` supplies the transaction's schema. */
export const buildAbsenceSchema = (transaction) =>
  struct("NonInclusionProof", {
    version: VERSION,
    transaction,
    digest: HASH,
    proof: ABSENCE_PROOF,
  });

export const buildReceiptSchema = (transaction) =>
  struct("Receipt", {
    version: VERSION,
    transaction,
    outcome: OUTCOME,
    transaction_path: PATH,
    outcome_path: PATH,
    block: BLOCK_PROOF,
  });

export const buildReceipt2Schema = (transaction) =>
  struct("Receipt2", {
    version: VERSION,
    transaction,
    outcome: OUTCOME_2,
    transaction_path: PATH,
    outcome_path: PATH,
    block: BLOCK_PROOF,
    findings: optional(SHOWN_FINDINGS),
  });
