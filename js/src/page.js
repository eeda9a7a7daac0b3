// The verifier's web page. It takes the files and shows each check with an explanation. File
// contents are always rendered as text, never as HTML.

import { toHex } from "./bytes.js";
import { detectProofKind, expandSingleLineReceipt, parseGenesis, parseProof, parseRecord } from "./document.js";
import { buildTransactionRows, formatTimestamp } from "./facts.js";
import { buildRecordRows, formatRecordKey } from "./values.js";
import { verifyProofFile } from "./verdict.js";
import { EXIT_INTERIM, deriveNetwork } from "./verify.js";

/** A plain-language explanation of each check, for readers who do not know the format. */
const EXPLANATIONS = {
  form: "Every field is present, has a valid size and is in canonical form.",
  members:
    "The genesis file lists the first validators, and each later validator set is certified by the previous one.",
  header: "The block belongs to the network of this genesis file.",
  link: "The block hash covers both the order of the transactions and their outcomes.",
  certificate: "A quorum of validators signed that block hash, so no conflicting block can be final.",
  transaction: "The payment is for this network and was ordered within its deadline.",
  identity: "The outcome refers to exactly this transaction and to the digest that the payer signed.",
  signatures: "Each signature is valid for its public key. The outcome shows whether those keys belong to the account.",
  ordered: "The payment is included in the block.",
  executed: "The outcome is included in the block's results.",
  outcome: "The outcome does not contradict itself or the payment.",
  closed: "Block times never decrease, so no transaction can be added to that expiry window.",
  window: "The validators certified the complete list of ordered transactions with a deadline in that window.",
  absent: "The entries are sorted, and the payment would fall between two adjacent ones, so it is not in the list.",
  state: "The validators certified the whole state, in which this record has exactly one possible position.",
  signers: "A quorum of validators checked this in their own ledgers. A confidential network gives no Merkle proofs.",
};
/** Explanations that differ for a non-inclusion proof. */
const ABSENCE_EXPLANATIONS = {
  transaction: "The payment is for this network. The proof says nothing about other networks.",
  identity: "The signed payment includes its deadline, so it could appear in only one expiry window.",
};
const ASSURANCE_LABELS = {
  BFT: "BFT: reliable unless at least a third of the validators signed something false",
  CFT: "CFT: a majority signed; validators are assumed to be honest, although they may crash",
};

const files = { genesis: null, trust: null, receipt: null };
const getElement = (id) => document.getElementById(id);

function appendElement(parent, tag, text, className = "") {
  const child = document.createElement(tag);
  child.textContent = text;
  child.className = className;
  parent.append(child);
  return child;
}

async function loadFile(fileRole, file) {
  const dropZone = getElement(`drop-${fileRole}`);
  dropZone.querySelector(".name").textContent = file.name;
  dropZone.classList.add("full");
  const content = await file.arrayBuffer();
  files[fileRole] = new Uint8Array(content);
  renderResult();
}

function renderResult() {
  for (const id of ["facts", "checks"]) getElement(id).replaceChildren();
  if (files.genesis === null || files.receipt === null) return;
  const kind = detectProofKind(files.receipt);
  const file = kind === "receipt" ? expandSingleLineReceipt(files.receipt) : files.receipt;
  const verdict = verifyProofFile(file, files.genesis, files.trust);
  const explanations = kind === "absence" ? { ...EXPLANATIONS, ...ABSENCE_EXPLANATIONS } : EXPLANATIONS;
  if (verdict.refused !== undefined) {
    const { file: fileRole, code, detail } = verdict.refused;
    showVerdict("bad", `NOT VERIFIED: the ${fileRole} file cannot be read (${code}: ${detail})`);
    return;
  }
  for (const { name, ok, sentence: message } of verdict.checks) {
    const item = appendElement(getElement("checks"), "li", "", ok ? "" : "failed");
    appendElement(item, "span", ok ? "ok" : "FAIL", "mark");
    appendElement(item, "span", name);
    const messageElement = appendElement(item, "span", message, "sentence");
    if (Object.hasOwn(explanations, name)) appendElement(messageElement, "small", explanations[name]);
  }
  if (!verdict.ok) {
    showVerdict("bad", `NOT VERIFIED: this ${kind} proves nothing.`);
    return;
  }
  const summary = `assurance ${verdict.assurance}: ${SUMMARY_FORMATTERS[kind](verdict)}`;
  if (verdict.exit_code === EXIT_INTERIM) {
    showVerdict("interim", `VERIFIED AS OF HEIGHT ${verdict.height} ONLY, ${summary}. This outcome is not final`);
  } else {
    showVerdict("good", `VERIFIED, ${summary}`);
  }
  renderFacts(verdict, kind, file);
}

/** The one-line summary of a verified file of each kind. */
const SUMMARY_FORMATTERS = {
  receipt: ({ status, reason }) => status.toLowerCase() + (reason === null ? "" : ` (${reason})`),
  absence: () => "never ordered, and never can be",
  record: ({ height }) => `the state after height ${height}`,
};

function showVerdict(className, message) {
  const banner = getElement("verdict");
  banner.textContent = message;
  banner.className = className;
}

function renderFacts(verdict, kind, file) {
  const network = deriveNetwork(parseGenesis(files.genesis));
  const rows = [
    ...(kind === "record" ? [] : buildTransactionRows(parseProof(file, kind), network.genesis)),
    ["genesis hash", toHex(network.hash)],
    ["height", String(verdict.height)],
    ["block time", formatTimestamp(verdict.time_ms)],
    ["assurance", ASSURANCE_LABELS[verdict.assurance]],
  ];
  if (verdict.consumed === false) rows.push(["about", "these bytes only: the payer's own payment may still settle"]);
  if (kind === "record") {
    const { key, value } = parseRecord(file);
    rows.push(
      ["record", formatRecordKey(key)],
      ...(value === null ? [["held", "there was no such record"]] : buildRecordRows(key, value)),
    );
  }
  for (const [name, value] of rows) {
    appendElement(getElement("facts"), "dt", name);
    appendElement(getElement("facts"), "dd", value);
  }
}

for (const fileRole of ["genesis", "receipt", "trust"]) {
  const dropZone = getElement(`drop-${fileRole}`);
  getElement(`file-${fileRole}`).addEventListener("change", ({ target }) => {
    if (target.files.length > 0) loadFile(fileRole, target.files[0]);
    target.value = ""; // the same file may be chosen again after it was changed
  });
  dropZone.addEventListener("dragover", (event) => {
    event.preventDefault();
    dropZone.classList.add("over");
  });
  dropZone.addEventListener("dragleave", () => dropZone.classList.remove("over"));
  dropZone.addEventListener("drop", (event) => {
    event.preventDefault();
    dropZone.classList.remove("over");
    if (event.dataTransfer.files.length > 0) loadFile(fileRole, event.dataTransfer.files[0]);
  });
}
for (const name of ["dragover", "drop"]) window.addEventListener(name, (event) => event.preventDefault());

// Exposed for scripts that drive the page. It takes the files' contents directly.
window.verdictOf = verifyProofFile;
