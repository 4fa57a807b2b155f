{{- if .Values.tls.certManager.enabled -}}
{{- if .Values.tls.existingSecret -}}
  {{- fail "set only one of tls.existingSecret and tls.certManager.enabled" -}}
{{- end -}}
{{- $name := include "mmapd.name" . -}}
{{- $names := include "mmapd.certificateNames" . | fromJson -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "mmapd.tlsSecret" . }}
  {{- /* Vault demands a host name, and X.509 at most 64 characters. */}}
  {{- $domain := include "mmapd.domain" . }}
  commonName: {{ ternary $domain (printf "%s-client" $name) (le (len $domain) 64) }}
  dnsNames: {{ toJson $names.dns }}
  {{- with $names.ips }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {{ .Values.tls.certManager.issuerRef | default (dict "name" (printf "%s-ca" $name)) | toJson }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-ca}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  commonName: mmapd CA
  isCA: true
  duration: 175200h
  # With a new key, members and clients would stop trusting each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  selfSigned: {}
{{- end }}
{{- end }}
