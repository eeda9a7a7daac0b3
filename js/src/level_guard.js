// Refuses to send a transaction to a network below the protocol level that this client assumes.

import { gatherResponses } from "./gather.js";
import { parseJson } from "./json.js";
import { Refused } from "./refused.js";

const REQUIRED_LEVEL = 10;
/** At every level, a payer can move funds and cancel a pending payment. */
const ALLOWED_KINDS = ["TRANSFER", "DECIDE", "RESOLVE"];

/**
 * The level never decreases, so the nodes are asked only until one has reported `REQUIRED_LEVEL`.
 * The guard yields if none reports a level: the validators apply their own level's rules in any case.
 */
export class LevelGuard {
  #level = 0;
  #lookup = null;

  constructor(nodes, needed) {
    Object.assign(this, { nodes, needed });
  }

  /** Throws `Refused` if the transaction must not be sent. */
  async check({ kind }) {
    if (this.#level >= REQUIRED_LEVEL || ALLOWED_KINDS.includes(kind)) return;
    await (this.#lookup ??= this.#learnLevel().finally(() => (this.#lookup = null)));
    if (this.#level > 0 && this.#level < REQUIRED_LEVEL) {
      throw new Refused(
        "NOT_AT_THIS_LEVEL",
        `the network is at protocol level ${this.#level}, but this release needs level ${REQUIRED_LEVEL}; ` +
          "the governor must run `tallystick network level raise --latest`",
      );
    }
  }

  async #learnLevel() {
    const queryLevel = async (node) => Number(parseJson((await node("GET", "/v1/status", null)).bytes).get("level")) || 0;
    const levels = await gatherResponses(this.nodes, (node) => queryLevel(node).catch(() => 0), {
      conclusive: (level) => level >= REQUIRED_LEVEL,
      enough: (responses) => responses.filter(Boolean).length >= this.needed,
    });
    this.#level = Math.max(0, ...levels);
  }
}
