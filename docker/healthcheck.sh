# The image's health check. Requests the node's /livez, and passes if the container runs no node.
# The check is pure bash, because starting Python every 5 s would use more CPU than an idle node.

mapfile -td '' words <"/proc/${1:-1}/cmdline" || exit 1 # PID 1 is the container's command
printf -v flags '%s\n' "${words[@]}"
[[ $flags == *$'\nserve\n'* ]] || exit 0

# Flags override the environment, which overrides the settings file. The pattern below picks the last match.
config=$KVRAFT_CONFIG
pattern=$'.*\n--co[a-z]*[=\n]([^\n]+)'
[[ $flags =~ $pattern ]] && config=${BASH_REMATCH[1]}
[[ $config ]] && read -rd '' file <"$config"
settings=$'\nlisten=127.0.0.1:4379\n'$file$'\n'${KVRAFT_LISTEN:+listen=$KVRAFT_LISTEN}
settings+=$'\n'${KVRAFT_METRICS_LISTEN:+metrics_listen=$KVRAFT_METRICS_LISTEN}
settings+=$'\n'${KVRAFT_HTTP_LISTEN:+http_listen=$KVRAFT_HTTP_LISTEN}$'\n'$flags
line=$'.*\n[ \t]*' address=$'[]["\'=[:space:]]+([^]["\'[:space:]]+)]?:([0-9]+)'
if ! [[ $settings =~ $line(http_listen|metrics_listen|--http-l[a-z]*|--m[a-z-]*)$address ]]; then
  [[ $flags == *kvraft*$'\nserve\n'* ]] || exit 0 # another entry point, such as `sleep`, can inherit the command
  [[ $settings =~ $line(listen|--li[a-z]*)$address ]]
  serves_only_grpc=true # the client port refuses the request, which proves that the node is alive
fi
host=${BASH_REMATCH[2]/#\*/localhost} port=${BASH_REMATCH[3]}

exec 3<>"/dev/tcp/$host/$port" || exit 1
trap '' PIPE # a node with TLS rejects this plaintext request, which also proves that it is alive
printf 'GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
read -rt 3 -u 3 answer
if (($? > 128)); then
  echo "$host:$port accepts connections, but does not respond within 3 s"
  exit 1
fi
[[ $serves_only_grpc || $answer != HTTP/* || $answer == *' 200 '* ]]
