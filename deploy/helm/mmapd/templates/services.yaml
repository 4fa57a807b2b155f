{{- $name := include "mmapd.name" . -}}
# Publishes each pod's name before the pod is ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- $labels := dict "app.kubernetes.io/component" "member" "mmapd-members" $name }}
  {{- include "mmapd.metadataWith" (dict "root" . "labels" $labels) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "mmapd.memberLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 3001, targetPort: https}
    - {name: peers, port: 3003, targetPort: peers}
---
# Routes to any ready node. Session affinity keeps a dashboard on one node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  {{- include "mmapd.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  sessionAffinity: {{ .Values.service.sessionAffinity | default "ClientIP" }}
  selector:
    {{- include "mmapd.memberLabels" . | nindent 4 }}
  ports:
    - {name: https, port: 3001, targetPort: https}
{{- if ne .Values.etcd.service "disabled" }}
{{- if has (include "mmapd.etcdName" .) (list $name (printf "%s-client" $name)) }}
  {{- fail (printf "the chart already has a Service %s; change etcd.serviceName" (include "mmapd.etcdName" .)) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "mmapd.etcdName" . }}
  {{- include "mmapd.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "mmapd.memberLabels" . | nindent 4 }}
  ports:
    # Network policies on Amazon EKS need the name of the container's port here.
    - {name: etcd, port: 2379, targetPort: etcd}
{{- end }}
