{{- /*
`kubectl apply` runs both hooks at the same time as the change, and cannot run them a second time. The API server refuses
the key below, so kubectl fails and prints it. The object is rendered only without a cluster, because only a cluster
reports kinds among its API versions. Tools that know hooks skip it.
*/ -}}
{{- if not (.Capabilities.APIVersions.Has "apps/v1/StatefulSet") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvraft-needs-hooks
  namespace: {{ quote .Release.Namespace }}
  annotations:
    argocd.argoproj.io/hook: Skip
    helm.sh/hook: test
data:
  "kubectl apply cannot run this chart's hooks; use Helm, or the plain manifest deploy/kubernetes.yaml": ""
{{- end }}
