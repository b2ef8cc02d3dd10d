# The image's entry point. Runs `kvraft` with the container's arguments, or a single-node trial store if the container
# has neither arguments nor settings.

if (($# == 0)); then
  if [[ ${!KVRAFT_*} || -e /etc/kvraft.toml ]]; then
    echo "kvraft: this container has settings but no command; to run a node, append: serve" >&2
    exec kvraft --help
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
