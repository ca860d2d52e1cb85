#!/usr/bin/env bash
# Inside a transaction, only the value 0 lifts PostgreSQL's `transaction_timeout`.  A longer one is accepted, and has no effect.
#
# The timer starts with the transaction, and a new value does not restart it while it runs.  SHOW reports the new value all the same.
# If the limit strikes while psycopg is sending rows to COPY, the error does not name it either: the server's last message stays in
# libpq's buffer, and arrives as a notice only if the program asks the dead connection for more results.
# Way out: `SET LOCAL transaction_timeout = 0`, and then the longer value if you want one.
#
# Seen on 2027-01-04 with conda-forge's PostgreSQL 18.6 and psycopg 3.3.11, under a limit of one second (needs micromamba):
#     1h: terminating connection due to transaction timeout        0: committed        0, 1h: committed
#     COPY: sending copy data failed: server closed the connection unexpectedly
#     notice: terminating connection due to transaction timeout
set -euo pipefail
cd "$(mktemp -d)"
owner=()
[ "$(id -u)" != 0 ] || owner=(setpriv --reuid nobody) # PostgreSQL refuses to run as root
trap '"${owner[@]}" pg/bin/pg_ctl -D data stop > /dev/null; rm -rf "$PWD"' EXIT

micromamba create --yes --quiet --prefix "$PWD/pg" --override-channels --channel conda-forge postgresql=18.6 > /dev/null
python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check 'psycopg[binary]==3.3.11'
[ "$(id -u)" != 0 ] || chown nobody .
"${owner[@]}" pg/bin/initdb -D data --username admin --auth trust --no-sync --no-locale > /dev/null
"${owner[@]}" pg/bin/pg_ctl -D data -l log -o "-h '' -k $PWD -c transaction_timeout=1s" start > /dev/null

said=$(.venv/bin/python - "host=$PWD user=admin dbname=postgres" 2> /dev/null << 'PYTHON'
import sys
import time

import psycopg

for values in (["1h"], ["0"], ["0", "1h"]):
    try:
        with psycopg.connect(sys.argv[1]) as connection:
            for value in values:
                connection.execute(f"SET LOCAL transaction_timeout = '{value}'")
            connection.execute("SELECT pg_sleep(2)")
        print(f"{', '.join(values)}: committed")
    except psycopg.Error as error:
        print(f"{', '.join(values)}: {error}")

connection = psycopg.connect(sys.argv[1])
connection.add_notice_handler(lambda notice: print("notice:", notice.message_primary))
connection.execute("CREATE TABLE rows (value text)")
try:
    with connection.cursor().copy("COPY rows FROM STDIN") as copy:
        time.sleep(2)
        for _ in range(10_000):
            copy.write_row(["x" * 1000])
except psycopg.Error as error:
    print("COPY:", str(error).splitlines()[0])
connection.pgconn.get_result()
connection.pgconn.get_result()
PYTHON
)
echo "$said"
[ "$said" = "1h: terminating connection due to transaction timeout
0: committed
0, 1h: committed
COPY: sending copy data failed: server closed the connection unexpectedly
notice: terminating connection due to transaction timeout" ]
