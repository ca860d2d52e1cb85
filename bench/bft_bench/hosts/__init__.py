"""`bft bench run --hosts`: a throw-away cluster on other machines, over ssh.

One connection to each host owns a temporary installation of the local `build` for the whole command.  For each run,
one more connection per replica owns that replica's directory, inside the installation.  When a connection ends or falls
silent, `bft_bench.janitor` removes the files and the processes that it owned.

`server` and `replica` run on the hosts, and the other modules run locally.
"""
