/* Holds the user's unlocked key in a Web Worker, until they lock it, leave, or sign nothing for five minutes. */

import { loadPagesInPlace } from "./navigation.js";

const IDLE_MS_MAX = 5 * 60_000;

const getSession = () => document.getElementById("lock-key")?.dataset.session;
let worker, session, idleTimer, rejectCall;
let deadlineMs = 0;

function callWorker(message, showStatus) {
  return new Promise((resolve, reject) => {
    rejectCall = reject;
    worker.onerror = () => reject(new Error("the signing script could not be loaded."));
    worker.onmessage = ({ data }) => {
      if (data.status) return showStatus(data.status);
      rejectCall = undefined;
      return data.error ? reject(new Error(data.error)) : resolve(data.signature);
    };
    worker.postMessage(message);
  });
}

function showState() {
  document.documentElement.classList.toggle("key-unlocked", deadlineMs > 0);
}

function extendDeadline() {
  deadlineMs = Date.now() + IDLE_MS_MAX;
  clearTimeout(idleTimer);
  idleTimer = setTimeout(lock, IDLE_MS_MAX);
  showState();
}

export function lock() {
  worker?.terminate();
  rejectCall?.(new Error("your key was locked."));
  worker = rejectCall = undefined;
  deadlineMs = 0;
  clearTimeout(idleTimer);
  showState();
}

/* Locks first if that is due: timers stop while a computer sleeps, and another tab can end the session. */
export function isUnlocked() {
  if (deadlineMs && (Date.now() >= deadlineMs || getSession() !== session)) lock();
  return deadlineMs > 0;
}

/* `file` is any Blob with a keystore. */
export async function unlock(file, password, showStatus = () => {}) {
  lock();
  session = getSession();
  worker = new Worker("/static/keystore.js", { type: "module" });
  await callWorker({ file, password }, showStatus);
  extendDeadline();
}

export function sign({ typed, digests }, showStatus) {
  if (rejectCall) lock(); // The reply to an abandoned page must not be taken for this one.
  if (!isUnlocked()) throw new Error("your key was locked.");
  extendDeadline();
  return callWorker({ typed, digests }, showStatus);
}

loadPagesInPlace(isUnlocked);
addEventListener("pagehide", lock);
document.addEventListener("visibilitychange", isUnlocked);
document.addEventListener("page-replaced", isUnlocked);
document.addEventListener("click", (event) => event.target.closest(".who button") && lock());
