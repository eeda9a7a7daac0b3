// The npm package's entry point for Node. `open("folder", { as: "bank-a" })` reads the files from
// the bank's operator, and authenticates each node by its pinned TLS key.

import "./node_crypto.js";

import { createDecipheriv, createHash, pbkdf2Sync, scryptSync } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { dirname, join } from "node:path";
import { connect } from "node:tls";

import { keccak_256 } from "@noble/hashes/sha3.js";

import { toHex } from "./bytes.js";
import { CLIENT_LEVEL } from "./kinds.js";
import { Network } from "./network.js";
import { Refused } from "./refused.js";

export { Network, OutcomeUnknown } from "./network.js";
export { Refused } from "./refused.js";
export { paymentVerdictOf as verdictOf } from "./verdict.js";

/** Time limits for the TCP and TLS handshakes, and for a whole request including them. */
const CONNECT_MS = 10_000;
const ANSWER_MS = 30_000;
const ANSWER_BYTES_MAX = 16 * 1024 * 1024;
const SCRYPT_BYTES_MAX = 1024 ** 3;

/**
 * Returns a `Network` client for one payer. `folder` is network.json or its directory, and `as`
 * selects a keystore and token in that directory.
 *
 * Alternatively, pass `token` and one of `keystore` (a path) with `password`, `secret` (hex) or a
 * `signer` hook. A bank's customer also passes `account`.
 */
export async function open(folder, { as = "", keystore, password, secret, signer, token, account = null } = {}) {
  const file = folder.endsWith(".json") ? folder : join(folder, "network.json");
  const home = dirname(file);
  const network = JSON.parse(readFileSync(file, "utf8"));
  const lines = (name) => readFileSync(join(home, name), "utf8").split(/\r?\n/, 1)[0];
  const named = keystore ?? join(home, `wallets/${as}.keystore.json`);
  const stored = () => secretOf(JSON.parse(readFileSync(named, "utf8")), password ?? lines(`wallets/${as}.password`));
  const opened = secret ?? (signer ? undefined : stored());
  const bearer = token ?? (existsSync(join(home, `tokens/${as}.jwt`)) ? lines(`tokens/${as}.jwt`).trim() : "");
  const ways = (entries) => (Array.isArray(entries) ? entries : []).map((entry) => pinned(entry, bearer));
  const genesis = readFileSync(join(home, network.genesis));
  return new Network({ genesis, nodes: ways(network.endpoints), books: ways(booksOf(network, bearer)), secret: opened, signer, account });
}

/**
 * Returns the books instances to ask: the shards that list the token's bank, or else all instances.
 * A shard refuses a request about another shard's account, and never reports its id as unused.
 */
function booksOf({ books, book_shards: shards }, token) {
  const [full, sharded] = [books, shards].map((entries) => (Array.isArray(entries) ? entries : []));
  let bank;
  try {
    bank = JSON.parse(Buffer.from(token.split(".")[1], "base64url")).participant;
  } catch {
    // Without a readable claim, every shard is asked.
  }
  const own = sharded.filter((entry) => entry.banks?.includes(bank));
  return own.length > 0 ? own : [...sharded, ...full];
}

/**
 * Returns a request function for one server. Its TLS key is checked before the token or any other
 * data is sent.
 */
function pinned({ name, url, tls_key_hash: pin }, token) {
  const agent = new Agent({ keepAlive: true, maxSockets: 8 });
  agent.createConnection = (options, done) => {
    const socket = connect({ ...options, rejectUnauthorized: false, minVersion: "TLSv1.3" });
    const late = () => socket.destroy(new Error(`${name} did not complete the TLS handshake`));
    const timer = setTimeout(late, CONNECT_MS).unref();
    socket.unref(); // only the timer of a request that is still awaited keeps the process alive
    socket.once("error", done);
    socket.once("secureConnect", () => {
      clearTimeout(timer);
      socket.removeListener("error", done);
      const key = socket.getPeerX509Certificate().publicKey.export({ type: "spki", format: "der" });
      const genuine = createHash("sha256").update(key).digest("hex") === pin.replace(/^0x/, "").toLowerCase();
      if (genuine) return done(null, socket);
      socket.destroy();
      done(new Error(`the TLS key of ${name} does not match network.json`));
    });
  };
  const headers = { Authorization: `Bearer ${token}`, "Tallystick-Level": String(CLIENT_LEVEL) };
  return (method, path, body, abandoned) => {
    let timer;
    return new Promise((resolve, reject) => {
      let sent = false;
      const fail = (error) => reject(Object.assign(error, { sent }));
      const typed = body === null ? headers : { ...headers, "Content-Type": "application/json", "Content-Length": Buffer.byteLength(body) };
      const call = request(new URL(path, url), { method, agent, headers: typed }, (answer) => {
        const pieces = [];
        let size = 0;
        answer.on("data", (piece) => {
          size += piece.length;
          if (size > ANSWER_BYTES_MAX) call.destroy(new Error(`the response from ${name} is too large`));
          pieces.push(piece);
        });
        answer.on("end", () => resolve({ status: answer.statusCode, bytes: new Uint8Array(Buffer.concat(pieces)) }));
        answer.on("error", fail);
      });
      timer = setTimeout(() => {
        call.destroy();
        fail(new Error(`${name} did not respond within ${ANSWER_MS / 1000} s`));
      }, ANSWER_MS);
      // An abandoned request runs on, so that its connection can be reused.
      abandoned?.addEventListener("abort", () => timer.unref());
      call.on("socket", (socket) => {
        sent = true;
        socket.unref();
      });
      call.on("error", fail);
      call.end(body ?? undefined);
    }).finally(() => clearTimeout(timer));
  };
}

/** Decrypts an Ethereum version 3 keystore, trying each Unicode normalization of the password. */
function secretOf({ crypto: sealed }, password) {
  const cipher = Buffer.from(sealed.ciphertext, "hex");
  for (const word of new Set([password, ...["NFC", "NFD", "NFKC", "NFKD"].map((form) => password.normalize(form))])) {
    const key = derived(sealed, Buffer.from(word, "utf8"));
    if (toHex(keccak_256(Buffer.concat([key.subarray(16, 32), cipher]))) !== sealed.mac) continue;
    const decipher = createDecipheriv("aes-128-ctr", key.subarray(0, 16), Buffer.from(sealed.cipherparams.iv, "hex"));
    return new Uint8Array(Buffer.concat([decipher.update(cipher), decipher.final()]));
  }
  throw new Refused("BAD_KEYSTORE", "wrong password for this keystore");
}

function derived({ kdf, kdfparams: how }, word) {
  const salt = Buffer.from(how.salt, "hex");
  if (kdf !== "scrypt") return pbkdf2Sync(word, salt, how.c, how.dklen, "sha256");
  if (128 * how.n * how.r > SCRYPT_BYTES_MAX) throw new Refused("BAD_KEYSTORE", "the keystore's scrypt parameters require too much memory");
  return scryptSync(word, salt, how.dklen, { N: how.n, r: how.r, p: how.p, maxmem: 2 * SCRYPT_BYTES_MAX });
}
