{{- if .Values.networkPolicy.enabled -}}
{{- $members := dict "matchLabels" (include "mmapd.memberLabels" . | fromYaml) | toJson -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "mmapd.name" . }}
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  podSelector: {{ $members }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: peers, protocol: TCP}]
      from:
        - podSelector: {{ $members }}
    - ports: [{port: https, protocol: TCP}]
      from:
        - podSelector:
            matchLabels: {mmapd-client: "true"}
        {{- range include "mmapd.clientNamespaces" . | fromJsonArray }}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote . }}}
          podSelector:
            matchLabels: {mmapd-client: "true"}
        {{- end }}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- if ne .Values.etcd.service "disabled" }}
    # An application's chart does not know our label, so this admits the whole namespace.
    - ports: [{port: etcd, protocol: TCP}]
      from:
        - podSelector: {}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- end }}
    {{- range .Values.networkPolicy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
