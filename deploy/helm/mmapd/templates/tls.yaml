{{- $public := .Values.tls.caCertificate -}}
{{- if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled) -}}
{{- $name := include "mmapd.name" . -}}
{{- $names := include "mmapd.certificateNames" . -}}
{{- $oldCA := (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data -}}
{{- $old := lookup "v1" "Secret" .Release.Namespace (include "mmapd.tlsSecret" .) -}}
{{- $ca := "" -}}
{{- if $oldCA -}}
  {{- $ca = buildCustomCert (get $oldCA "tls.crt") (get $oldCA "tls.key") -}}
{{- else if $old -}}
  {{- fail (printf "the Secret %s-tls exists, but its CA %s-ca does not; set tls.existingSecret=%s-tls" $name $name $name) -}}
{{- else -}}
  {{- $ca = genCA "mmapd CA" 7300 -}}
{{- end -}}
{{- $data := $old.data -}}
{{- if ne (dig "metadata" "annotations" "checksum/names" "" $old) (sha256sum $names) -}}
  {{- $certificate := genSignedCert "mmapd member" (fromJson $names).ips (fromJson $names).dns 3650 $ca -}}
  {{- $data = dict "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) "ca.crt" (b64enc $ca.Cert) -}}
{{- end -}}
{{- $public = $public | default (get $data "ca.crt" | b64dec) -}}
# No pod mounts this. It signs a new certificate when the names change.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  {{- include "mmapd.metadata" . | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "mmapd.tlsSecret" . }}
  {{- include "mmapd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    checksum/names: {{ sha256sum $names | quote }}
type: kubernetes.io/tls
data:
  {{- toYaml $data | nindent 2 }}
{{- else if not $public }}
  {{- $public = lookup "v1" "Secret" .Release.Namespace (include "mmapd.tlsSecret" .) | dig "data" "ca.crt" "" | b64dec }}
{{- end }}

{{- /* Only the certificates, in case the file also has a key. */}}
{{- $certificates := regexFindAll "-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----" ($public | default "") -1 }}
{{- if $certificates }}
{{- $namespaces := list .Release.Namespace }}
{{- if dig "copyCA" true (.Values.access | default dict) }}
  {{- $namespaces = concat $namespaces (include "mmapd.clientNamespaces" . | fromJsonArray) }}
{{- end }}
{{- range $namespaces }}
---
# For applications, which must not mount the members' key.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "mmapd.name" $ }}-ca.crt
  {{- include "mmapd.metadataWith" (dict "root" $ "namespace" .) | nindent 2 }}
data:
  ca.crt: {{ printf "%s\n" (join "\n" $certificates) | toJson }}
{{- end }}
{{- end }}
