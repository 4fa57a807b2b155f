{{- $name := include "mmapd.name" . -}}
{{- if include "mmapd.hasMonitorToken" . }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (printf "%s-monitor" $name)).data | default dict }}
{{- $token := get $old "token" | b64dec | default (printf "mmapd_%s" (randAlphaNum 43)) }}
{{- $file := `roles = [{name = "monitor", rights = [{verbs = ["observe"]}]}]
tokens = [{name = "prometheus", roles = ["monitor"], sha256 = "%s"}]
` }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-monitor
  {{- include "mmapd.metadata" . | nindent 2 }}
data:
  token: {{ b64enc $token }}
  tokens.toml: {{ printf $file (sha256sum $token) | b64enc }}
{{- end }}

{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  {{- include "mmapd.metadataWith" (dict "root" . "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  # Argo CD may overwrite the Service's label app.kubernetes.io/instance.
  selector:
    matchLabels: {mmapd-members: {{ quote $name }}}
  endpoints:
    - port: https
      scheme: https
      interval: 15s
      tlsConfig:
        serverName: {{ include "mmapd.clientHost" . }}
        ca:
          secret: {name: {{ include "mmapd.tlsSecret" . | quote }}, key: ca.crt}
      {{- if ne .Values.etcd.service "open" }}
      authorization:
        credentials: {name: {{ .Values.monitoring.existingSecret | default (printf "%s-monitor" $name) | quote }}, key: token}
      {{- end }}
      # The alerts and the dashboard select by these labels. A pod keeps its name, but not its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: mmapd}
        - {action: replace, targetLabel: cluster, replacement: {{ include "mmapd.cluster" . | quote }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}

{{- if .Values.monitoring.alerts }}
{{- $selector := printf `job="mmapd", cluster=%q` (include "mmapd.cluster" .) }}
{{- /* Aggregations drop the namespace, by which an AlertmanagerConfig selects its alerts. */}}
{{- $labels := printf "labels: {namespace: %q, " .Release.Namespace }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "mmapd.metadataWith" (dict "root" . "labels" .Values.monitoring.labels) | nindent 2 }}
# Limited to this release, so that several releases raise no duplicates.
spec:
  {{- .Files.Get "files/alerts.yml" | replace `job="mmapd"` $selector | replace "labels: {" $labels | nindent 2 }}
{{- end }}

{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- include "mmapd.metadataWith" (dict "root" . "labels" .Values.monitoring.dashboardLabels) | nindent 2 }}
data:
  mmapd.json: {{ .Files.Get "files/mmapd.json" | toJson }}
{{- end }}
