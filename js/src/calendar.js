// Checks the business days of a calendar (docs/reference/wire-formats.md, section 3).

const DAY_MS = 86_400_000;
const CLOSE_OFFSET_DAYS_MAX = 7;

/** The date of the day that keeps an asset closed after its calendar's last business day. */
export const END_DATE = "9999-12-30";

/** Formats the number YYYYMMDD as YYYY-MM-DD. */
export const formatDate = (date) => String(date).replace(/(....)(..)(..)/, "$1-$2-$3");

/** Returns a message that names the first impossible day, or null. */
export function findCalendarError(days) {
  for (const day of days) {
    const error = findClosingError(day);
    if (error !== null) return error;
    if (day.open_ms >= day.customer_cutoff_ms)
      return `business day ${formatDate(day.date)} must open before its customer cut-off`;
  }
  for (const [index, nextDay] of days.slice(1).entries()) {
    const [previousDate, nextDate] = [days[index].date, nextDay.date].map(formatDate);
    if (previousDate >= nextDate)
      return `business day ${nextDate} follows ${previousDate}; list each date once, in ascending order`;
    if (nextDay.open_ms < days[index].close_ms)
      return `business day ${nextDate} opens before ${previousDate} has closed`;
  }
  return null;
}

/** Returns a message if a day's date, cut-offs and close are inconsistent, or null. */
export function findClosingError({
  date,
  customer_cutoff_ms: customerCutoffMs,
  interbank_cutoff_ms: interbankCutoffMs,
  close_ms: closeMs,
}) {
  const isoDate = formatDate(date);
  const [year, month, day] = isoDate.split("-").map(Number);
  const midnight = new Date(Date.UTC(year, month - 1, day));
  if (!midnight.toISOString().startsWith(isoDate)) return `${date} is not a date in the form YYYYMMDD`;
  if (customerCutoffMs > interbankCutoffMs)
    return `the customer cut-off of ${isoDate} must not be later than its interbank cut-off`;
  if (interbankCutoffMs > closeMs) return `the interbank cut-off of ${isoDate} must not be later than its close`;
  const offsetDays = Math.abs(Number(closeMs / BigInt(DAY_MS)) - midnight.getTime() / DAY_MS);
  if (offsetDays <= CLOSE_OFFSET_DAYS_MAX) return null;
  return `business day ${isoDate} must close within ${CLOSE_OFFSET_DAYS_MAX} days of that date; give instants in milliseconds since 1970 UTC`;
}
