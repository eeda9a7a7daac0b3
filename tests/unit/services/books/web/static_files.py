"""The static files that the books service's pages may load."""

OWN_FILES = {
    "asked.js",
    "books.css",
    "books.js",
    "cases.css",
    "controls.css",
    "keystore.js",
    "mark.svg",
    "navigation.js",
    "notices.css",
    "pay.js",
    "queue.css",
    "unlocked_key.js",
    "waiting.js",
}
