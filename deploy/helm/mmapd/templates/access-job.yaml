{{- $name := include "mmapd.name" . -}}
{{- $access := .Values.access | default dict -}}
{{- $issuer := $access.issuer -}}
{{- if and $access.serviceAccounts (eq .Values.etcd.service "open") -}}
  {{- fail "access.serviceAccounts needs authentication; change etcd.service" -}}
{{- else if and $access.serviceAccounts (not $issuer) -}}
  {{- fail "access.serviceAccounts needs access.issuer; see `kubectl get --raw /.well-known/openid-configuration`" -}}
{{- end -}}

{{- /* The entries by the name of their binding and role. Those without prefixes are revoked. */ -}}
{{- $accounts := dict -}}
{{- range $access.serviceAccounts -}}
  {{- $account := printf "%s:%s" (.namespace | default $.Release.Namespace) .name -}}
  {{- if hasKey $accounts $account -}}
    {{- fail (printf "access.serviceAccounts lists %s twice; merge the entries" $account) -}}
  {{- end -}}
  {{- $_ := set $accounts $account . -}}
{{- end -}}
{{- /* Also revoke what an earlier Job granted and the list now lacks, or what that Job has not revoked yet. */ -}}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items -}}
  {{- if eq (dig "metadata" "labels" "mmapd-access" "" .) $name -}}
    {{- $old := get .metadata.annotations "mmapd-access" | fromJson -}}
    {{- $isDone := dig "status" "succeeded" 0 . -}}
    {{- $issuer = $issuer | default $old.issuer -}}
    {{- range $account, $entry := $old.accounts -}}
      {{- if and (not (hasKey $accounts $account)) (or $entry.prefixes (not $isDone)) -}}
        {{- $_ := set $accounts $account dict -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if $accounts -}}
{{- $commands := list -}}
{{- range $account, $entry := $accounts -}}
  {{- $claim := printf "--claim=/sub=system:serviceaccount:%s" $account -}}
  {{- $bind := list "auth" "binding" "set" $account "--issuer=pods" $claim -}}
  {{- $role := list "role" "set" $account -}}
  {{- if .prefixes -}}
    {{- range .prefixes }}{{ $role = append $role (printf "--prefix=%s" . | replace "$" "$$") }}{{ end -}}
    {{- with .verbs }}{{ $role = append $role (printf "--verbs=%s" (join "," .)) }}{{ end -}}
    {{- with .owner }}{{ $bind = append $bind (printf "--owner=%s" .) }}{{ end -}}
    {{- $commands = concat $commands (list $role (append $bind (printf "--role=%s" $account))) -}}
  {{- else -}}
    {{- /* Revocations come first. `del` fails for an unknown name, so `set` precedes it. */ -}}
    {{- $commands = concat (list $bind (list "auth" "binding" "del" $account)
      (append $role "--verbs=lease") (list "role" "del" $account)) $commands -}}
  {{- end -}}
{{- end -}}
{{- $commands = prepend $commands (list "auth" "issuer" "set" "pods" (printf "--iss=%s" $issuer)
  (printf "--audience=%s" ($access.audience | default "mmapd"))
  (printf "--keys=%s" ($access.keysUrl | default "https://kubernetes.default.svc/openid/v1/jwks"))) -}}
{{- $metadata := include "mmapd.mmapctlMetadata" . -}}
{{- $pod := include "mmapd.mmapctl" (dict "root" . "hosts" (list (include "mmapd.clientHost" .)) "commands" $commands
  "restartPolicy" "OnFailure") -}}
# Not a hook, which would make upgrades and rollbacks need a running cluster. Jobs are immutable, so the name changes.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 47 $name }}-access-{{ print .Release.Revision $metadata $pod | sha256sum | trunc 8 }}
  {{- include "mmapd.metadataWith" (dict "root" . "labels" (dict "mmapd-access" $name)) | nindent 2 }}
  annotations:
    mmapd-access: {{ dict "issuer" $issuer "accounts" $accounts | toJson | toJson }}
spec:
  # Several hours, for a cluster that is still restoring or upgrading.
  backoffLimit: 50
  template:
    metadata:
      {{- $metadata | nindent 6 }}
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
