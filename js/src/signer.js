// Signs transactions with a secret key, or through a signer hook that keeps the key elsewhere:
// a browser wallet, a hardware token or a key management service.

import { secp256k1 } from "@noble/curves/secp256k1.js";

import { bytesEqual, fromHex } from "./bytes.js";
import { verifySpendSignature } from "./keys.js";
import { Refused } from "./refused.js";

const { Point, Signature } = secp256k1;
const SUITE_SECP256K1_EIP712 = 0n;

/** Returns the bytes of a secret key in hex. A typing error must not select another key. */
export function parseSecret(text) {
  const match = /^(?:0x)?([0-9a-f]{64})$/i.exec(text.trim());
  if (!match) throw new Refused("BAD_FIELD", "`secret` must be 64 hex digits");
  return fromHex(match[1]);
}

/** Returns the signer hook for a secret key. */
export const createLocalSigner = (secret) => ({
  publicKey: secp256k1.getPublicKey(secret, true),
  sign: ({ digest }) => secp256k1.sign(digest, secret, { prehash: false, format: "compact" }),
});

/** Returns the hook's compressed public key, or null if it names none. */
export function getSignerPublicKey(signer) {
  if (typeof signer?.sign !== "function") {
    throw new Refused("BAD_FIELD", "pass `secret`, or a `signer` that has a `sign` function");
  }
  if ((signer.publicKey ?? null) === null) return null;
  try {
    return Point.fromBytes(toBytes(signer.publicKey)).toBytes(true);
  } catch {
    throw new Refused("BAD_FIELD", "signer.publicKey must be a secp256k1 key of 33 or 65 bytes");
  }
}

/** Asks the hook to sign, and returns the verified signature as a transaction's witness. */
export async function createWitness(signer, digest, typedData) {
  const rawSignature = await signer.sign({ digest: digest.slice(), typedData });
  const { signature, recovered: recoveredKey } = decodeSignature(rawSignature, digest);
  const key = getSignerPublicKey(signer) ?? recoveredKey;
  if (key === null) {
    throw badSignatureError("the signer must have a `publicKey`, or return 65 bytes (r, s, v)");
  }
  if (!verifySpendSignature(key, digest, signature) || !bytesEqual(key, recoveredKey ?? key)) {
    throw badSignatureError("the signature does not match signer.publicKey and this transaction");
  }
  return { suite: SUITE_SECP256K1_EIP712, key, signature };
}

/** Returns r‖s with low s, and the public key if the signature has a recovery id. */
function decodeSignature(rawSignature, digest) {
  try {
    const bytes = toBytes(rawSignature);
    const parsed = [64, 65].includes(bytes.length)
      ? Signature.fromBytes(bytes.subarray(0, 64), "compact")
      : Signature.fromBytes(bytes, "der");
    const recoverable = bytes.length === 65 ? parsed.addRecoveryBit(bytes[64] % 27) : null;
    const lowS = parsed.hasHighS() ? Point.Fn.ORDER - parsed.s : parsed.s;
    return {
      signature: new Signature(parsed.r, lowS).toBytes("compact"),
      recovered: recoverable?.recoverPublicKey(digest).toBytes(true) ?? null,
    };
  } catch {
    throw badSignatureError("the signer must return 64 bytes (r, s), 65 bytes (r, s, v) or DER");
  }
}

function toBytes(value) {
  if (typeof value !== "string") return new Uint8Array(value);
  return fromHex(/^(?:0x)?((?:[0-9a-f]{2})+)$/i.exec(value)[1]);
}

const badSignatureError = (detail) => new Refused("BAD_SIGNATURE", `nothing was sent: ${detail}`);
