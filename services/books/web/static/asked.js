/* Submits the payment request in a link's URL fragment. Browsers never send the fragment, so the request appears in no server log.
   If the user must sign in first, the request is kept in the tab's session storage. */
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
