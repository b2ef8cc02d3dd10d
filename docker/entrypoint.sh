# The image's entry point: `kvraft` with the container's arguments. Without any argument or setting, a store to try.

if (($# == 0)); then
  if [[ ${!KVRAFT_*} || -e /etc/kvraft.toml ]]; then
    echo "kvraft: this container has settings but no command; to run a node, append: serve" >&2
    exec kvraft --help
  fi
  echo "kvraft: a store to try: one node without TLS, with its data in the volume /var/lib/kvraft" >&2
  set -- serve --single --rejoin false --data-dir /var/lib/kvraft --listen 0.0.0.0:4379 --http-listen 0.0.0.0:4381
fi
exec kvraft "$@"
