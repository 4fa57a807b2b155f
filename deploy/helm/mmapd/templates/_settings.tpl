{{/* The settings as variables. Unlike a ConfigMap, those change together with a pod's image and volumes. */}}
{{- define "mmapd.settings" -}}
{{- $address := ternary "[::]" .Values.listenAddress (eq .Values.listenAddress "::") -}}
{{- $listen := printf "https://%s:3001" $address -}}
{{- if ne .Values.etcd.service "disabled" -}}
  {{- $listen = printf "%s,http://%s:2379" $listen $address -}}
{{- end -}}
{{- /* The data is in a subdirectory, because the node cannot make the root of a volume private. */ -}}
{{- $own := dict
  "cluster.automatic" true
  "node.listen" (printf "%s:3003" $address)
  "clients.listen" $listen
  "clients.cert" "/etc/mmapd/tls/tls.crt"
  "clients.key" "/etc/mmapd/tls/tls.key"
  "http.probe_listen" (printf "%s:3002" $address)
  "storage.db" "/var/lib/mmapd/data/db.mmapd"
  "storage.log" "/var/lib/mmapd/data/log"
  "tls.cert" "/etc/mmapd/tls/tls.crt"
  "tls.key" "/etc/mmapd/tls/tls.key"
  "tls.ca" "/etc/mmapd/tls/ca.crt"
  "tls.require_client_cert" true
-}}
{{- if eq .Values.etcd.service "open" -}}
  {{- $_ := set $own "auth.open" true -}}
  {{- $_ := set $own "auth.optional" true -}}
{{- else -}}
  {{- $_ := set $own "auth.required" true -}}
  {{- $_ := set $own "auth.admin_token" "/etc/mmapd/auth/token" -}}
{{- end -}}
{{- if eq .Values.etcd.service "password" -}}
  {{- $_ := set $own "auth.root_password" "/etc/mmapd/auth/root-password" -}}
{{- end -}}
{{- if include "mmapd.hasMonitorToken" . -}}
  {{- $_ := set $own "auth.tokens" "/etc/mmapd/monitor/tokens.toml" -}}
{{- end -}}
{{- if (.Values.access).enabled -}}
  {{- $_ := set $own "auth.kubernetes_url" "https://kubernetes.default.svc" -}}
  {{- $_ := set $own "auth.kubernetes_credentials" "/etc/mmapd/kubernetes" -}}
{{- end -}}
{{- with (.Values.recovery).cluster -}}
  {{- $_ := set $own "cluster.recover" . -}}
{{- end -}}
{{- with (.Values.recovery).archive -}}
  {{- if eq (trimSuffix "/" .) (trimSuffix "/" $.Values.backup.url) -}}
    {{- fail "a copy must not back up to recovery.archive; change backup.url, or replace recovery.archive with backup.restore" -}}
  {{- end -}}
  {{- $_ := set $own "backup.restore_from" . -}}
{{- end -}}
{{- with .Values.backup -}}
  {{- if and .restore (not .url) -}}
    {{- fail "backup.restore needs backup.url" -}}
  {{- end -}}
  {{- $identity := ternary "/etc/mmapd/identity/identity" "" (not (empty .identitySecret)) -}}
  {{- $backup := dict "url" .url "endpoint" .endpoint "region" .region "encrypt_to" (join "," .encryptTo)
    "restore" .restore "identity" $identity -}}
  {{- range $key, $value := $backup -}}
    {{- if $value -}}
      {{- $_ := set $own (printf "backup.%s" $key) $value -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- $all := dict "cluster.name" (include "mmapd.name" .) "log.format" "json" "tls.names" (include "mmapd.domain" .) -}}
{{- $elsewhere := list "node.id" "node.advertise" "clients.advertise" "cluster.peers" -}}
{{- range $section, $settings := .Values.settings -}}
  {{- range $key, $value := $settings -}}
    {{- $setting := printf "%s.%s" $section $key -}}
    {{- if or (hasKey $own $setting) (has $setting $elsewhere) -}}
      {{- fail (printf "the chart sets %s from its other values; remove settings.%s" $setting $setting) -}}
    {{- end -}}
    {{- $_ := set $all $setting $value -}}
  {{- end -}}
{{- end -}}
{{- range $setting, $value := merge $all $own }}
- name: MMAPD_{{ $setting | replace "." "__" | upper }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$" | toJson }}
{{- end -}}
{{- end }}
