// The npm package's entry point for Node. `open("folder", { as: "bank-a" })` reads the files from
// the bank's operator, and authenticates each node by its pinned TLS key.

import { createDecipheriv, createHash, pbkdf2Sync, randomUUID, scryptSync } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { dirname, join } from "node:path";
import { connect } from "node:tls";

import { keccak_256 } from "@noble/hashes/sha3.js";

import { encodeUtf8, toHex } from "./bytes.js";
import { parseJson, stringifyJson } from "./json.js";
import { CLIENT_LEVEL } from "./kinds.js";
import { Network } from "./network.js";
import { deriveNodeToken } from "./node_token.js";
import { Refused } from "./refused.js";

export { Network, OutcomeUnknown } from "./network.js";
export { Refused } from "./refused.js";
export { verifyPaymentProof as verdictOf } from "./verdict.js";

/** Time limits for the TCP and TLS handshakes, and for a whole request including them. */
const CONNECT_TIMEOUT_MS = 10_000;
const RESPONSE_TIMEOUT_MS = 30_000;
/** The number of connections to each server. Further requests wait, within their time limit. */
const CONNECTIONS_MAX = 64;
const RESPONSE_BYTES_MAX = 16 * 1024 * 1024;
const SCRYPT_BYTES_MAX = 1024 ** 3;

/**
 * Returns a `Network` client for one payer. `folder` is network.json or its directory, and `as`
 * selects a keystore and token in that directory.
 *
 * Alternatively, pass `token` and one of `keystore` (a path) with `password`, `secret` (hex) or a
 * `signer` hook. A bank's customer also passes `account`.
 */
export async function open(folder, { as = "", keystore, password, secret, signer, token, account = null } = {}) {
  const configPath = folder.endsWith(".json") ? folder : join(folder, "network.json");
  const configDir = dirname(configPath);
  const config = JSON.parse(readFileSync(configPath, "utf8"));
  const readFirstLine = (name) => readFileSync(join(configDir, name), "utf8").split(/\r?\n/, 1)[0];
  const keystorePath = keystore ?? join(configDir, `wallets/${as}.keystore.json`);
  const loadSecret = () =>
    decryptKeystore(
      JSON.parse(readFileSync(keystorePath, "utf8")),
      password ?? readFirstLine(`wallets/${as}.password`),
    );
  const secretKey = secret ?? (signer ? undefined : loadSecret());
  const bearerToken =
    token ?? (existsSync(join(configDir, `tokens/${as}.jwt`)) ? readFirstLine(`tokens/${as}.jwt`).trim() : "");
  const createTransports = (entries, shownToken) =>
    (Array.isArray(entries) ? entries : []).map((entry) => createPinnedTransport(entry, shownToken));
  const genesis = readFileSync(join(configDir, config.genesis));
  const trustPath = join(dirname(join(configDir, config.genesis)), "trust.json");
  // The genesis does not have the keys of a bank that was admitted later, but its own folder lists it.
  const usesBankKey = keystore === undefined && secret === undefined && signer === undefined;
  const ownBank = usesBankKey ? config.participants?.find((bank) => bank.name === as) : undefined;
  return new Network({
    genesis,
    trust: existsSync(trustPath) ? readFileSync(trustPath) : null,
    onTrustChange: (text) => saveTrust(trustPath, text),
    nodes: createTransports(config.endpoints, deriveNodeToken(bearerToken)),
    books: createTransports(selectBooksEndpoints(config, bearerToken), bearerToken),
    secret: secretKey,
    signer,
    account: account ?? ownBank?.root_account ?? null,
  });
}

/** Atomically stores new validator set changes, and keeps what other programs have added to the file. */
function saveTrust(path, text) {
  const trust = parseJson(encodeUtf8(text));
  const stored = existsSync(path) ? parseJson(readFileSync(path)) : null;
  if (stored?.get("epochs").length >= trust.get("epochs").length) return;
  if (stored?.has("admissions")) trust.set("admissions", stored.get("admissions"));
  const tempPath = `${path}.${randomUUID()}.new`;
  writeFileSync(tempPath, `${stringifyJson(trust, 0)}\n`, { flush: true });
  renameSync(tempPath, path);
}

/**
 * Returns the books instances to ask: the shards that list the token's bank, or else all instances.
 * A shard refuses a request about another shard's account, and never reports its id as unused.
 */
function selectBooksEndpoints({ books, book_shards: shards }, token) {
  const [fullInstances, shardInstances] = [books, shards].map((entries) => (Array.isArray(entries) ? entries : []));
  let bank;
  try {
    bank = JSON.parse(Buffer.from(token.split(".")[1], "base64url")).participant;
  } catch {
    // Without a readable claim, every shard is asked.
  }
  const ownShards = shardInstances.filter((entry) => entry.banks?.includes(bank));
  return ownShards.length > 0 ? ownShards : [...shardInstances, ...fullInstances];
}

/**
 * Returns a request function for one server. Its TLS key is checked before the token or any other
 * data is sent.
 */
