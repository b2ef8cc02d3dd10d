# See docs/kubernetes.md.

enabled: true # only for the `condition` of a parent chart

image: kvraft:local # build this image from the Dockerfile, and put your registry's name here
imagePullSecret: ""

replicas: 3 # 3, 5 or 7
scaleGuard: true # refuses `kubectl scale` to fewer replicas; needs the right to create cluster-wide admission policies
cpu: 500m # requested for each node
cpuLimit: "" # of every container; empty for no limit
memory: 1Gi # of each node; also limits the size of the store
storage:
  size: 4Gi
  className: "" # empty for the default class
settings: {} # of the nodes, such as state_mib

secure: true # TLS and access control; with false, every pod can read and change all data; cannot change while the cluster runs
tls: # existing Secrets with tls.crt, tls.key and ca.crt; if empty, the chart creates a CA and a certificate
  clientSecret: ""
  peerSecret: "" # needs a CA of its own
  lifetimeSeconds: 31536000 # of the nodes' certificates that the chart issues
  clientAuth: none # with `optional`, a client certificate can identify a user
  clientCaSecret: "" # its ca.crt verifies client certificates; if empty, that of the client port does
  clientCrl: false # if true, the nodes refuse the certificates that ca.crl of clientCaSecret revokes
extraHosts: [] # further DNS names and IP addresses under which clients reach the nodes

backup:
  schedule: "" # in cron's syntax; empty for no backups
  keep: 7
  size: 4Gi # of the claim kvraft-backups, which can grow but never shrinks

archive: # of every write, for a restore to any time; see docs/reference/archive.md
  enabled: false
  keep: 7d
  size: 8Gi # of the claim kvraft-archive, which can grow but never shrinks
  className: "" # of a new claim; choose storage that does not fail with the nodes' volumes; empty for storage.className

restore: false # if true, `helm install` waits for a backup instead of bootstrapping an empty cluster

apiServer: "" # HOST:PORT of the Kubernetes API, if its certificate lacks the address of the service `kubernetes`

prometheus: # needs the Prometheus Operator
  enabled: false
  labels: {} # by which your Prometheus selects monitors and rules

# These values apply to every pod of the chart, including hooks and backup jobs.
podLabels: {}
podAnnotations: {}
podSecurityContext: # set an ID to "" if the platform assigns it
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
nodeSelector: {}
tolerations: []
priorityClassName: ""
affinity: {} # podAffinity and podAntiAffinity apply only to the nodes
topologySpreadConstraints: [] # apply only to the nodes

valuesVersion: 2 # do not set; the templates recognize the reused values of chart 0.5 by its absence
