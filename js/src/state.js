// Verifies proofs of single records in the certified state, a Merkle map from keys to records
// (docs/reference/wire-formats.md, section 5).

import { bigEndian, compare, equal, sha256, tagged, toHex } from "./bytes.js";

const BUCKET_KEYS_MAX = 32;
const NO_BLIND = new Uint8Array(32);

/**
 * Returns whether the state with `root` has exactly `value` under `key`. A null `value` checks that
 * the key is absent.
 */
export function holds(root, key, value, proof, blind = NO_BLIND) {
  const place = sha256(key);
  const leaf = value === null ? null : tagged("leaf", blind, bigEndian(key.length, 2), key, value);
  const entries = entriesOf(proof.bucket);
  const path = toHex(place).slice(0, proof.steps.length);
  // A bucket must be canonical: complete entries with unique, ascending keys that all lie on the
  // proof's path.
  if (entries === null || !entries.every(({ key: each }) => toHex(each).startsWith(path))) return false;
  const found = entries.find(({ key: each }) => equal(each, place))?.leaf ?? null;
  const said = leaf === null || found === null ? leaf === found : equal(leaf, found);
  const ledTo = rootAbove(place, proof, entries.length);
  return said && ledTo !== null && equal(ledTo, root);
}

function entriesOf(bucket) {
  if (bucket.length % 64 !== 0) return null;
  const entries = Array.from({ length: bucket.length / 64 }, (_, at) => ({
    key: bucket.subarray(64 * at, 64 * at + 32),
    leaf: bucket.subarray(64 * at + 32, 64 * at + 64),
  }));
  const ascending = entries.every(({ key }, at) => at === 0 || compare(entries[at - 1].key, key) < 0);
  return ascending ? entries : null;
}

/**
 * Computes the root from the bucket upwards. Returns null if an inner node has so few keys that it
 * should be a bucket.
 */
function rootAbove(place, { bucket, steps }, keys) {
  const nibbles = toHex(place);
  let below = BigInt(keys);
  let hash = tagged("bucket", bucket);
  for (let depth = steps.length - 1; depth >= 0; depth--) {
    const { count, siblings } = steps[depth];
    if (count <= BUCKET_KEYS_MAX || count < below) return null;
    const at = 32 * parseInt(nibbles[depth], 16);
    hash = tagged("inner", bigEndian(count, 8), siblings.subarray(0, at), hash, siblings.subarray(at));
    below = count;
  }
  return hash;
}
