// Queries several servers without letting an unresponsive one delay the caller.
//
// A server is a function (method, path, body, abandoned) => { status, bytes }. `abandoned` is an
// AbortSignal that fires when the caller no longer waits for the response.

/** How long slower servers may still respond after enough responses have arrived. */
const GRACE_MS = 1_000;
/** How long one server is tried alone before the next one is tried as well. */
const HEDGE_MS = 3_000;

/**
 * Runs `query(server)` on all servers at once and returns the results that arrived in time.
 * It returns when all have responded, when one result is `conclusive`, or shortly after the
 * results so far are `enough`.
 */
export function gather(servers, query, { conclusive = () => false, enough = () => false }) {
  return abandoning(servers, (abandonable) => {
    const results = [];
    let grace;
    return new Promise((resolve, reject) => {
      const finish = () => resolve([...results]);
      const take = (result) => {
        results.push(result);
        if (results.length === servers.length || conclusive(result)) finish();
        else if (enough(results)) grace ??= setTimeout(finish, GRACE_MS);
      };
      if (servers.length === 0) finish();
      for (const server of abandonable) query(server).then(take, reject);
    }).finally(() => {
      clearTimeout(grace);
      grace = 0; // late responses must not start another timer
    });
  });
}

/**
 * Runs `attempt(server)` on one server after the other and returns the first result that is not
 * null, or null if there is none. A slow attempt continues while the next one starts.
 */
export function hedge(servers, attempt) {
  return abandoning(servers, (waiting) => {
    let [running, ended, timer] = [0, false, undefined];
    return new Promise((resolve, reject) => {
      const take = (result) => {
        running--;
        if (result === null) startNext();
        else resolve(result);
      };
      const startNext = () => {
        clearTimeout(timer);
        if (ended) return;
        if (waiting.length > 0) {
          running++;
          timer = setTimeout(startNext, HEDGE_MS);
          attempt(waiting.shift()).then(take, reject);
        } else if (running === 0) {
          resolve(null);
        }
      };
      startNext();
    }).finally(() => {
      ended = true;
      clearTimeout(timer);
    });
  });
}

/** Returns `work(servers)`, and then abandons the requests that are still open. */
export async function abandoning(servers, work) {
  const controllers = servers.map(() => new AbortController());
  const bound = (server, at) => (method, path, body) =>
    server(method, path, body, controllers[at].signal);
  try {
    return await work(servers.map(bound));
  } finally {
    for (const controller of controllers) controller.abort();
  }
}
