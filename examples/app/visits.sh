#!/bin/sh
# The application: a CGI script that counts its visits in Redis.
count=$(printf 'INCR visits\r\nQUIT\r\n' | nc -w 2 db 6379 | tr -cd 0-9)
if [ -n "$count" ]; then
	printf 'Content-Type: text/plain\r\n\r\nvisit %s\n' "$count"
else
	printf 'Status: 503 Service Unavailable\r\n\r\nthe database does not answer\n'
fi
