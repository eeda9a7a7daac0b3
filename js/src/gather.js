// Queries several servers without letting an unresponsive one delay the caller.
//
// A server is a function (method, path, body, abortSignal) => { status, bytes }. `abortSignal` is an
// AbortSignal that fires when the caller no longer waits for the response.

/** How long slower servers may still respond after enough responses have arrived. */
const GRACE_PERIOD_MS = 1_000;
/** How long one server is tried alone before the next one is tried as well. */
const HEDGE_DELAY_MS = 3_000;

/**
 * Runs `query(server)` on all servers at once and returns the results that arrived in time.
 * It returns when all have responded, when one result is `conclusive`, or shortly after the
 * results so far are `enough`.
 */
export function gatherResponses(servers, query, { conclusive = () => false, enough = () => false }) {
  return withAbortableServers(servers, (abortableServers) => {
    const results = [];
    let graceTimer;
    return new Promise((resolve, reject) => {
      const finish = () => resolve([...results]);
      const onResult = (result) => {
        results.push(result);
        if (results.length === servers.length || conclusive(result)) finish();
        else if (enough(results)) graceTimer ??= setTimeout(finish, GRACE_PERIOD_MS);
      };
      if (servers.length === 0) finish();
      for (const server of abortableServers) query(server).then(onResult, reject);
    }).finally(() => {
      clearTimeout(graceTimer);
      graceTimer = 0; // late responses must not start another timer
    });
  });
}

/**
 * Runs `attempt(server)` on one server after the other and returns the first result that is not
 * null, or null if there is none. A slow attempt continues while the next one starts.
 */
export function hedgeRequests(servers, attempt) {
  return withAbortableServers(servers, (remainingServers) => {
    let [runningCount, isDone, timer] = [0, false, undefined];
    return new Promise((resolve, reject) => {
      const onResult = (result) => {
        runningCount--;
        if (result === null) startNext();
        else resolve(result);
      };
      const startNext = () => {
        clearTimeout(timer);
        if (isDone) return;
        if (remainingServers.length > 0) {
          runningCount++;
          timer = setTimeout(startNext, HEDGE_DELAY_MS);
          attempt(remainingServers.shift()).then(onResult, reject);
        } else if (runningCount === 0) {
          resolve(null);
        }
      };
      startNext();
    }).finally(() => {
      isDone = true;
      clearTimeout(timer);
    });
  });
}

/** Returns `callback(servers)`, and then abandons the requests that are still open. */
export async function withAbortableServers(servers, callback) {
  const controllers = servers.map(() => new AbortController());
  const bindSignal = (server, index) => (method, path, body) => server(method, path, body, controllers[index].signal);
  try {
    return await callback(servers.map(bindSignal));
  } finally {
    for (const controller of controllers) controller.abort();
  }
}
