/* Brings a payment request from the link to its page. It stands behind the #, which browsers keep to themselves: so it is in no server's log.
   Whoever has to sign in first finds it again in the same tab. */
(() => {
  "use strict";

  const KEPT = "tallystick-request";
  const given = decodeURIComponent(location.hash.slice(1));
  const isOne = /^tallystick:/i.test(given);
  if (isOne) sessionStorage.setItem(KEPT, given);

  const form = document.getElementById("asked");
  const text = isOne ? given : sessionStorage.getItem(KEPT);
  if (!form || !text) return;
  sessionStorage.removeItem(KEPT);
  history.replaceState(null, "", location.pathname);
  form.elements.request.value = text;
  form.requestSubmit();
})();
