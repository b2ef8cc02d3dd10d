# Runs three nodes on this machine, on the ports that the CLI uses by default:
#
#   docker compose up --build --wait
#   docker compose exec n1 kvraft status
#   curl http://127.0.0.1:4381/readyz
#
# Other containers on the network kvraft_default, such as Prometheus, reach HTTP at n1:4381, n2:4391 and
# n3:4401.
#
# To route all peer and client connections through Toxiproxy (API on port 8474):
#
#   COMPOSE_PROFILES=chaos docker compose up --build --wait
#   kvraft --endpoints 127.0.0.1:14379,127.0.0.1:14389,127.0.0.1:14399 status
#
# COMPOSE_PROFILES must be exactly "chaos", because the variable also selects the files docker/n*.chaos.env, which point
# the nodes at the proxies. `--profile chaos` alone fails, and so does COMPOSE_PROFILES=chaos,dev. To enable a second
# profile, keep the variable and also pass `--profile chaos --profile dev`. Other profiles do not affect the nodes.
#
# To add kvraft to your own Compose project, see docs/compose.md.
name: kvraft

x-node: &node
  image: kvraft:local
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 15s
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: &logging {driver: json-file, options: {max-size: 10m, max-file: "5"}}
  environment: # for `docker compose exec n1 kvraft status`
    KVRAFT_ENDPOINTS: n1:4379,n2:4389,n3:4399
    KVRAFT_CLUSTER: ${COMPOSE_PROJECT_NAME} # also makes the nodes reject peers from other Compose projects
    KVRAFT_REJOIN: "false" # bootstrap automatically on the first start
    KVRAFT_INSECURE: "true" # no TLS or access control, so the ports are published only on loopback

services:
  n1:
    <<: *node
    build: .
    hostname: n1
    command:
      - serve
      - --name=n1
      - --data-dir=/var/lib/kvraft
      - --listen=0.0.0.0:4379
      - --http-listen=0.0.0.0:4381
      - --peer-listen=0.0.0.0:4380
      - --peers=n1=n1:4380,n2=n2:4390,n3=n3:4400
    env_file:
      - docker/n1.env
      - {path: "docker/n1.${COMPOSE_PROFILES:-plain}.env", required: false}
    ports: ["127.0.0.1:4379:4379", "127.0.0.1:4381:4381"]
    volumes: ["n1:/var/lib/kvraft"]

  n2:
    <<: *node
    hostname: n2
    command:
      - serve
      - --name=n2
      - --data-dir=/var/lib/kvraft
      - --listen=0.0.0.0:4389
      - --http-listen=0.0.0.0:4391
      - --peer-listen=0.0.0.0:4390
      - --peers=n1=n1:4380,n2=n2:4390,n3=n3:4400
    env_file:
      - docker/n2.env
      - {path: "docker/n2.${COMPOSE_PROFILES:-plain}.env", required: false}
    ports: ["127.0.0.1:4389:4389", "127.0.0.1:4391:4391"]
    volumes: ["n2:/var/lib/kvraft"]

  n3:
    <<: *node
    hostname: n3
    command:
      - serve
      - --name=n3
      - --data-dir=/var/lib/kvraft
      - --listen=0.0.0.0:4399
      - --http-listen=0.0.0.0:4401
      - --peer-listen=0.0.0.0:4400
      - --peers=n1=n1:4380,n2=n2:4390,n3=n3:4400
    env_file:
      - docker/n3.env
      - {path: "docker/n3.${COMPOSE_PROFILES:-plain}.env", required: false}
    ports: ["127.0.0.1:4399:4399", "127.0.0.1:4401:4401"]
    volumes: ["n3:/var/lib/kvraft"]

  toxiproxy:
    profiles: [chaos]
    image: ghcr.io/shopify/toxiproxy:2.12.0
    hostname: toxiproxy
    logging: *logging
    command: [-host=0.0.0.0, -config=/etc/toxiproxy/proxies.json, -seed=1]
    ports:
      - "127.0.0.1:8474:8474"
      - "127.0.0.1:14379:14379"
      - "127.0.0.1:14389:14389"
      - "127.0.0.1:14399:14399"
    volumes: ["./docker/proxies.json:/etc/toxiproxy/proxies.json:ro"]
    env_file: # toxiproxy.env fails the start unless the nodes' chaos settings were loaded too
      - {path: "docker/n1.${COMPOSE_PROFILES:-plain}.env", required: false}
      - docker/toxiproxy.env
    healthcheck:
      test: [CMD, /toxiproxy-cli, list]
      interval: 5s
      timeout: 4s
      start_period: 20s

volumes:
  n1:
  n2:
  n3:
