{{- $name := include "mmapd.name" . -}}
{{- $hooks := dict "rollback" "pre-rollback" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- /* Other upgrades go without the Job, which would fail if they repair a cluster or change its credentials.
         An unready pod may have been removed by an upgrade that failed after its Job. */ -}}
  {{- $pods := int .spec.replicas -}}
  {{- $ready := int (dig "status" "readyReplicas" 0 .) -}}
  {{- if or (ne $pods (int $.Values.replicas)) (and (lt $ready $pods) (gt (mul 2 $ready) $pods)) -}}
    {{- $_ := set $hooks "members" "pre-upgrade" -}}
  {{- end -}}
{{- end -}}
{{- $ids := untilStep 1 (add1 .Values.replicas | int) 1 -}}
{{- $hosts := list -}}
{{- range $ids -}}
  {{- $hosts = append $hosts (printf "%s-%d.%s" $name . (include "mmapd.domain" $)) -}}
{{- end -}}
{{- range $job, $hook := $hooks }}
{{- $pod := dict "root" $ "hosts" $hosts }}
{{- $option := "--only" }}
{{- if eq $hook "pre-rollback" }}
  {{- $option = "$(OPTION)" }}
  {{- $current := dict "name" $name "key" (printf "rollback-to-%d" (len $ids)) "optional" true }}
  {{- $_ := set $pod "env" (list (dict "name" "OPTION" "valueFrom" (dict "configMapKeyRef" $current))) }}
  {{- $_ := set $pod "envFrom" (printf "%s-rollback" $name) }}
---
# A rollback that keeps `replicas` must not need the cluster that it repairs. Helm does not render a rollback's hooks
# again, so the Job decides when it starts: the running revision's ConfigMap overrides this option with --help.
# That is the only way to do nothing that the mmapctl of every earlier image understands.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-rollback
  {{- include "mmapd.metadata" $ | nindent 2 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data: {OPTION: --only}
{{- end }}
{{- $_ := set $pod "arguments" (concat (list "member" "admit" "--timeout=1m" $option) $ids) }}
---
# Removes surplus members before their pods stop, and admits returning ones before their pods start.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  {{- include "mmapd.metadata" $ | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # Less than Helm's default timeout, so that the Job cannot change the members after Helm has given up.
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "mmapd.mmapctlMetadata" $ | nindent 6 }}
    spec:
      {{- include "mmapd.mmapctl" $pod | nindent 6 }}
{{- end }}
