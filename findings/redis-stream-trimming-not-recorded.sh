#!/bin/sh
# Redis 8.8.0 (conda-forge).
#
# A reader of a stream has seen entry 1-0, and entries 1-0 to 3-0 are then removed. XREAD continues at 4-0 without an
# error. After XDEL, the reader can detect its loss from max-deleted-entry-id in XINFO STREAM. After XTRIM or
# XADD MAXLEN, which is how streams are usually bounded, that field stays 0-0.
#
# Output seen:
#   xdel: next entry 4-0, max-deleted-entry-id 3-0
#   xtrim: next entry 4-0, max-deleted-entry-id 0-0
#   maxlen: next entry 4-0, max-deleted-entry-id 0-0
set -eu
directory=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill $server; wait; }; rm -rf "$directory"' EXIT
cd "$directory"
micromamba create -y -q -p "$directory/redis" -c conda-forge redis-server=8.8.0 >&2
redis/bin/redis-server --port 0 --unixsocket socket --save '' >server.log &
server=$!
until [ -S socket ]; do kill -0 $server; sleep 0.2; done
cli() { redis/bin/redis-cli -s socket "$@"; }
{
  for key in xdel xtrim maxlen; do for n in 1 2 3 4; do cli XADD $key $n-0 n $n; done; done
  cli XDEL xdel 1-0 2-0 3-0
  cli XTRIM xtrim MAXLEN 1
  cli XADD maxlen MAXLEN 2 5-0 n 5
} >/dev/null
for key in xdel xtrim maxlen; do
  next=$(cli XREAD COUNT 1 STREAMS $key 1-0 | sed -n 2p)
  deleted=$(cli XINFO STREAM $key | sed -n '/^max-deleted-entry-id$/{n;p}')
  echo "$key: next entry $next, max-deleted-entry-id $deleted"
done | tee output
diff - output <<'END'
xdel: next entry 4-0, max-deleted-entry-id 3-0
xtrim: next entry 4-0, max-deleted-entry-id 0-0
maxlen: next entry 4-0, max-deleted-entry-id 0-0
END
