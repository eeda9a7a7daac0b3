/* Exchanges a sign-in link for a person's token and key, which this browser keeps until they sign out. */

import { isUnlocked, unlock } from "/static/unlocked_key.js";

const STORAGE_KEY = "tallystick-sandbox";
const readCredentials = () => JSON.parse(localStorage.getItem(STORAGE_KEY));

async function signIn() {
  const secret = location.hash.match(/^#key=(.+)/)?.[1];
  const tokenField = document.querySelector(".door #token");
  if (document.querySelector(".door .notice.bad")) localStorage.removeItem(STORAGE_KEY); // The sandbox was reset.
  if (secret) {
    history.replaceState(null, "", location.pathname + location.search);
    const response = await fetch("/sandbox/key", { method: "POST", body: secret });
    if (response.ok) localStorage.setItem(STORAGE_KEY, await response.text());
  }
  const credentials = readCredentials();
  document.documentElement.classList.toggle("sandbox-key", credentials !== null);
  if (tokenField && credentials) {
    tokenField.value = credentials.token;
    tokenField.form.submit();
  } else if (tokenField) {
    const advice = "Each sign-in link works once. For new links, run “tallystick sandbox links”.";
    Object.assign(document.querySelector(".door h1 + p"), { className: "notice wait", textContent: advice });
  }
}

/* Runs before the page's own handler, which then finds the key unlocked. */
async function unlockBeforeSigning(event) {
  const form = event.target;
  if (form.matches(".who")) localStorage.removeItem(STORAGE_KEY);
  const credentials = readCredentials();
  if (!form.matches("#sign") || !credentials || isUnlocked()) return;
  event.preventDefault();
  event.stopPropagation();
  await unlock(new Blob([credentials.keystore]), credentials.password);
  form.requestSubmit();
}

addEventListener("submit", unlockBeforeSigning, { capture: true });
addEventListener("hashchange", signIn);
document.addEventListener("page-replaced", signIn);
signIn();
