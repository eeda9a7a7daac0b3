// The directory of the banks that can be verified offline: the founders, and those whose admission
// receipts are in trust.json.

import { compareBytes, taggedHash, toBigEndian, toHex } from "./bytes.js";
import { Refused } from "./refused.js";
import { verifyReceipt } from "./verify.js";

const ADMIT = 1n;
const banksByNetwork = new WeakMap();

/**
 * Returns the banks as { id, name, keys, threshold }, with the keys that they joined
 * with. A receipt that fails verification is ignored, so its bank can be verified only online.
 */
export function listKnownBanks(network) {
  if (!banksByNetwork.has(network)) {
    const founders = network.genesis.participants;
    const admitted = network.trust.admissions
      .filter((receipt) => isSettledAdmission(receipt, network))
      .map(({ transaction: { bank, name, keys, threshold } }) => ({ id: bank, name, keys, threshold }));
    banksByNetwork.set(network, [...founders, ...admitted]);
  }
  return banksByNetwork.get(network);
}

function isSettledAdmission(receipt, network) {
  const { kind, action } = receipt.transaction;
  if (kind !== "CHANGE_BANK" || action !== ADMIT) return false;
  const { ok, status } = verifyReceipt(receipt, network);
  return ok && status === "SETTLED";
}

/** Returns the id of the root account that a bank joined with this key, in hex. */
export function deriveRootAccount(network, publicKey) {
  if (publicKey === null) throw new Refused("BAD_FIELD", "pass `account`, or a signer with a `publicKey`");
  const bank = listKnownBanks(network).find(({ keys }) => keys.some((key) => compareBytes(key, publicKey) === 0));
  if (bank === undefined)
    throw new Refused("BAD_FIELD", "this key does not belong to a bank's root account in the genesis file or trust.json; pass `account` as well");
  return toHex(taggedHash("account-id", toBigEndian(network.chain, 8), toBigEndian(bank.id, 4), toBigEndian(0n, 8)).subarray(0, 20));
}
