# The entry point of the first node in deploy/compose. A node reads its recovery token only when it starts, so this
# script restarts the node whenever `kvraft-deploy` offers or withdraws the token.

file=/etc/kvraft/setup/recovery
offer() { cat "$file" 2>/dev/null; }

trap 'kill $node; wait $node; exit $?' TERM
while :; do
  offered=$(offer)
  bash /opt/kvraft/entrypoint.sh "$@" ${offered:+--recovery-token-file "$file"} &
  node=$!
  while [[ $(offer) == "$offered" ]]; do
    if ! kill -0 $node 2>/dev/null; then
      wait $node
      exit
    fi
    sleep 1 &
    wait $!
  done
  kill $node
  wait $node
done
