// Verifies inclusion paths in RFC 6962 Merkle trees (docs/reference/wire-formats.md, section 5).

import { bytesEqual, concatBytes, sha256 } from "./bytes.js";

const LEAF_PREFIX = Uint8Array.of(0);
const NODE_PREFIX = Uint8Array.of(1);

export const hashLeaf = (data) => sha256(concatBytes(LEAF_PREFIX, data));
const hashNode = (left, right) => sha256(concatBytes(NODE_PREFIX, left, right));

/**
 * Computes the root from the leaf at `index` and its path, without knowing the tree size. Returns
 * null if no tree has such a path.
 */
export function computeRootFromPath(leaf, index, path) {
  let nodeIndex = index;
  let hash = leaf;
  for (let remaining = path.length; remaining > 0; remaining--) {
    const sibling = path[path.length - remaining];
    if ((nodeIndex & 1n) === 0n && countSetBits(nodeIndex) < remaining) {
      hash = hashNode(hash, sibling);
    } else if (nodeIndex > 0n) {
      // On the right edge only left siblings remain, so an even node moves up without a sibling.
      while ((nodeIndex & 1n) === 0n) nodeIndex >>= 1n;
      hash = hashNode(sibling, hash);
    } else {
      return null;
    }
    nodeIndex >>= 1n;
  }
  return nodeIndex === 0n ? hash : null;
}

/**
 * Returns whether `leaf` is at `index` in the tree with `size` leaves and the given root (RFC 9162,
 * section 2.1.3.2).
 */
export function verifyInclusion(leaf, index, size, path, root) {
  if (index >= size) return false;
  let nodeIndex = index;
  let lastIndex = size - 1n;
  let hash = leaf;
  for (const sibling of path) {
    if (lastIndex === 0n) return false;
    if ((nodeIndex & 1n) === 1n || nodeIndex === lastIndex) {
      hash = hashNode(sibling, hash);
      while ((nodeIndex & 1n) === 0n && nodeIndex > 0n) {
        nodeIndex >>= 1n;
        lastIndex >>= 1n;
      }
    } else {
      hash = hashNode(hash, sibling);
    }
    nodeIndex >>= 1n;
    lastIndex >>= 1n;
  }
  return lastIndex === 0n && bytesEqual(hash, root);
}

function countSetBits(value) {
  let count = 0;
  for (let bits = value; bits > 0n; bits &= bits - 1n) count++;
  return count;
}
