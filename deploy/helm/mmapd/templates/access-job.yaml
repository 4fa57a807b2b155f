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
{{- /* Only releases that have used `access` may need permission to list Jobs. Those have the empty document's ConfigMap,
       or come from the chart 0.5.0, which sets no annotation. */ -}}
{{- if and (not $isNeeded) (or (lookup "v1" "ConfigMap" .Release.Namespace $input)
  (include "mmapd.installedVariables" . | fromJsonArray | has "MMAPD_AUTH__KUBERNETES_URL")) -}}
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

{{- /* A recovery restores earlier bindings. Clearing its value runs a new Job, also without Helm's revisions. */ -}}
{{- $recovery := (.Values.recovery).cluster | default "" -}}
{{- $prefix := printf "%s-access-" (trunc 47 $name) -}}
{{- $job := print .Release.Revision $recovery $metadata $pod | sha256sum | trunc 8 | print $prefix -}}
{{- /* Revisions repeat after `helm uninstall`, and Helm would adopt a leftover Job without running it again. */ -}}
{{- with lookup "batch/v1" "Job" .Release.Namespace $job | dig "metadata" "uid" "" -}}
  {{- $job = sha256sum . | trunc 8 | print $prefix -}}
{{- end -}}

{{- /* The chart 0.5.0's Jobs ignore `access-list`. If its last upgrade failed, make the unfinished Jobs' input invalid. */ -}}
{{- $documents := dict -}}
{{- $previous := printf "sh.helm.release.v1.%s.v%d" .Release.Name (sub .Release.Revision 1) -}}
{{- if and $installed (not (dig "data" "access-list" "" $installed))
  (lookup "v1" "Secret" .Release.Namespace $previous | dig "metadata" "labels" "status" "" | ne "deployed") -}}
  {{- range (lookup "batch/v1" "Job" .Release.Namespace "").items -}}
    {{- if and (eq (dig "metadata" "labels" "mmapd-access" "" .) $name) (not (dig "status" "succeeded" 0 .)) -}}
      {{- with toJson .spec.template.spec.volumes | regexFind (printf "%s-access-[0-9a-f]{8}" $name) -}}
        {{- $_ := set $documents . "superseded" -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $labelled := include "mmapd.metadataWith" (dict "root" . "labels" (dict "mmapd-access" $name)) -}}
{{- range $configMap, $document := set $documents $input (include "mmapd.accessDocument" .) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $configMap }}
  {{- $labelled | nindent 2 }}
data:
  access.json: {{ toJson $document }}
---
{{- end }}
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
