{{- if .Values.prometheus.enabled }}
{{- $labels := merge (dict "app.kubernetes.io/name" "kvraft") .Values.prometheus.labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: kvraft
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  podMetricsEndpoints:
    - port: {{ ternary "metrics" "http" .Values.secure }}
      interval: 15s # the dashboard's rates assume this interval
      relabelings: # a pod's address changes at each restart
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kvraft
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ toJson $labels }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
