/* Submits the payment request in a link's URL fragment. Browsers never send the fragment, so the request appears in no server log.
   If the user must sign in first, the request is kept in the tab's session storage. */
(() => {
  "use strict";

  const STORAGE_KEY = "tallystick-request";
  const fragment = decodeURIComponent(location.hash.slice(1));
  const isPaymentRequest = /^tallystick:/i.test(fragment);
  if (isPaymentRequest) sessionStorage.setItem(STORAGE_KEY, fragment);

  const form = document.getElementById("asked");
  const requestText = isPaymentRequest ? fragment : sessionStorage.getItem(STORAGE_KEY);
  if (!form || !requestText) return;
  sessionStorage.removeItem(STORAGE_KEY);
  history.replaceState(null, "", location.pathname);
  form.elements.request.value = requestText;
  form.requestSubmit();
})();
