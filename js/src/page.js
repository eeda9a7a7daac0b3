// The verifier's web page. It takes two files and shows each check with an explanation. File
// contents are always rendered as text, never as HTML.

import { toHex } from "./bytes.js";
import { genesisFromBytes, kindOf, proofFromBytes, recordFromBytes, spreadOut } from "./document.js";
import { instant, transactionFacts } from "./facts.js";
import { heldIn, nameOf } from "./values.js";
import { verdictOf } from "./verdict.js";
import { EXIT_INTERIM, networkOf } from "./verify.js";

/** A plain-language explanation of each check, for readers who do not know the format. */
const WHY = {
  form: "Every field is present, has a valid size and is in canonical form.",
  members: "The genesis file lists the first validators, and each later validator set is certified by the previous one.",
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
};
/** Explanations that differ for a non-inclusion proof. */
const WHY_ABSENT = {
  transaction: "The payment is for this network. The proof says nothing about other networks.",
  identity: "The signed payment includes its deadline, so it could appear in only one expiry window.",
};
const ASSURANCE = {
  BFT: "BFT: reliable unless at least a third of the validators signed something false",
  CFT: "CFT: a majority signed; validators are assumed to be honest, although they may crash",
};

const files = { genesis: null, receipt: null };
const element = (id) => document.getElementById(id);

function add(parent, tag, text, className = "") {
  const child = document.createElement(tag);
  child.textContent = text;
  child.className = className;
  parent.append(child);
  return child;
}

async function take(which, file) {
  const drop = element(`drop-${which}`);
  drop.querySelector(".name").textContent = file.name;
  drop.classList.add("full");
  const content = await file.arrayBuffer();
  files[which] = new Uint8Array(content);
  show();
}

function show() {
  for (const id of ["facts", "checks"]) element(id).replaceChildren();
  if (files.genesis === null || files.receipt === null) return;
  const kind = kindOf(files.receipt);
  const file = kind === "receipt" ? spreadOut(files.receipt) : files.receipt;
  const verdict = verdictOf(file, files.genesis);
  const reasons = kind === "absence" ? { ...WHY, ...WHY_ABSENT } : WHY;
  if (verdict.refused !== undefined) {
    const { file: which, code, detail } = verdict.refused;
    say("bad", `NOT VERIFIED: the ${which} file cannot be read (${code}: ${detail})`);
    return;
  }
  for (const { name, ok, sentence } of verdict.checks) {
    const item = add(element("checks"), "li", "", ok ? "" : "failed");
    add(item, "span", ok ? "ok" : "FAIL", "mark");
    add(item, "span", name);
    const why = add(item, "span", sentence, "sentence");
    if (Object.hasOwn(reasons, name)) add(why, "small", reasons[name]);
  }
  if (!verdict.ok) {
    say("bad", `NOT VERIFIED: this ${kind} proves nothing.`);
    return;
  }
  const said = `assurance ${verdict.assurance}: ${SAID[kind](verdict)}`;
  if (verdict.exit_code === EXIT_INTERIM) {
    say("interim", `VERIFIED AS OF HEIGHT ${verdict.height} ONLY, ${said}. This outcome is not final`);
  } else {
    say("good", `VERIFIED, ${said}`);
  }
  facts(verdict, kind, file);
}

/** The one-line summary of a verified file of each kind. */
const SAID = {
  receipt: ({ status, reason }) => status.toLowerCase() + (reason === null ? "" : ` (${reason})`),
  absence: () => "never ordered, and never can be",
  record: ({ height }) => `the state after height ${height}`,
};

function say(manner, sentence) {
  const verdict = element("verdict");
  verdict.textContent = sentence;
  verdict.className = manner;
}

function facts(verdict, kind, file) {
  const network = networkOf(genesisFromBytes(files.genesis));
  const rows = [
    ...(kind === "record" ? [] : transactionFacts(proofFromBytes(file, kind), network.genesis)),
    ["genesis hash", toHex(network.hash)],
    ["height", String(verdict.height)],
    ["block time", instant(verdict.time_ms)],
    ["assurance", ASSURANCE[verdict.assurance]],
  ];
  if (verdict.consumed === false) rows.push(["about", "these bytes only: the payer's own payment may still settle"]);
  if (kind === "record") {
    const { key, value } = recordFromBytes(file);
    rows.push(["record", nameOf(key)], ...(value === null ? [["held", "there was no such record"]] : heldIn(key, value)));
  }
  for (const [name, value] of rows) {
    add(element("facts"), "dt", name);
    add(element("facts"), "dd", value);
  }
}

for (const which of ["genesis", "receipt"]) {
  const drop = element(`drop-${which}`);
  element(`file-${which}`).addEventListener("change", ({ target }) => {
    if (target.files.length > 0) take(which, target.files[0]);
    target.value = ""; // the same file may be chosen again after it was changed
  });
  drop.addEventListener("dragover", (event) => {
    event.preventDefault();
    drop.classList.add("over");
  });
  drop.addEventListener("dragleave", () => drop.classList.remove("over"));
  drop.addEventListener("drop", (event) => {
    event.preventDefault();
    drop.classList.remove("over");
    if (event.dataTransfer.files.length > 0) take(which, event.dataTransfer.files[0]);
  });
}
for (const name of ["dragover", "drop"]) window.addEventListener(name, (event) => event.preventDefault());

// Exposed for scripts that drive the page. It takes the files' contents directly.
window.verdictOf = verdictOf;
