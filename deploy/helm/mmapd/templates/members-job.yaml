{{- $name := include "mmapd.name" . -}}
{{- $hooks := list "pre-rollback" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- /* Other upgrades go without the Job, which would fail if they repair a cluster or change its credentials.
         An unready pod may have been removed by an upgrade that failed after its Job. */ -}}
  {{- $pods := int .spec.replicas -}}
  {{- $ready := int (dig "status" "readyReplicas" 0 .) -}}
  {{- if or (ne $pods (int $.Values.replicas)) (and (lt $ready $pods) (gt (mul 2 $ready) $pods)) -}}
    {{- $hooks = append $hooks "pre-upgrade" -}}
  {{- end -}}
{{- end -}}
{{- $ids := untilStep 1 (add1 .Values.replicas | int) 1 -}}
{{- $hosts := list -}}
{{- range $ids -}}
  {{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "mmapd.domain" $)) -}}
{{- end -}}
{{- $arguments := concat (list "member" "admit" "--timeout=1m" "--only") $ids -}}
# Removes surplus members before their pods stop, and admits returning ones before their pods start.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members
  {{- include "mmapd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ join "," $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # Less than Helm's default timeout, so that the Job cannot change the members after Helm has given up.
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "mmapd.mmapctlMetadata" . | nindent 6 }}
    spec:
      {{- include "mmapd.mmapctl" (dict "root" . "hosts" $hosts "arguments" $arguments) | nindent 6 }}
