// Reads approvals from the books service. An approval's state has no proof, so only a receipt shows
// that its payment has settled.

import { Refused } from "./refused.js";
import { OutcomeUnknown } from "./unknown.js";

/** The states in which an approval has no result yet. */
const OPEN_STATES = ["waiting", "approved", "pending", "closing"];
const POLL_INTERVAL_MS = 2_000;

/** Returns `Network.approvals` for these books instances. */
export const createApprovalsClient = (books) => ({
  list: (options) => listApprovals(books, options),
  fetch: (approval) => fetchApproval(books, approval),
  waitFor: (approval, options) => waitForApproval(books, approval, options),
});

/** Returns the first response of any books instance. */
async function request(books, path) {
  if (books.length === 0) throw new Refused("BAD_FILE", "approvals need a books service, and none is configured");
  for (const server of books) {
    let status, document;
    try {
      const response = await server("GET", path, null);
      [status, document] = [response.status, JSON.parse(new TextDecoder().decode(response.bytes))];
    } catch {
      continue;
    }
    if (status === 200) return document;
    if ([400, 401, 403, 404].includes(status)) throw new Refused(document.code ?? String(status), document.detail ?? "");
  }
  throw new OutcomeUnknown("the books service did not respond, so the approval's state is not known");
}

const toApproval = (approval) => ({
  id: approval.id,
  state: approval.state,
  open: OPEN_STATES.includes(approval.state),
  account: approval.account,
  paymentId: approval.payment_id,
  reference: approval.reference ?? null,
  batch: approval.batch ?? null,
  threshold: approval.threshold,
  missing: approval.missing,
  place: approval.place,
  history: approval.history.map(({ action, user, time_ms: timeMs, reason }) => ({ action, user, timeMs, reason })),
});

/** Returns up to `limit` approvals that await signatures, or with `ended` the others, newest first. */
async function listApprovals(books, { ended = false, limit = 100 } = {}) {
  const approvals = [];
  let cursor = "";
  for (let pages = 0; cursor !== null && approvals.length < limit && pages < limit; pages++) {
    const page = await request(books, `/v1/approvals?ended=${Boolean(ended)}${cursor && `&cursor=${encodeURIComponent(cursor)}`}`);
    approvals.push(...page.approvals.map(toApproval));
    cursor = page.next;
  }
  return approvals.slice(0, limit);
}

/** Returns the current state of an approval, given itself or its id. */
async function fetchApproval(books, approval) {
  const id = String(approval?.id ?? approval).trim();
  return toApproval(await request(books, `/v1/approvals/${encodeURIComponent(id) || "-"}`));
}

/** Waits until an approval has a result. Throws `OutcomeUnknown` after `timeoutMs`. */
async function waitForApproval(books, approval, { timeoutMs = Infinity } = {}) {
  const deadlineMs = Date.now() + timeoutMs;
  for (;;) {
    let reason;
    try {
      const current = await fetchApproval(books, approval);
      if (!current.open) return current;
      reason = `it is ${current.state}`;
    } catch (error) {
      if (!(error instanceof OutcomeUnknown)) throw error;
      reason = error.message;
    }
    const remainingMs = deadlineMs - Date.now();
    if (!(remainingMs > 0)) throw new OutcomeUnknown(`the approval has no result yet (${reason})`);
    await new Promise((resolve) => setTimeout(resolve, Math.min(POLL_INTERVAL_MS, remainingMs)));
  }
}
