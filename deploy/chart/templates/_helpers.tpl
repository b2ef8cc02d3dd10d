{{/* Refuses combinations of values that the schema cannot explain. */}}
{{- define "kvraft.check" -}}
{{- $tls := .Values.tls -}}
{{- if and $tls.peerSecret (eq $tls.peerSecret $tls.clientSecret) -}}
{{- fail "tls.clientSecret and tls.peerSecret share a CA, so any client certificate could act as a node; issue the peers' certificate from a CA of its own" -}}
{{- end -}}
{{- if and (not .Values.secure) (or $tls.peerSecret $tls.clientSecret) -}}
{{- fail "the Secrets in `tls` would not be used, because secure=false switches TLS off; set secure=true" -}}
{{- end -}}
{{- end -}}

{{/* The settings of every pod. */}}
{{- define "kvraft.pod" -}}
enableServiceLinks: false # service links would inject KVRAFT_ variables that collide with the node's settings
{{- with .Values.imagePullSecret }}
imagePullSecrets: [{name: {{ quote . -}} }]
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/* The settings of every container. */}}
{{- define "kvraft.container" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The settings of a container that runs commands. Checking a backup needs as much memory as a node. */}}
{{- define "kvraft.tool" -}}
image: {{ .Values.image | quote }}
{{ include "kvraft.container" . }}
terminationMessagePolicy: FallbackToLogsOnError
resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: {{ .Values.memory -}} }
{{- end -}}

{{/* The Secret whose key ca.crt lets clients verify the nodes. */}}
{{- define "kvraft.caSecret" -}}
{{ .Values.tls.clientSecret | default "kvraft-ca" }}
{{- end -}}

{{/* The variables of a client. */}}
{{- define "kvraft.clientEnv" -}}
{{- $domain := print "kvraft-peers." .Release.Namespace ".svc:4379" -}}
- {name: KVRAFT_ENDPOINTS, value: "kvraft-0.{{ $domain }},kvraft-1.{{ $domain }},kvraft-2.{{ $domain }}"}
{{- if .Values.secure }}
- {name: KVRAFT_TLS_CA, value: /etc/kvraft/client/ca.crt}
- {name: KVRAFT_TOKEN_FILE, value: /etc/kvraft/client/token}
{{- end }}
{{- end -}}

{{/* The variables of `kvraft-deploy`. The arguments are the root context and the values that the command needs. */}}
{{- define "kvraft.deployEnv" -}}
- {name: CHART_VALUES, value: {{ last . | toJson | quote -}} }
{{- with (first .).Values.apiServer }}
- {name: KUBERNETES_SERVICE_HOST, value: {{ regexReplaceAll ":[0-9]+$" . "" | trimAll "[]" | quote -}} }
- {name: KUBERNETES_SERVICE_PORT, value: {{ regexFind "[0-9]+$" . | quote -}} }
{{- end }}
{{- end -}}

{{/* The volume mounts of a client. */}}
{{- define "kvraft.clientMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.secure }}
- {name: client, mountPath: /etc/kvraft/client}
{{- end }}
{{- if .Values.backup.schedule }}
- {name: backups, mountPath: /backups}
{{- end }}
{{- end -}}

{{/* The volumes of a client. The arguments are the root context and the Secret with the token. */}}
{{- define "kvraft.clientVolumes" -}}
{{- $root := first . -}}
- {name: tmp, emptyDir: {medium: Memory}}
{{- if $root.Values.secure }}
- name: client
  projected:
    defaultMode: 0440
    sources:
      - secret: {name: {{ include "kvraft.caSecret" $root | quote }}, items: [{key: ca.crt, path: ca.crt}]}
      - secret: {name: {{ last . }}, optional: true} # created after the bootstrap
{{- end }}
{{- if $root.Values.backup.schedule }}
- {name: backups, persistentVolumeClaim: {claimName: kvraft-backups}}
{{- end }}
{{- end -}}

{{/* The rules that let `kvraft-deploy` read and change its Secrets, and hasten their delivery to the pods. */}}
{{- define "kvraft.secretRules" -}}
- apiGroups: [""]
  resources: [secrets]
  resourceNames:
    [kvraft-admin, kvraft-backup, kvraft-ca, kvraft-client-ca, kvraft-client-tls, kvraft-peer-ca, kvraft-peer-tls]
  verbs: [get, update]
{{- with compact (list .Values.tls.clientSecret .Values.tls.peerSecret) }}
- {apiGroups: [""], resources: [secrets], resourceNames: {{ toJson . }}, verbs: [get]}
{{- end }}
- {apiGroups: [""], resources: [pods], verbs: [list, patch]}
{{- end -}}
