// Verifies proofs of single records in the certified state, a Merkle map from keys to records
// (docs/reference/wire-formats.md, section 5).

import { bytesEqual, compareBytes, sha256, taggedHash, toBigEndian, toHex } from "./bytes.js";

const BUCKET_KEYS_MAX = 32;
const NO_BLIND = new Uint8Array(32);

/**
 * Returns whether the state with `root` has exactly `value` under `key`. A null `value` checks that
 * the key is absent.
 */
export function verifyStateProof(root, key, value, proof, blind = NO_BLIND) {
  const keyHash = sha256(key);
  const leaf = value === null ? null : taggedHash("leaf", blind, toBigEndian(key.length, 2), key, value);
  const entries = parseBucket(proof.bucket);
  const pathPrefix = toHex(keyHash).slice(0, proof.steps.length);
  // A bucket must be canonical: complete entries with unique, ascending keys that all lie on the
  // proof's path.
  if (entries === null || !entries.every(({ key: entryKey }) => toHex(entryKey).startsWith(pathPrefix))) return false;
  const provenLeaf = entries.find(({ key: entryKey }) => bytesEqual(entryKey, keyHash))?.leaf ?? null;
  const leafMatches = leaf === null || provenLeaf === null ? leaf === provenLeaf : bytesEqual(leaf, provenLeaf);
  const computedRoot = computeStateRoot(keyHash, proof, entries.length);
  return leafMatches && computedRoot !== null && bytesEqual(computedRoot, root);
}

function parseBucket(bucket) {
  if (bucket.length % 64 !== 0) return null;
  const entries = Array.from({ length: bucket.length / 64 }, (_, index) => ({
    key: bucket.subarray(64 * index, 64 * index + 32),
    leaf: bucket.subarray(64 * index + 32, 64 * index + 64),
  }));
  const isSorted = entries.every(({ key }, index) => index === 0 || compareBytes(entries[index - 1].key, key) < 0);
  return isSorted ? entries : null;
}

/**
 * Computes the root from the bucket upwards. Returns null if an inner node has so few keys that it
 * should be a bucket.
 */
function computeStateRoot(keyHash, { bucket, steps }, keyCount) {
  const nibbles = toHex(keyHash);
  let childKeyCount = BigInt(keyCount);
  let hash = taggedHash("bucket", bucket);
  for (let depth = steps.length - 1; depth >= 0; depth--) {
    const { count, siblings } = steps[depth];
    if (count <= BUCKET_KEYS_MAX || count < childKeyCount) return null;
    const offset = 32 * parseInt(nibbles[depth], 16);
    hash = taggedHash("inner", toBigEndian(count, 8), siblings.subarray(0, offset), hash, siblings.subarray(offset));
    childKeyCount = count;
  }
  return hash;
}
