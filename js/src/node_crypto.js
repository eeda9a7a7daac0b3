// Provides the global `crypto` on Node 18, which has it only behind a flag. The noble libraries
// look for it while they load, so `node.js` imports this module first.

import { webcrypto } from "node:crypto";

globalThis.crypto ??= webcrypto;
