-- How long do payments wait, and how many are still pending?
SELECT began.payer_bank, began.status, began.reason, count(*) AS payments,
    count(*) - count(ended.digest) AS pending,
    max(date_diff('second', began.block_time, ended.block_time)) AS longest_s
FROM (
    SELECT DISTINCT digest, payer_bank, status, reason, block_time
    FROM payments WHERE status IN ('held', 'queued')
) AS began
LEFT JOIN (
    SELECT DISTINCT digest, block_time FROM payments WHERE cause <> 'transaction'
) AS ended USING (digest)
GROUP BY ALL ORDER BY ALL;
