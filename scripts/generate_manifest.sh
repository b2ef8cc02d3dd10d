#!/usr/bin/env bash
# Generates deploy/kubernetes.yaml from the Helm chart.
# With --check, lints the chart, and fails if the manifest is stale. Needs `helm`.
set -euo pipefail
cd "$(dirname "$0")/.."

manifest() {
    echo "# Runs one kvraft cluster in a namespace, on Kubernetes 1.27 or newer. See docs/kubernetes-manifest.md."
    echo "# Generated from deploy/chart by scripts/generate_manifest.sh."
    cat <<'END'
# Only the nodes may reach the peer port, which bypasses access control. Policies add up, so the second rule would lift
# the restrictions of your own policies for the nodes; in that case, delete that rule.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvraft-peer-port
  labels: {app.kubernetes.io/name: kvraft}
spec:
  podSelector: # older pods lack the second label, so the policy waits for the check in rollout.sh
    matchLabels: {app.kubernetes.io/name: kvraft, kvraft/network-policy: peer-port}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 4380}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: kvraft}
    # Add `from` to restrict the clients. The nodes' ports begin their ranges, because some network plugins ignore endPort.
    - ports: [{port: 1, endPort: 4378}, {port: 4379}, {port: 4381}, {port: 4382, endPort: 65535}]
END
    helm template kvraft deploy/chart --set 'secure=false,podLabels.kvraft/network-policy=peer-port' \
        --show-only templates/cluster.yaml |
        awk '
            /^# Source:/ || /^  namespace:/ || /^$/ { next }
            /^  replicas:/ {
                print "  # `replicas` is left out on purpose; set it with `kubectl scale`. With a number here, applying this file again would"
                print "  # stop the additional members of a cluster that has grown."
                next
            }
            / image: / { gsub(/"/, ""); $0 = $0 " # build this image from the Dockerfile, and put your registry\047s name here" }
            { print }'
}

text=$(manifest)
if [[ ${1:-} == --check ]]; then
    status=0
    helm lint --strict --quiet deploy/chart || status=1
    helm lint --strict --quiet deploy/chart --set secure=false,prometheus.enabled=true,backup.schedule=@daily || status=1
    diff -u deploy/kubernetes.yaml - <<<"$text" ||
        { echo "deploy/kubernetes.yaml is stale: run scripts/generate_manifest.sh" >&2; status=1; }
    exit "$status"
else
    echo "$text" >deploy/kubernetes.yaml
fi
