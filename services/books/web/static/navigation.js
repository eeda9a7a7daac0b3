/* Follows links and submits forms without unloading the document, which would end the worker that holds an unlocked key. */

const getPath = (url) => url.pathname + url.search;
let shownPath = getPath(location);
let currentLoad;

function replacePage(html) {
  const page = new DOMParser().parseFromString(html, "text/html");
  for (const element of document.querySelectorAll("[hx-get]")) htmx.trigger(element, "htmx:abort");
  document.title = page.title;
  document.body.replaceChildren(...page.body.childNodes);
  // A parsed script element never runs.
  for (const script of document.body.querySelectorAll("script[src]")) {
    script.replaceWith(Object.assign(document.createElement("script"), { src: script.src }));
  }
  htmx.process(document.body);
  document.dispatchEvent(new Event("page-replaced"));
  (document.querySelector("[autofocus]") ?? document.getElementById("main"))?.focus({ preventScroll: true });
  scrollTo(0, 0);
  document.getElementById(location.hash.slice(1))?.scrollIntoView();
}

async function load(url, body, isNewEntry = true) {
  currentLoad?.abort();
  const { signal } = (currentLoad = new AbortController());
  try {
    const response = await fetch(url, { method: body ? "POST" : "GET", body, signal, headers: { Accept: "text/html" } });
    if (!response.headers.get("Content-Type")?.startsWith("text/html")) throw new Error("not a page");
    const html = await response.text();
    if (isNewEntry) history.pushState(null, "", response.url + url.hash);
    shownPath = getPath(location);
    replacePage(html);
  } catch {
    if (signal.aborted) return;
    currentLoad.abort();
    if (!body) return location.assign(url); // The browser saves a download, or explains the failure.
    const notice = document.getElementById("no-response");
    notice.hidden = false;
    notice.scrollIntoView();
    document.querySelector("#sign button")?.removeAttribute("disabled"); // It resends the same signature.
  }
}

export function loadPagesInPlace(isActive) {
  document.addEventListener("click", (event) => {
    const link = event.target.closest("a[href]:not([download], [target], [href^='#'])");
    const isModified = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
    if (link?.origin !== location.origin || isModified || !isActive()) return;
    event.preventDefault();
    load(new URL(link.href));
  });
  document.addEventListener("submit", (event) => {
    if (event.defaultPrevented || !isActive()) return;
    event.preventDefault();
    const form = event.target;
    const url = new URL(form.getAttribute("action") ?? "", location.href); // A field can hide `form.action`.
    const fields = new FormData(form, event.submitter);
    if (form.method === "get") load(Object.assign(url, { search: new URLSearchParams(fields) }));
    else load(url, form.enctype === "multipart/form-data" ? fields : new URLSearchParams(fields));
  });
  addEventListener("popstate", () => {
    if (currentLoad && (getPath(location) !== shownPath || !location.hash)) load(new URL(location.href), undefined, false);
  });
}
