/* Decrypts a keystore file and signs with its key, inside the browser. Neither the file, the password nor the key is sent anywhere. */

import "./ethers.umd.min.js";

const { SigningKey, TypedDataEncoder, decryptKeystoreJson } = globalThis.ethers;

/* The command line's limits. A keystore states its own cost, which could freeze the tab. */
const FILE_BYTES_MAX = 64 * 1024;
const SCRYPT_BYTES_MAX = 512 * 1024 * 1024;
const SCRYPT_WORK_MAX = 2 ** 24;
const PBKDF2_ROUNDS_MAX = 10_000_000;
/* The page repaints after this many signatures. */
const SIGNATURES_PER_STEP = 100;
const NOT_A_KEYSTORE = "this file is not a keystore. Choose the file that “tallystick keys new” created.";

/* Returns the keystore as JSON text, whichever Unicode encoding an editor saved it in. */
async function readKeystore(file) {
  if (file.size > FILE_BYTES_MAX) throw new Error(NOT_A_KEYSTORE);
  const bytes = new Uint8Array(await file.arrayBuffer());
  const text = new TextDecoder({ 0xff: "utf-16le", 0xfe: "utf-16be" }[bytes[0]] ?? "utf-8").decode(bytes);
  let cost;
  try {
    const keystore = JSON.parse(text);
    cost = (keystore.crypto ?? keystore.Crypto).kdfparams;
  } catch {
    // Reported below.
  }
  if (!cost) throw new Error(NOT_A_KEYSTORE);
  const { n = 0, r = 0, p = 0, c = 0 } = cost;
  if (!(128 * n * r <= SCRYPT_BYTES_MAX && n * r * p <= SCRYPT_WORK_MAX && c <= PBKDF2_ROUNDS_MAX)) {
    throw new Error("decrypting this keystore would take too much time or memory.");
  }
  return text;
}

/* Systems encode an umlaut in different ways, so each Unicode form of the password is tried. */
async function decryptKey(file, password, showStatus) {
  const keystore = await readKeystore(file);
  const showProgress = (share) => showStatus(`Decrypting the keystore… ${Math.floor(100 * share)}%`);
  const forms = ["NFC", "NFD", "NFKC", "NFKD"].map((form) => password.normalize(form));
  for (const candidate of new Set([password, ...forms])) {
    try {
      const { privateKey } = await decryptKeystoreJson(keystore, new TextEncoder().encode(candidate), showProgress);
      return new SigningKey(privateKey);
    } catch (error) {
      if (error.argument !== "password") throw new Error("this keystore is damaged, or has an unsupported format.");
    }
  }
  throw new Error("the password is wrong.");
}

/* Returns the signatures that a form asks for, separated by spaces: one for its typed data (EIP-712), or one for each of its digests. */
export async function signWithKeystore(form, file, password, showStatus) {
  const key = await decryptKey(file, password, showStatus);
  if (!form.dataset.digests) {
    const { domain, types, message } = JSON.parse(form.dataset.typed);
    delete types.EIP712Domain;
    return key.sign(TypedDataEncoder.hash(domain, types, message)).serialized;
  }
  const digests = form.dataset.digests.split(" ");
  const signatures = [];
  for (const digest of digests) {
    signatures.push(key.sign(`0x${digest}`).serialized);
    if (signatures.length % SIGNATURES_PER_STEP === 0) {
      showStatus(`Signing… ${signatures.length} of ${digests.length}`);
      await new Promise((resolve) => setTimeout(resolve));
    }
  }
  return signatures.join(" ");
}
