# The image's entry point. Runs `kvraft` with the container's arguments, or a single-node trial store if the container
# has no arguments, and no setting but KVRAFT_INSECURE.

if (($# == 0)); then
  settings=${!KVRAFT_*}
  if [[ ${settings#KVRAFT_INSECURE} || -e /etc/kvraft.toml ]]; then
    echo "kvraft: this container has settings but no command; to run a node, append: serve" >&2
    exec kvraft --help
  fi
  if [[ -z $KVRAFT_INSECURE ]]; then
    echo "kvraft: cannot start the trial store, because whoever reaches its ports could read and change all data." \
      "To accept that, set KVRAFT_INSECURE=true. With your image's name in place of the last word:" >&2
    echo "docker run -e KVRAFT_INSECURE=true -p 127.0.0.1:4379:4379 -v kvraft:/var/lib/kvraft kvraft" >&2
    exit 1
  fi
  echo "kvraft: starting a single-node trial store without TLS, with its data in the volume /var/lib/kvraft" >&2
  set -- serve --single --rejoin false --data-dir /var/lib/kvraft --listen 0.0.0.0:4379 --http-listen 0.0.0.0:4381
fi
# `kvraft-deploy restore` leaves a backup here. The file is deleted now, so that the restore never recurs.
if [[ $1 == serve && -e /var/lib/kvraft/restore.kvraft ]]; then
  exec 3</var/lib/kvraft/restore.kvraft
  rm /var/lib/kvraft/restore.kvraft || exit
  set -- "$@" --restore /dev/fd/3
fi
exec kvraft "$@"
