# Runs three nodes on this machine, with TLS and access control from the first second. See docs/compose.md.
#
#   echo KVRAFT_PROJECT=shop >> .env
#   docker compose up --detach --wait
#   docker compose exec admin kvraft status
name: ${KVRAFT_PROJECT:?set it in .env to a unique name. An existing project must keep its name (shop, unless you changed it), or it starts without its data}

x-container: &container
  image: kvraft:2.1
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "5"}}

x-node: &node
  <<: *container
  command: [serve]
  restart: unless-stopped
  stop_grace_period: 20s
  depends_on:
    certificates: {condition: service_completed_successfully}

x-settings: &settings
  KVRAFT_CLUSTER: ${COMPOSE_PROJECT_NAME}
  KVRAFT_PEER_LISTEN: 0.0.0.0:4380
  KVRAFT_LISTEN: 0.0.0.0:4379
  KVRAFT_HTTP_LISTEN: 0.0.0.0:4381
  KVRAFT_METRICS_LISTEN: 0.0.0.0:4382
  KVRAFT_DATA_DIR: /var/lib/kvraft
  KVRAFT_REJOIN: "true" # never bootstrap automatically
  KVRAFT_REQUIRE_ACCESS_CONTROL: "true"
  KVRAFT_AUDIT_LOG: stderr
  KVRAFT_CLIENT_TLS_AUTH: none # clients identify themselves with tokens or passwords
  KVRAFT_CLIENT_TLS_CA: /etc/kvraft/client-tls/ca.crt # so that the nodes warn before this CA expires
  KVRAFT_CLIENT_TLS_CERT: /etc/kvraft/client-tls/tls.crt
  KVRAFT_CLIENT_TLS_KEY: /etc/kvraft/client-tls/tls.key
  KVRAFT_PEER_TLS_CA: /etc/kvraft/peer-tls/ca.crt
  KVRAFT_PEER_TLS_CERT: /etc/kvraft/peer-tls/tls.crt
  KVRAFT_PEER_TLS_KEY: /etc/kvraft/peer-tls/tls.key

x-initial: &initial
  <<: *settings
  KVRAFT_PEERS: n1=n1:4380,n2=n2:4380,n3=n3:4380

x-joining: &joining
  <<: *settings
  KVRAFT_JOIN: n1:4380,n2:4380,n3:4380

x-mounts:
  - &client-tls client-tls:/etc/kvraft/client-tls:ro
  - &peer-tls peer-tls:/etc/kvraft/peer-tls:ro

x-secrets: &secrets
  - private:/etc/kvraft/private
  - ca:/etc/kvraft/ca
  - client-tls:/etc/kvraft/client-tls
  - peer-tls:/etc/kvraft/peer-tls
  - setup:/etc/kvraft/setup
  - backup-token:/etc/kvraft/backup

x-client: &client
  KVRAFT_ENDPOINTS: n1:4379,n2:4379,n3:4379
  KVRAFT_TLS_CA: /etc/kvraft/ca/ca.crt

x-issuer: &issuer
  CERTIFICATE_LIFETIME_S: ${CERTIFICATE_LIFETIME_S:-} # of the nodes' certificates; a year by default

services:
  certificates: # creates the CAs and certificates on the first start, and renews expired certificates
    <<: *container
    entrypoint: [kvraft-deploy, hook, before]
    environment: *issuer
    network_mode: none
    volumes: *secrets
  n1:
    <<: *node
    entrypoint: [bash, /opt/kvraft/recoverable.sh]
    environment: {<<: *initial, KVRAFT_NAME: n1}
    volumes: ["n1:/var/lib/kvraft", *client-tls, *peer-tls, "setup:/etc/kvraft/setup:ro"]
  n2:
    <<: *node
    environment: {<<: *initial, KVRAFT_NAME: n2}
    volumes: ["n2:/var/lib/kvraft", *client-tls, *peer-tls]
  n3:
    <<: *node
    environment: {<<: *initial, KVRAFT_NAME: n3}
    volumes: ["n3:/var/lib/kvraft", *client-tls, *peer-tls]
  n4:
    <<: *node
    profiles: [five]
    environment: {<<: *joining, KVRAFT_NAME: n4, KVRAFT_PEER_ADVERTISE: "n4:4380"}
    volumes: ["n4:/var/lib/kvraft", *client-tls, *peer-tls]
  n5:
    <<: *node
    profiles: [five]
    environment: {<<: *joining, KVRAFT_NAME: n5, KVRAFT_PEER_ADVERTISE: "n5:4380"}
    volumes: ["n5:/var/lib/kvraft", *client-tls, *peer-tls]
  admin: # bootstraps and closes the cluster on the first start, renews certificates, and serves `docker compose exec`
    <<: *container
    entrypoint: [sh, -c, "kvraft-deploy hook after && touch /tmp/ready && exec kvraft-deploy maintain"]
    init: true
    restart: unless-stopped
    healthcheck: {test: [CMD, test, -e, /tmp/ready], interval: 5s, start_period: 10m}
    environment: {<<: [*client, *issuer], KVRAFT_TOKEN_FILE: /etc/kvraft/private/admin/token, KVRAFT_STATUS_ALL: "true"}
    volumes: *secrets
    depends_on:
      certificates: {condition: service_completed_successfully}
  backup: # for `docker compose run`; its token allows nothing but backups
    <<: *container
    profiles: [tools]
    command: [snapshot, save, "-"]
    logging: {driver: none} # the output is the backup
    environment: {<<: *client, KVRAFT_TOKEN_FILE: /etc/kvraft/backup/token}
    volumes: ["ca:/etc/kvraft/ca:ro", "backup-token:/etc/kvraft/backup:ro"]
  archive: # copies every write; see docs/reference/archive.md
    <<: *container
    profiles: [archive]
    command: [archive, run, /archive, --keep, "${ARCHIVE_KEEP:-7d}"]
    restart: unless-stopped
    healthcheck: {disable: true} # the image's check is for nodes
    environment: {<<: *client, KVRAFT_TOKEN_FILE: /etc/kvraft/backup/token}
    volumes: ["ca:/etc/kvraft/ca:ro", "backup-token:/etc/kvraft/backup:ro", "${ARCHIVE_DIR:-archive}:/archive"]
    depends_on:
      admin: {condition: service_healthy} # which has created the token
  archive-tool: # for `docker compose run`; checks and restores the archive without a cluster
    <<: *container
    profiles: [tools]
    entrypoint: [kvraft, archive]
    network_mode: none
    logging: {driver: none} # the output is a backup
    volumes: ["${ARCHIVE_DIR:-archive}:/archive:ro"]

volumes:
  n1:
  n2:
  n3:
  n4:
  n5:
  private: # the CAs' keys and the administrator's token
  ca: # the certificate with which applications verify the nodes
  client-tls:
  peer-tls:
  setup: # the recovery token, until the first administrator exists
  backup-token:
  archive: # unless ARCHIVE_DIR names a directory
