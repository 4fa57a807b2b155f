{{- $name := include "mmapd.name" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "mmapd.metadata" . | nindent 2 }}
  # Tells the next upgrade whether there are bindings to revoke. See access-job.yaml.
  annotations: {mmapd-access-enabled: {{ (.Values.access).enabled | default false | quote }}}
data:
  # Only a node that starts needs the current list. In a variable, it would restart all pods when they are scaled.
  members.toml: |
    cluster.peers = [
      {{- range $id := untilStep 1 (add1 .Values.replicas | int) 1 }}
      {id = {{ $id }}, url = "https://{{ $name }}-{{ $id }}.{{ include "mmapd.domain" $ }}:3003"},
      {{- end }}
    ]
  # The only list that a Job may apply. Always set, because Helm 3 does not remove keys that a failed upgrade added.
  access-list: {{ include "mmapd.accessConfigMap" . }}
  # Turns the Job of a rollback to the same number of replicas into a no-op. See members-job.yaml.
  rollback-to-{{ .Values.replicas }}: --help
