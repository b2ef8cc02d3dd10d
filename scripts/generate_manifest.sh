#!/usr/bin/env bash
# Generates deploy/kubernetes.yaml from the Helm chart.
# With --check, lints the chart, and fails if the manifest is stale. Needs `helm`.
set -euo pipefail
cd "$(dirname "$0")/.."

manifest() {
    echo "# Runs one kvraft cluster in a namespace, on Kubernetes 1.27 or newer. See docs/kubernetes-manifest.md."
    echo "# Generated from deploy/chart by scripts/generate_manifest.sh."
    # Users' edited copies of the policy kvraft-peer-port of release 2.0.0 select the nodes by this label.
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
    helm lint --strict --quiet deploy/chart --set secure=false,prometheus.enabled=true,backup.schedule=@daily,archive.enabled=true || status=1
    diff -u deploy/kubernetes.yaml - <<<"$text" ||
        { echo "deploy/kubernetes.yaml is stale: run scripts/generate_manifest.sh" >&2; status=1; }
    exit "$status"
else
    echo "$text" >deploy/kubernetes.yaml
fi
