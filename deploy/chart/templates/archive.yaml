{{- $archive := (include "kvraft.values" . | fromJson).archive }}
{{- if $archive.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvraft-archive
  namespace: {{ quote .Release.Namespace }}
  labels: {app.kubernetes.io/name: kvraft-archive}
spec:
  strategy: {type: Recreate} # a second archiver on the claim would be refused
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft-archive}
  template:
    metadata:
      {{- include "kvraft.podMetadata" (list . "kvraft-archive") | nindent 6 }}
    spec:
      {{- include "kvraft.toolPod" . | nindent 6 }}
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 10
      containers:
        - name: archive
          {{- include "kvraft.tool" . | nindent 10 }}
          command:
            - bash
            - -ec
            - |
              # The token follows the bootstrap. A crashing pod would delay the start, and fail `helm --wait`.
              until [[ -z $KVRAFT_TOKEN_FILE || -s $KVRAFT_TOKEN_FILE ]]; do sleep 1; done
              exec kvraft archive run /archive --keep {{ $archive.keep }}
          env:
            {{- include "kvraft.clientEnv" . | nindent 12 }}
          volumeMounts:
            {{- include "kvraft.clientMounts" . | nindent 12 }}
            - {name: archive, mountPath: /archive}
      volumes:
        {{- include "kvraft.clientVolumes" (list . "kvraft-backup") | nindent 8 }}
        - {name: archive, persistentVolumeClaim: {claimName: kvraft-archive}}
{{- if .Values.prometheus.enabled }}
---
# KvraftArchiveLags stays silent until an archiver has reported a state, because most clusters have no archive.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kvraft-archive
  namespace: {{ quote .Release.Namespace }}
  labels: {{ merge (dict "app.kubernetes.io/name" "kvraft") .Values.prometheus.labels | toJson }}
spec:
  groups:
    - name: kvraft-enabled-archive
      rules:
        - alert: KvraftNoArchive
          expr: max by (namespace) (kvraft_last_archive_timestamp_seconds{{ printf "{namespace=%q}" .Release.Namespace }}) == 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The archive in {{ .Release.Namespace }} is enabled, but no archiver has reported a state."
            description: "Read the log and the events of the Deployment kvraft-archive, and check that its claim is bound."
            manual: 'docs/reference/archive.md, section "Monitoring"'
{{- end }}
{{- end }}
