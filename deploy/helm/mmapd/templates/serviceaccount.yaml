{{- if (.Values.serviceAccount).create -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "mmapd.serviceAccount" . | quote }}
  {{- include "mmapd.metadata" . | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- else if (.Values.serviceAccount).annotations -}}
  {{- fail "serviceAccount.annotations needs serviceAccount.create=true" -}}
{{- end }}
