{{/* The labels and annotations of a pod that runs mmapctl. */}}
{{- define "mmapd.mmapctlMetadata" -}}
{{- $own := merge (dict "app.kubernetes.io/component" "mmapctl" "mmapd-client" "true") (include "mmapd.labels" . | fromYaml) -}}
labels: {{ merge $own ((.Values.jobs).podLabels | default dict) .Values.podLabels (.Values.commonLabels | default dict) | toJson }}
annotations: {{ merge dict ((.Values.jobs).podAnnotations | default dict) .Values.podAnnotations | toJson }}
{{- end }}

{{/*
A pod's spec that runs mmapctl as the administrator. Takes the `root` context, `hosts`, `arguments`, and optionally
`env`, a ConfigMap `envFrom`, the `sources` of a volume at /etc/mmapd/input, and `restartPolicy`.
*/}}
{{- define "mmapd.mmapctl" -}}
{{- with .root -}}
restartPolicy: {{ $.restartPolicy | default "Never" }}
{{ include "mmapd.pod" . }}
{{- /* A hook may run before the chart has created its service account. */}}
{{- if and .Values.serviceAccountName (not (.Values.serviceAccount).create) }}
serviceAccountName: {{ quote .Values.serviceAccountName }}
{{- end }}
{{- /* The members' anti-affinity could leave no machine for this pod. */}}
{{- with (.Values.affinity).nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end }}
containers:
  - name: mmapctl
    {{- include "mmapd.container" . | nindent 4 }}
    command: [/usr/local/bin/mmapctl]
    args: {{ toStrings $.arguments | toJson }}
    env:
      - {name: MMAPD_ENDPOINTS, value: {{ printf "https://%s:3001" (join ":3001,https://" $.hosts) | quote }}}
      - {name: MMAPD_CACERT, value: /etc/mmapd/tls/ca.crt}
      {{- /* Before a change to `open`, the cluster still demands the token. */}}
      - name: MMAPD_TOKEN
        valueFrom:
          secretKeyRef: {name: {{ include "mmapd.authSecret" . | quote }}, key: token, optional: {{ eq .Values.etcd.service "open" }}}
      {{- range $.env }}
      - {{ toJson . }}
      {{- end }}
    {{- with $.envFrom }}
    envFrom: [{configMapRef: {name: {{ . }}}}]
    {{- end }}
    {{- with (.Values.jobs).resources }}
    resources: {{ toJson . }}
    {{- else }}
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 256Mi}
    {{- end }}
    volumeMounts:
      - {name: tls, mountPath: /etc/mmapd/tls, readOnly: true}
      {{- if $.sources }}
      - {name: input, mountPath: /etc/mmapd/input, readOnly: true}
      {{- end }}
volumes:
  - name: tls
    secret:
      secretName: {{ include "mmapd.tlsSecret" . | quote }}
      items: [{key: ca.crt, path: ca.crt}]
  {{- with $.sources }}
  - name: input
    projected: {sources: {{ toJson . }}}
  {{- end }}
{{- end -}}
{{- end }}
