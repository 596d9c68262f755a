#!/bin/sh
# Records a visit and prints its number. psql finds the database through PGHOST, PGUSER and PGPASSWORD.
. /etc/site.conf
if number=$(psql -qAtc 'INSERT INTO visits DEFAULT VALUES RETURNING id'); then
    printf 'Content-Type: text/plain\r\n\r\n%s, visitor %s\n' "$GREETING" "$number"
else
    printf 'Status: 503 Service Unavailable\r\nContent-Type: text/plain\r\n\r\nThe database is unavailable.\n'
fi
