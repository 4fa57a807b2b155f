apiVersion: v1
kind: Pod
metadata:
  name: {{ include "mmapd.name" . }}-health
  namespace: {{ .Release.Namespace | quote }}
  {{- $hook := dict "annotations" (dict "helm.sh/hook" "test") }}
  {{- merge $hook (include "mmapd.mmapctlMetadata" . | fromYaml) | toYaml | nindent 2 }}
spec:
  {{- include "mmapd.mmapctl" (dict "root" . "hosts" (list (include "mmapd.clientHost" .)) "arguments" (list "health" "--timeout=30s")) | nindent 2 }}
