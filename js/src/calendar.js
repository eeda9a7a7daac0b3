// Checks the business days of a calendar (docs/reference/wire-formats.md, section 3).

const DAY_MS = 86_400_000;
const CLOSE_OFFSET_DAYS_MAX = 7;

/** Formats the number YYYYMMDD as YYYY-MM-DD. */
export const dateText = (number) => String(number).replace(/(....)(..)(..)/, "$1-$2-$3");

/** Returns a message that names the first impossible day, or null. */
export function calendarFault(days) {
  for (const day of days) {
    const fault = closingFault(day);
    if (fault !== null) return fault;
    if (day.open_ms >= day.customer_cutoff_ms) return `business day ${dateText(day.date)} must open before its customer cut-off`;
  }
  for (const [at, after] of days.slice(1).entries()) {
    const [first, second] = [days[at].date, after.date].map(dateText);
    if (first >= second) return `business day ${second} follows ${first}; list each date once, in ascending order`;
    if (after.open_ms < days[at].close_ms) return `business day ${second} opens before ${first} has closed`;
  }
  return null;
}

/** Returns a message if a day's date, cut-offs and close are inconsistent, or null. */
export function closingFault({ date, customer_cutoff_ms: customer, interbank_cutoff_ms: interbank, close_ms: close }) {
  const named = dateText(date);
  const [year, month, day] = named.split("-").map(Number);
  const midnight = new Date(Date.UTC(year, month - 1, day));
  if (!midnight.toISOString().startsWith(named)) return `${date} is not a date in the form YYYYMMDD`;
  if (customer > interbank) return `the customer cut-off of ${named} must not be later than its interbank cut-off`;
  if (interbank > close) return `the interbank cut-off of ${named} must not be later than its close`;
  const offset = Math.abs(Number(close / BigInt(DAY_MS)) - midnight.getTime() / DAY_MS);
  if (offset <= CLOSE_OFFSET_DAYS_MAX) return null;
  return `business day ${named} must close within ${CLOSE_OFFSET_DAYS_MAX} days of that date; give instants in milliseconds since 1970 UTC`;
}