function createPinnedTransport({ name, url, tls_key_hash: pinnedKeyHash }, token) {
  const agent = new Agent({ keepAlive: true, maxSockets: CONNECTIONS_MAX });
  agent.createConnection = (options, done) => {
    const socket = connect({ ...options, rejectUnauthorized: false, minVersion: "TLSv1.3" });
    const onTimeout = () => socket.destroy(new Error(`${name} did not complete the TLS handshake`));
    const timer = setTimeout(onTimeout, CONNECT_TIMEOUT_MS).unref();
    socket.unref(); // only the timer of a request that is still awaited keeps the process alive
    socket.once("error", done);
    socket.once("secureConnect", () => {
      clearTimeout(timer);
      socket.removeListener("error", done);
      const key = socket.getPeerX509Certificate().publicKey.export({ type: "spki", format: "der" });
      const matchesPin =
        createHash("sha256").update(key).digest("hex") === pinnedKeyHash.replace(/^0x/, "").toLowerCase();
      if (matchesPin) return done(null, socket);
      socket.destroy();
      done(new Error(`the TLS key of ${name} does not match network.json`));
    });
  };
  const headers = { Authorization: `Bearer ${token}`, "Tallystick-Level": String(CLIENT_LEVEL) };
  const send = (method, path, body, timeoutSignal) =>
    new Promise((resolve, reject) => {
      let sent = false;
      const fail = (error) => reject(Object.assign(error, { sent }));
      if (timeoutSignal.aborted) return fail(timeoutSignal.reason);
      const requestHeaders =
        body === null
          ? headers
          : { ...headers, "Content-Type": "application/json", "Content-Length": Buffer.byteLength(body) };
      const clientRequest = request(new URL(path, url), { method, agent, headers: requestHeaders }, (response) => {
        const chunks = [];
        let size = 0;
        response.on("data", (chunk) => {
          size += chunk.length;
          if (size > RESPONSE_BYTES_MAX) clientRequest.destroy(new Error(`the response from ${name} is too large`));
          chunks.push(chunk);
        });
        response.on("end", () =>
          resolve({ status: response.statusCode, bytes: new Uint8Array(Buffer.concat(chunks)) }),
        );
        response.on("error", fail);
      });
      timeoutSignal.addEventListener("abort", () => {
        clientRequest.destroy();
        fail(timeoutSignal.reason);
      });
      clientRequest.on("socket", (socket) => {
        sent = true;
        socket.unref();
      });
      clientRequest.on("error", fail);
      clientRequest.end(body ?? undefined);
    });
  // The agent does not count a connection until its key is checked, so it cannot enforce its limit.
  const runInTurn = limitConcurrency(CONNECTIONS_MAX);
  return (method, path, body, abortSignal) => {
    const timeout = new AbortController();
    const onTimeout = () => timeout.abort(new Error(`${name} did not respond within ${RESPONSE_TIMEOUT_MS / 1000} s`));
    const timer = setTimeout(onTimeout, RESPONSE_TIMEOUT_MS);
    // An abandoned request runs on if it has begun, so that its connection can be reused.
    abortSignal?.addEventListener("abort", () => timer.unref());
    return runInTurn(() => {
      if (abortSignal?.aborted) throw Object.assign(new Error(`the request to ${name} was abandoned`), { sent: false });
      return send(method, path, body, timeout.signal);
    }).finally(() => clearTimeout(timer));
  };
}

/** Returns a function that runs asynchronous tasks in order, at most `runningMax` at a time. */
function limitConcurrency(runningMax) {
  const waiting = [];
  let runningCount = 0;
  return async (task) => {
    if (runningCount < runningMax) runningCount++;
    else await new Promise((resolve) => waiting.push(resolve));
    try {
      return await task();
    } finally {
      if (waiting.length > 0) waiting.shift()();
      else runningCount--;
    }
  };
}

/** Decrypts an Ethereum version 3 keystore, trying each Unicode normalization of the password. */
function decryptKeystore({ crypto: encrypted }, password) {
  const ciphertext = Buffer.from(encrypted.ciphertext, "hex");
  for (const candidate of new Set([
    password,
    ...["NFC", "NFD", "NFKC", "NFKD"].map((form) => password.normalize(form)),
  ])) {
    const key = deriveKey(encrypted, Buffer.from(candidate, "utf8"));
    if (toHex(keccak_256(Buffer.concat([key.subarray(16, 32), ciphertext]))) !== encrypted.mac) continue;
    const decipher = createDecipheriv(
      "aes-128-ctr",
      key.subarray(0, 16),
      Buffer.from(encrypted.cipherparams.iv, "hex"),
    );
    return new Uint8Array(Buffer.concat([decipher.update(ciphertext), decipher.final()]));
  }
  throw new Refused("BAD_KEYSTORE", "wrong password for this keystore");
}

function deriveKey({ kdf, kdfparams: params }, password) {
  const salt = Buffer.from(params.salt, "hex");
  if (kdf !== "scrypt") return pbkdf2Sync(password, salt, params.c, params.dklen, "sha256");
  if (128 * params.n * params.r > SCRYPT_BYTES_MAX)
    throw new Refused("BAD_KEYSTORE", "the keystore's scrypt parameters require too much memory");
  return scryptSync(password, salt, params.dklen, {
    N: params.n,
    r: params.r,
    p: params.p,
    maxmem: 2 * SCRYPT_BYTES_MAX,
  });
}
