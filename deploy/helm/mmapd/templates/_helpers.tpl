{{/* `helm upgrade --reuse-values` ignores new defaults, so every value that 0.4.0 lacks may be nil. */}}

{{/* At most 52 characters, because Kubernetes appends a hash to a StatefulSet's name in a label. */}}
{{- define "mmapd.name" -}}
{{- $default := ternary .Release.Name (printf "%s-mmapd" .Release.Name) (contains "mmapd" .Release.Name) -}}
{{- $name := .Values.fullnameOverride | default $default | trunc 52 | trimSuffix "-" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]*$" $name) -}}
  {{- fail (printf "%s is not a valid name for a Service; change the release's name or set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "mmapd.etcdName" -}}
{{- .Values.etcd.serviceName | default (printf "%s-etcd" .Release.Name) -}}
{{- end }}

{{- define "mmapd.authSecret" -}}
{{- .Values.auth.existingSecret | default (printf "%s-auth" (include "mmapd.name" .)) -}}
{{- end }}

{{- define "mmapd.tlsSecret" -}}
{{- .Values.tls.existingSecret | default (printf "%s-tls" (include "mmapd.name" .)) -}}
{{- end }}

{{/* Not empty if the chart generates the token for Prometheus. */}}
{{- define "mmapd.hasMonitorToken" -}}
{{- if and .Values.monitoring.serviceMonitor (not .Values.monitoring.existingSecret) (ne .Values.etcd.service "open") -}}
true
{{- end -}}
{{- end }}

{{/* The headless Service. Each member's host is below it, and a certificate with this name is a member's. */}}
{{- define "mmapd.domain" -}}
{{ include "mmapd.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "mmapd.clientHost" -}}
{{ include "mmapd.name" . }}-client.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The `cluster` label of the metrics. */}}
{{- define "mmapd.cluster" -}}
{{ .Release.Namespace }}/{{ include "mmapd.name" . }}
{{- end }}

{{- define "mmapd.labels" -}}
app.kubernetes.io/name: mmapd
app.kubernetes.io/instance: {{ include "mmapd.name" . | quote }}
{{- end }}

{{- define "mmapd.memberLabels" -}}
{{ include "mmapd.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "mmapd.metadata" -}}
{{ include "mmapd.metadataWith" (dict "root" .) }}
{{- end }}

{{/* Takes the `root` context, and optionally further `labels` and another `namespace`. */}}
{{- define "mmapd.metadataWith" -}}
{{- $own := set (include "mmapd.labels" .root | fromYaml) "app.kubernetes.io/managed-by" .root.Release.Service -}}
namespace: {{ .namespace | default .root.Release.Namespace | quote }}
labels: {{ merge dict (.labels | default dict) $own (.root.Values.commonLabels | default dict) | toJson }}
{{- end }}

{{/* The members' service account. */}}
{{- define "mmapd.serviceAccount" -}}
{{- if .Values.serviceAccountName -}}
{{ .Values.serviceAccountName }}
{{- else if (.Values.serviceAccount).create -}}
{{ include "mmapd.name" . }}
{{- end -}}
{{- end }}

{{/* The certificate's `dns` names and `ips`, as JSON. */}}
{{- define "mmapd.certificateNames" -}}
{{- $name := include "mmapd.name" . -}}
{{- $domain := include "mmapd.domain" . -}}
{{- $client := include "mmapd.clientHost" . -}}
{{- $dns := list $domain (printf "*.%s" $domain) (printf "*.%s.%s" $domain .Values.clusterDomain) -}}
{{- $dns = concat $dns (list (printf "%s-client" $name) (trimSuffix ".svc" $client) $client) -}}
{{- $dns = concat $dns (list (printf "%s.%s" $client .Values.clusterDomain)) -}}
{{- $ips := list -}}
{{- /* The loopback names are for `kubectl port-forward`. Shared issuers often reject them. */ -}}
{{- if not (and .Values.tls.certManager.enabled .Values.tls.certManager.issuerRef) -}}
  {{- $dns = append $dns "localhost" -}}
  {{- $ips = append $ips "127.0.0.1" -}}
{{- end -}}
{{- range .Values.tls.extraNames -}}
  {{- if regexMatch "^[0-9.]+$|:" . -}}
    {{- $ips = append $ips . -}}
  {{- else -}}
    {{- $dns = append $dns . -}}
  {{- end -}}
{{- end -}}
{{- dict "dns" (uniq $dns) "ips" (uniq $ips) | toJson -}}
{{- end }}

{{/* What the pods of the members and of the hooks have in common. */}}
{{- define "mmapd.pod" -}}
# Only `access` needs a token, and mounts its own. Service links would inject MMAPD_* variables.
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "mmapd.container" -}}
{{- $repository := .Values.image.repository -}}
{{- with (.Values.global | default dict).imageRegistry -}}
  {{- /* The first component of an image's name is a registry if it has a dot or a port, or is `localhost`. */ -}}
  {{- $path := regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "" -}}
  {{- $repository = printf "%s/%s" (trimSuffix "/" .) $path -}}
{{- end -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The other namespaces whose service accounts have access, as a JSON list. */}}
{{- define "mmapd.clientNamespaces" -}}
{{- $namespaces := list -}}
{{- range (.Values.access).serviceAccounts -}}
  {{- with .namespace }}{{ $namespaces = append $namespaces . }}{{ end -}}
{{- end -}}
{{- without (uniq $namespaces) .Release.Namespace | toJson -}}
{{- end }}
