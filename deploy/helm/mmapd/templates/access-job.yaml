{{- $name := include "mmapd.name" . -}}
{{- $access := .Values.access | default dict -}}
{{- if and $access.serviceAccounts (not $access.enabled) -}}
  {{- fail "access.serviceAccounts needs access.enabled=true" -}}
{{- else if and $access.enabled (eq .Values.etcd.service "open") -}}
  {{- fail "access.enabled needs authentication; change etcd.service" -}}
{{- end -}}

{{- $input := include "mmapd.accessConfigMap" . -}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace $name -}}

{{- /* After `access` is disabled, the empty document revokes everything, until a Job has succeeded in that. */ -}}
{{- $isNeeded := or $access.enabled (dig "metadata" "annotations" "mmapd-access-enabled" "" $installed | eq "true") -}}
{{- /* Only releases that have used `access` may need permission to list Jobs. Those have the empty document's ConfigMap. */ -}}
{{- if and (not $isNeeded) (lookup "v1" "ConfigMap" .Release.Namespace $input) -}}
  {{- range (lookup "batch/v1" "Job" .Release.Namespace "").items -}}
    {{- if eq (dig "metadata" "labels" "mmapd-access" "" .) $name -}}
      {{- $hasGranted := eq (dig "metadata" "annotations" "mmapd-access-enabled" "" .) "true" -}}
      {{- $isNeeded = or $isNeeded $hasGranted (not (dig "status" "succeeded" 0 .)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if $isNeeded -}}
{{- /* Helm never deletes a failed upgrade's Job. Each attempt therefore opens the file that the release's ConfigMap
       names, and fails unless that is the Job's own list. The name is a variable, which the kubelet reads whenever it
       starts the container, whereas a volume lags by a minute. If its cache is outdated, the current Job retries. */ -}}
{{- $current := dict "name" "CURRENT_LIST" "valueFrom" (dict "configMapKeyRef" (dict "name" $name "key" "access-list")) -}}
{{- $sources := list (dict "configMap" (dict "name" $input "items" (list (dict "key" "access.json" "path" $input)))) -}}
{{- if and $access.enabled (not $access.issuer) -}}
  {{- /* The issuer differs between clouds. No server accepts this token's audience. */ -}}
  {{- $sources = append $sources (dict "serviceAccountToken" (dict "path" "token" "audience" "mmapd.invalid")) -}}
{{- end -}}
{{- $metadata := include "mmapd.mmapctlMetadata" . -}}
{{- $pod := dict "root" . "hosts" (list (include "mmapd.clientHost" .)) "restartPolicy" "OnFailure"
  "arguments" (list "auth" "apply" "/etc/mmapd/input/$(CURRENT_LIST)" "--prune=k8s:")
  "env" (list $current) "sources" $sources | include "mmapd.mmapctl" -}}

{{- /* A recovery can lose newer bindings. Clearing its value runs a new Job, also without Helm's revisions. */ -}}
{{- $recovery := (.Values.recovery).cluster | default "" -}}
{{- $prefix := printf "%s-access-" (trunc 47 $name) -}}
{{- $job := print .Release.Revision $recovery $metadata $pod | sha256sum | trunc 8 | print $prefix -}}
{{- /* Revisions repeat after `helm uninstall`, and Helm would adopt a leftover Job without running it again. */ -}}
{{- with lookup "batch/v1" "Job" .Release.Namespace $job | dig "metadata" "uid" "" -}}
  {{- $job = sha256sum . | trunc 8 | print $prefix -}}
{{- end -}}

{{- $labelled := include "mmapd.metadataWith" (dict "root" . "labels" (dict "mmapd-access" $name)) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $input }}
  {{- $labelled | nindent 2 }}
data:
  access.json: {{ include "mmapd.accessDocument" . | toJson }}
---
# Not a hook, which would make upgrades and rollbacks need a running cluster. Jobs are immutable, so the name changes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  {{- $labelled | nindent 2 }}
  annotations: {mmapd-access-enabled: {{ $access.enabled | default false | quote }}}
spec:
  # Several hours, for a cluster that is still restoring or upgrading.
  backoffLimit: 50
  template:
    metadata:
      {{- $metadata | nindent 6 }}
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
