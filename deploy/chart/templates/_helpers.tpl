{{/*
The values with their defaults, as JSON. `helm upgrade --reuse-values` replaces values.yaml with that of the installed
chart, so every value that chart 0.5 lacks can be missing.
*/}}
{{- define "kvraft.values" -}}
{{- $values := deepCopy (omit .Values "global") -}}
{{- $_ := merge $values.tls (dict "lifetimeSeconds" 31536000 "clientAuth" "none") -}}
{{- $_ := set $values "archive" (merge ($values.archive | default dict) (dict "enabled" false "keep" "7d" "size" "8Gi" "className" "")) -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- if not $values.valuesVersion -}}
{{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) -}}
{{- end -}}
{{- range $field, $value := $values.podSecurityContext -}}
{{- if has $value (list "" nil) -}}
{{- $_ := unset $context $field -}}
{{- else -}}
{{- $_ := set $context $field $value -}}
{{- end -}}
{{- end -}}
{{- $settings := dict -}}
{{- range $name, $value := $values.settings -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $settings $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $values "podSecurityContext" $context -}}
{{- $_ := set $values "settings" $settings -}}
{{- toJson $values -}}
{{- end -}}

{{/* Refuses combinations of values that the schema cannot explain. */}}
{{- define "kvraft.check" -}}
{{- $tls := .Values.tls -}}
{{- if and $tls.peerSecret (eq $tls.peerSecret $tls.clientSecret) -}}
{{- fail "tls.clientSecret and tls.peerSecret share a CA, so any client certificate could act as a node; issue the peers' certificate from a CA of its own" -}}
{{- end -}}
{{- $verifiesClients := eq (toString $tls.clientAuth) "optional" -}}
{{- if and (not .Values.secure) (or $tls.peerSecret $tls.clientSecret $verifiesClients) -}}
{{- fail "the values in `tls` would not be used, because secure=false switches TLS off; set secure=true" -}}
{{- end -}}
{{- if and $tls.clientCaSecret (not $verifiesClients) -}}
{{- fail "tls.clientCaSecret would not be used, because the nodes request no certificates; set tls.clientAuth=optional" -}}
{{- end -}}
{{- if and $tls.clientCrl (not $tls.clientCaSecret) -}}
{{- fail "tls.clientCrl has no list to read; set tls.clientCaSecret to a Secret with ca.crt and ca.crl" -}}
{{- end -}}
{{- $allowed := list "client_tls_close_expired" "election_timeout_ms" "etcd_progress_ms" "grpc_server" "login_ttl_s" "restore_offset_s" "state_mib" -}}
{{- range $name, $_ := .Values.settings -}}
{{- if not (has $name $allowed) -}}
{{- fail (printf "settings.%s is refused, because it is unknown or managed by the chart; use only %s" $name (join ", " $allowed)) -}}
{{- end -}}
{{- end -}}
{{- range $name, $_ := .Values.podLabels -}}
{{- if has $name (list "app.kubernetes.io/name" "controller-revision-hash" "pod-template-hash" "statefulset.kubernetes.io/pod-name") -}}
{{- fail (printf "the label %s is refused, because the chart identifies its pods by it; remove it from podLabels" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The metadata of every pod. The arguments are the root context and the pod's name label. */}}
{{- define "kvraft.podMetadata" -}}
labels:
  app.kubernetes.io/name: {{ last . }}
  {{- with (first .).Values.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with (first .).Values.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The settings of every pod. */}}
{{- define "kvraft.pod" -}}
enableServiceLinks: false # service links would inject KVRAFT_ variables that collide with the node's settings
{{- with .Values.imagePullSecret }}
imagePullSecrets: [{name: {{ quote . -}} }]
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
securityContext:
  {{- (include "kvraft.values" . | fromJson).podSecurityContext | toYaml | nindent 2 }}
{{- end -}}

{{/* The settings of a pod that is not a node, and has no affinity of its own. */}}
{{- define "kvraft.toolPod" -}}
{{ include "kvraft.pod" . }}
{{- with (.Values.affinity).nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . -}} }
{{- end }}
{{- end -}}

{{/* The nodes' affinity. Separation is only preferred, so that the cluster also starts on a single machine. */}}
{{- define "kvraft.nodesAffinity" -}}
{{- $terms := list -}}
{{- $nodes := dict "matchLabels" (dict "app.kubernetes.io/name" "kvraft") -}}
{{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" -}}
{{- $terms = append $terms (dict "weight" 100 "podAffinityTerm" (dict "topologyKey" . "labelSelector" $nodes)) -}}
{{- end -}}
{{- $default := dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" $terms) -}}
{{- mergeOverwrite $default (.Values.affinity | default dict) | toYaml -}}
{{- end -}}

{{/* The resource limits of every container. */}}
{{- define "kvraft.limits" -}}
limits: { {{- with .Values.cpuLimit }}cpu: {{ quote . }}, {{ end }}memory: {{ .Values.memory -}} }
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
  {{ include "kvraft.limits" . }}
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
      - secret: {name: {{ last . }}, optional: true} # filled after the bootstrap
{{- end }}
{{- end -}}

{{/* The rules that the admin pod shares with the hooks. Every rule that allows a change names its objects. */}}
{{- define "kvraft.rules" -}}
{{- $nodes := "[kvraft-0, kvraft-1, kvraft-2, kvraft-3, kvraft-4, kvraft-5, kvraft-6]" -}}
- apiGroups: [""]
  resources: [secrets]
  resourceNames:
    [kvraft-admin, kvraft-backup, kvraft-ca, kvraft-client-ca, kvraft-client-tls, kvraft-peer-ca, kvraft-peer-tls]
  verbs: [get, update]
- {apiGroups: [""], resources: [secrets], resourceNames: [kvraft-setup], verbs: [get, update, delete]}
{{- with compact (list .Values.tls.clientSecret .Values.tls.peerSecret) }}
- {apiGroups: [""], resources: [secrets], resourceNames: {{ toJson . }}, verbs: [get]}
{{- end }}
- {apiGroups: [""], resources: [pods], verbs: [list]}
- {apiGroups: [""], resources: [pods], resourceNames: {{ $nodes }}, verbs: [get, patch, delete]}
- {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ $nodes }}, verbs: [create]}
- {apiGroups: [apps], resources: [statefulsets], resourceNames: [kvraft], verbs: [get]}
{{- end -}}
