{{/* The `access` list as a document for `mmapctl auth apply`. */}}
{{- define "mmapd.accessDocument" -}}
{{- $access := .Values.access | default dict -}}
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
{{- if $access.enabled -}}
  {{- $issuer := dict "audience" ($access.audience | default "mmapd")
    "keys_url" ($access.keysUrl | default "https://kubernetes.default.svc/openid/v1/jwks") -}}
  {{- with $access.issuer -}}
    {{- $_ := set $issuer "iss" . -}}
  {{- else -}}
    {{- $_ := set $issuer "iss_from" "token" -}}
  {{- end -}}
  {{- $_ := set $document "issuers" (dict "pods" $issuer) -}}
{{- end -}}
{{- toJson $document -}}
{{- end }}

{{/* The document's ConfigMap. A kubelet may have cached an earlier version of a ConfigMap, so its name follows its content. */}}
{{- define "mmapd.accessConfigMap" -}}
{{ include "mmapd.name" . }}-access-{{ include "mmapd.accessDocument" . | sha256sum | trunc 8 }}
{{- end }}
