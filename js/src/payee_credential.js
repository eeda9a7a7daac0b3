// Writes a payee credential in its text form (docs/reference/wire-formats.md, section 13). It is
// sent beside a payment, so that the payer's bank can screen the payee's name.

import { concatBytes, encodeUtf8, taggedHash } from "./bytes.js";
import { packArrayHeader, packBinary, packInteger, packString } from "./msgpack.js";

const BASE32_ALPHABET = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/** Returns the text of the credential (`badge`) of a parsed payment request. */
export function formatPayeeCredential({ account, bank, name, until_ms: untilMs, signatures }) {
  const payload = concatBytes(
    packArrayHeader(5),
    packBinary(account),
    packInteger(bank),
    packString(encodeUtf8(name)),
    packInteger(untilMs / 1000n),
    packArrayHeader(signatures.length),
    ...signatures.map((signature) => packBinary(signature)),
  );
  return `TALLYSTICK-BADGE:${encodeBase32(concatBytes(payload, taggedHash("short-text", payload).subarray(0, 4)))}`;
}

function encodeBase32(bytes) {
  const bits = Array.from(bytes, (byte) => byte.toString(2).padStart(8, "0")).join("");
  return bits.replace(/.{1,5}/g, (group) => BASE32_ALPHABET[parseInt(group.padEnd(5, "0"), 2)]);
}
