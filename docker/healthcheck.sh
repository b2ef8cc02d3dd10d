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
settings+=$'\n'${KVRAFT_CLIENT_TLS_CERT:+client_tls_cert}
settings+=$'\n'${KVRAFT_METRICS_LISTEN:+metrics_listen=$KVRAFT_METRICS_LISTEN}
settings+=$'\n'${KVRAFT_HTTP_LISTEN:+http_listen=$KVRAFT_HTTP_LISTEN}$'\n'$flags
line=$'.*\n[ \t]*' address=$'[]["\'=[:space:]]+([^]["\'[:space:]]+)]?:([0-9]+)'
if ! [[ $settings =~ $line(http_listen|metrics_listen|--http-l[a-z]*|--m[a-z-]*)$address ]]; then
  [[ $flags == *kvraft*$'\nserve\n'* ]] || exit 0 # another entry point, such as `sleep`, can inherit the command
  [[ $settings =~ $line(listen|--li[a-z]*)$address ]]
  serves_only_grpc=true # the client port refuses the request, which proves that the node is alive
fi
host=${BASH_REMATCH[2]/#\*/localhost} port=${BASH_REMATCH[3]}
[[ ${BASH_REMATCH[1]} != metrics* && ${BASH_REMATCH[1]} != --m* && $settings =~ $line(client_tls_cert|--client-tls-ce) ]] && has_tls=true

exec 3<>"/dev/tcp/$host/$port" || exit 1
trap '' PIPE # the node can close the connection before the whole request is sent
if [[ $has_tls ]]; then
  # The node would log a plaintext request as a failed handshake. It answers a TLS 1.3 ClientHello without a key share
  # by a HelloRetryRequest, which proves that it is alive, and needs no certificate.
  hello='\x16\3\1\0\x58\1\0\0\x54\3\3%032d\0\0\2\x13\1\1\0\0\x29' # headers, random, cipher suite, no compression
  hello+='\0\x2b\0\3\2\3\4\0\x0a\0\4\0\2\0\x17\0\x33\0\2\0\0'     # version, group, key shares
  hello+='\0\x0d\0\x10\0\x0e\4\3\5\3\6\3\x08\4\x08\7\x08\x08\x08\x09' # signature algorithms
  printf "$hello" 0 >&3
  read -rN 1 -t 3 -u 3 answer
else
  printf 'GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
  read -rt 3 -u 3 answer
fi
if (($? > 128)); then
  echo "$host:$port accepts connections, but does not respond within 3 s"
  exit 1
fi
[[ $serves_only_grpc || $answer != HTTP/* || $answer == *' 200 '* ]]
