// Verifies inclusion paths in RFC 6962 Merkle trees (docs/reference/wire-formats.md, section 5).

import { concat, equal, sha256 } from "./bytes.js";

const LEAF = Uint8Array.of(0);
const NODE = Uint8Array.of(1);

export const leafHash = (data) => sha256(concat(LEAF, data));
const nodeHash = (left, right) => sha256(concat(NODE, left, right));

/**
 * Computes the root from the leaf at `index` and its path, without knowing the tree size. Returns
 * null if no tree has such a path.
 */
export function rootOfPath(leaf, index, path) {
  let node = index;
  let hash = leaf;
  for (let left = path.length; left > 0; left--) {
    const sibling = path[path.length - left];
    if ((node & 1n) === 0n && bitCount(node) < left) {
      hash = nodeHash(hash, sibling);
    } else if (node > 0n) {
      // On the right edge only left siblings remain, so an even node moves up without a sibling.
      while ((node & 1n) === 0n) node >>= 1n;
      hash = nodeHash(sibling, hash);
    } else {
      return null;
    }
    node >>= 1n;
  }
  return node === 0n ? hash : null;
}

/**
 * Returns whether `leaf` is at `index` in the tree with `size` leaves and the given root (RFC 9162,
 * section 2.1.3.2).
 */
export function verifyInclusion(leaf, index, size, path, root) {
  if (index >= size) return false;
  let node = index;
  let last = size - 1n;
  let hash = leaf;
  for (const sibling of path) {
    if (last === 0n) return false;
    if ((node & 1n) === 1n || node === last) {
      hash = nodeHash(sibling, hash);
      while ((node & 1n) === 0n && node > 0n) {
        node >>= 1n;
        last >>= 1n;
      }
    } else {
      hash = nodeHash(hash, sibling);
    }
    node >>= 1n;
    last >>= 1n;
  }
  return last === 0n && equal(hash, root);
}

function bitCount(value) {
  let count = 0;
  for (let rest = value; rest > 0n; rest &= rest - 1n) count++;
  return count;
}
