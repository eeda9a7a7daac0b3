"""What the wallet commands share: options, opening a wallet, submission, output and exit codes.

All wallet commands use the same exit codes:

    0  success: settled, verified or displayed
    1  definite failure: rejected or expired on the ledger, or a proof failed verification
    2  invalid command line or file; nothing was sent
    3  not final: held, queued, received, accepted or unknown (query again; never use a new id)
    4  not accepted: refused before ordering, so there is no receipt
    5  no node was reachable; nothing was sent
    6  a node returned an invalid proof or belongs to another network
  130  interrupted before anything was sent

Once a transaction has been sent to a node, the exit code is that of its outcome, or 3, even if the
command then fails because of a full disk, a closed pipe, Ctrl-C or a bug. Output that cannot be
printed or written is then reported as a warning.

With --json, standard output contains exactly one JSON document. Errors have the form {"error":
{code, sentence, hint}}.
"""
