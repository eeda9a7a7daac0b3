// The error for invalid or refused input. `code` is a stable error code, and `detail` is a
// human-readable message.

export class Refused extends Error {
  constructor(code, detail) {
    super(`${code}: ${detail}`);
    this.code = code;
    this.detail = detail;
  }
}

export const malformedError = (detail) => new Refused("MALFORMED", detail);

/** Throws `Refused(BAD_PROOF)` with the given message unless `condition` is true. */
export function assertProof(condition, message) {
  if (!condition) throw new Refused("BAD_PROOF", message);
}
