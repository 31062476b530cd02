# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# Continues "Try it" of python.md: the primary and its node freeze, with a request waiting in the server's socket.

auth="Authorization: Bearer $(cat demo/client-key)"
primary() { hactl --context demo primary notes | awk -v column="$1" 'NR == 2 && /serving/ { print $column }'; }
old=$(primary 3)
address=$(primary 4)
node=$(awk -v id="$old" '$1 == id && /runs as process/ { pid = $NF } END { print pid }' terminal.log)
server=$(pgrep -P "$(pgrep -P "$node")")
kill -STOP "$node" "$server"
curl -s -o /dev/null -X POST "http://$address/notes/ann?text=stale" &
stale=$!

has_moved() { [[ $(primary 3) != @("$old"|) ]]; }
await has_moved
kill -CONT "$server" "$node"
wait "$stale" || true
curl -sS -X POST 'http://127.0.0.1:7080/notes/ann?text=four' -H "$auth" | tee notes
grep -q stale notes || echo "the frozen primary has not written"
