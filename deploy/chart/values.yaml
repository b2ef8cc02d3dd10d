# See docs/kubernetes.md.

image: kvraft:local # build this image from the Dockerfile, and put your registry's name here
imagePullSecret: ""

replicas: 3 # 3, 5 or 7
scaleGuard: true # refuses `kubectl scale` to fewer replicas; needs the right to create cluster-wide admission policies
cpu: 500m # requested for each node
memory: 1Gi # of each node; also limits the size of the store
storage:
  size: 4Gi
  className: "" # empty for the default class

secure: true # TLS and access control; cannot change while the cluster runs
tls: # existing Secrets with tls.crt, tls.key and ca.crt; if empty, the chart creates a CA and a certificate
  clientSecret: ""
  peerSecret: "" # needs a CA of its own

backup:
  schedule: "" # in cron's syntax; empty for no backups
  keep: 7
  size: 4Gi # of the claim kvraft-backups, when it is created

restore: false # if true, `helm install` waits for a backup instead of bootstrapping an empty cluster

apiServer: "" # HOST:PORT of the Kubernetes API, if its certificate lacks the address of the service `kubernetes`

prometheus: # needs the Prometheus Operator
  enabled: false
  labels: {} # by which your Prometheus selects monitors and rules
