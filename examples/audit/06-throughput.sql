-- How early in the day does each bank pay?
--
-- Intraday throughput is the share of the day's outgoing value that has settled by the end of an
-- hour.
WITH settlement AS (
    SELECT day, account, bank FROM accounts WHERE is_settlement_account
), flows AS (
    SELECT payments.*, debited.bank AS sent_by, credited.bank AS received_by
    FROM payments
    LEFT JOIN settlement AS debited ON debited.day = payments.day AND debited.account = payer
    LEFT JOIN settlement AS credited ON credited.day = payments.day AND credited.account = payee
    WHERE status = 'settled' AND kind NOT IN ('issue', 'redeem')
        AND debited.bank IS DISTINCT FROM credited.bank
), hours AS (
    SELECT business_date, asset, sent_by AS bank,
        date_trunc('hour', block_time) + INTERVAL 1 HOUR AS by_time,
        sum(moved_minor) AS value_minor
    FROM flows
    WHERE sent_by IS NOT NULL
    GROUP BY ALL
)
SELECT business_date, asset, bank, by_time,
    round(100 * sum(value_minor) OVER (whole ORDER BY by_time) / sum(value_minor) OVER whole, 1)
        AS percent
FROM hours
WINDOW whole AS (PARTITION BY business_date, asset, bank)
ORDER BY ALL;
