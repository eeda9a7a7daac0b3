// The error for a payment whose outcome is unknown.

/**
 * The payment may have settled, or may still settle. Repeat the same call, with the error's `id` if
 * it has one. Never pay by another method instead.
 */
export class OutcomeUnknown extends Error {}
