{{- $name := include "mmapd.name" . -}}
{{- $access := .Values.access | default dict -}}
{{- if and $access.serviceAccounts (not $access.enabled) -}}
  {{- fail "access.serviceAccounts needs access.enabled=true" -}}
{{- else if and $access.enabled (eq .Values.etcd.service "open") -}}
  {{- fail "access.enabled needs authentication; change etcd.service" -}}
{{- end -}}

{{- $roles := dict -}}
{{- $bindings := dict -}}
{{- range $access.serviceAccounts -}}
  {{- $account := printf "%s:%s" (.namespace | default $.Release.Namespace) .name -}}
  {{- $role := printf "k8s:%s" $account -}}
  {{- if hasKey $roles $role -}}
    {{- fail (printf "access.serviceAccounts lists %s twice; merge the entries" $account) -}}
  {{- end -}}
  {{- $verbs := .verbs | default (list "read" "write" "lock" "lease") -}}
  {{- $rights := list -}}
  {{- if has "observe" $verbs }}{{ $rights = append $rights (dict "verbs" (list "observe")) }}{{ end -}}
  {{- range $prefix := .prefixes -}}
    {{- with without $verbs "observe" }}{{ $rights = append $rights (dict "verbs" . "prefix" $prefix) }}{{ end -}}
  {{- end -}}
  {{- $_ := set $roles $role (dict "rights" $rights) -}}
  {{- $claims := dict "/sub" (printf "system:serviceaccount:%s" $account) -}}
  {{- $_ := set $bindings $role (dict "issuer" "pods" "claims" $claims "roles" (list $role) "owner" (.owner | default $role)) -}}
{{- end -}}
{{- $document := dict "roles" $roles "bindings" $bindings -}}

{{- $sources := list -}}
{{- if $access.enabled -}}
  {{- $issuer := dict "audience" ($access.audience | default "mmapd")
    "keys_url" ($access.keysUrl | default "https://kubernetes.default.svc/openid/v1/jwks") -}}
  {{- with $access.issuer -}}
    {{- $_ := set $issuer "iss" . -}}
  {{- else -}}
    {{- /* The issuer differs between clouds. No server accepts this token's audience. */ -}}
    {{- $_ := set $issuer "iss_from" "token" -}}
    {{- $sources = list (dict "serviceAccountToken" (dict "path" "token" "audience" "mmapd.invalid")) -}}
  {{- end -}}
  {{- $_ := set $document "issuers" (dict "pods" $issuer) -}}
{{- end -}}
{{- /* A kubelet may have cached an earlier version of a ConfigMap, so its name follows its content. */ -}}
{{- $input := printf "%s-access-%s" $name (toJson $document | sha256sum | trunc 8) -}}

{{- /* After `access` is disabled, the empty document revokes everything, until a Job has succeeded in that. */ -}}
{{- $isNeeded := or $access.enabled
  (lookup "v1" "ConfigMap" .Release.Namespace $name | dig "metadata" "annotations" "mmapd-access-enabled" "" | eq "true") -}}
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
{{- /* A recovery restores earlier bindings. Clearing its value runs a new Job, also without Helm's revisions. */ -}}
{{- $recovery := (.Values.recovery).cluster | default "" -}}
{{- $metadata := include "mmapd.mmapctlMetadata" . -}}
{{- $pod := dict "root" . "hosts" (list (include "mmapd.clientHost" .)) "restartPolicy" "OnFailure"
  "arguments" (list "auth" "apply" "/etc/mmapd/input/access.json" "--prune=k8s:")
  "sources" (append $sources (dict "configMap" (dict "name" $input))) | include "mmapd.mmapctl" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $input }}
  {{- include "mmapd.metadata" . | nindent 2 }}
data:
  access.json: {{ toJson $document | toJson }}
---
# Not a hook, which would make upgrades and rollbacks need a running cluster. Jobs are immutable, so the name changes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 47 $name }}-access-{{ print .Release.Revision $recovery $metadata $pod | sha256sum | trunc 8 }}
  {{- include "mmapd.metadataWith" (dict "root" . "labels" (dict "mmapd-access" $name)) | nindent 2 }}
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
