-- What was each bank's maximum intraday liquidity usage?
--
-- These are the largest negative and positive net cumulative positions. The payments of a netting
-- pass settle simultaneously and share one step. Adding them one by one would overstate the usage.
WITH settlement AS (
    SELECT day, account, bank FROM accounts WHERE is_settlement_account
), flows AS (
    SELECT payments.*, debited.bank AS sent_by, credited.bank AS received_by
    FROM payments
    LEFT JOIN settlement AS debited ON debited.day = payments.day AND debited.account = payer
    LEFT JOIN settlement AS credited ON credited.day = payments.day AND credited.account = payee
    WHERE status = 'settled' AND kind NOT IN ('issue', 'redeem')
        AND debited.bank IS DISTINCT FROM credited.bank
), steps AS (
    SELECT business_date, asset, bank, height, step, sum(change_minor) AS change_minor
    FROM (
        SELECT *, sent_by AS bank, -moved_minor AS change_minor FROM flows
        UNION ALL
        SELECT *, received_by, moved_minor FROM flows
    )
    WHERE bank IS NOT NULL
    GROUP BY ALL
), positions AS (
    SELECT *, sum(change_minor) OVER (
        PARTITION BY business_date, asset, bank ORDER BY height, step
    ) AS net_minor
    FROM steps
)
SELECT business_date, asset, bank,
    greatest(0, -min(net_minor)) AS largest_negative_minor,
    greatest(0, max(net_minor)) AS largest_positive_minor
FROM positions
GROUP BY business_date, asset, bank ORDER BY ALL;
