{{/* The template of the members' pods. */}}
{{- define "mmapd.member" -}}
{{- $name := include "mmapd.name" . -}}
{{- $hasEtcd := ne .Values.etcd.service "disabled" -}}
{{- $secrets := dict "tls" (include "mmapd.tlsSecret" .) -}}
{{- if ne .Values.etcd.service "open" }}{{ $_ := set $secrets "auth" (include "mmapd.authSecret" .) }}{{ end -}}
{{- if include "mmapd.hasMonitorToken" . }}{{ $_ := set $secrets "monitor" (printf "%s-monitor" $name) }}{{ end -}}
{{- with .Values.backup.identitySecret }}{{ $_ := set $secrets "identity" . }}{{ end -}}
{{- $checksums := dict -}}
{{- /* A restart makes a new password work when the upgrade ends. The checksum is too short to identify it. */ -}}
{{- with .Values.etcd.rootPassword }}{{ $_ := set $checksums "checksum/password" (sha256sum . | trunc 4) }}{{ end -}}
{{- /* Clouds inject an identity when a pod is created. */ -}}
{{- with (.Values.serviceAccount).annotations }}{{ $_ := set $checksums "checksum/identity" (toJson . | sha256sum) }}{{ end -}}
{{- $shared := include "mmapd.nodeContainer" (dict "root" . "secrets" $secrets) -}}
{{- $init := list -}}
{{- range .Values.initContainers -}}
  {{- /* The volume `recovery` exists only while recovery.file is set. */ -}}
  {{- $downloads := false -}}
  {{- range .volumeMounts }}{{ $downloads = or $downloads (eq .name "recovery") }}{{ end -}}
  {{- if not (and $downloads ($.Values.recovery).volume (not ($.Values.recovery).file)) -}}
    {{- $init = append $init . -}}
  {{- end -}}
{{- end -}}
{{- with (.Values.recovery).file -}}
  {{- /* Otherwise members that lose their volumes later would restore the old file again. */ -}}
  {{- if ne (int $.Values.replicas) 1 -}}
    {{- fail "recovery.file needs replicas=1; once that pod is ready, upgrade with --set recovery.file=,replicas=3" -}}
  {{- else if or $.Values.backup.restore $.Values.recovery.archive -}}
    {{- fail "recovery.file cannot be combined with backup.restore or recovery.archive" -}}
  {{- else if not $.Values.recovery.volume -}}
    {{- fail "recovery.file needs recovery.volume" -}}
  {{- else if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-2" $name) -}}
    {{- /* A node with data ignores the file, so an upgrade would only remove the other members. */ -}}
    {{- fail (printf "recovery.file needs a new release, but the volume claim data-%s-2 exists; install with another name or namespace" $name) -}}
  {{- end -}}
  {{- $arguments := list "restore" (printf "/recovery/%s" .) "--if-empty" "--config" "/etc/mmapd/config/members.toml" -}}
  {{- $init = append $init (merge (dict "name" "restore" "args" $arguments) (fromYaml $shared)) -}}
{{- end -}}
metadata:
  labels: {{ merge (include "mmapd.memberLabels" . | fromYaml) .Values.podLabels (.Values.commonLabels | default dict) | toJson }}
  {{- with merge $checksums .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "mmapd.pod" . | nindent 2 }}
  # preStop, then http.drain_timeout (10 s), then the last backup and the sync of the files.
  terminationGracePeriodSeconds: 60
  {{- with include "mmapd.serviceAccount" . }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- include "mmapd.placement" . | nindent 2 }}
  {{- with $init }}
  initContainers: {{ toJson . }}
  {{- end }}
  containers:
    - name: mmapd
      args: [--config, /etc/mmapd/config/members.toml]
      {{- $shared | nindent 6 }}
      ports:
        - {name: https, containerPort: 3001}
        - {name: probes, containerPort: 3002}
        - {name: peers, containerPort: 3003}
        {{- if $hasEtcd }}
        - {name: etcd, containerPort: 2379}
        {{- end }}
      # A node refuses connections after SIGTERM, so wait for it to leave the Services first.
      lifecycle:
        preStop: {sleep: {seconds: 5}}
      # Also passes during recovery. Never use /readyz here: a node without a leader must not be restarted.
      livenessProbe:
        httpGet: {path: /livez, port: probes}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: {path: /readyz, port: probes}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
  volumes:
    - name: config
      configMap: {name: {{ $name }}}
    {{- range $volume, $secret := $secrets }}
    - name: {{ $volume }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
    {{- end }}
    {{- if (.Values.access).enabled }}
    # For fetching the API server's signing keys, which every service account may do.
    - name: kubernetes
      projected:
        defaultMode: 0440
        sources:
          - serviceAccountToken: {path: token}
          - configMap: {name: kube-root-ca.crt}
    {{- end }}
    {{- if (.Values.recovery).file }}
    - {{ merge (dict "name" "recovery") .Values.recovery.volume | toJson }}
    {{- end }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
{{- end }}

{{/* What the node's container shares with the one that restores a file. Takes the `root` context and `secrets`. */}}
{{- define "mmapd.nodeContainer" -}}
{{- with .root -}}
{{- $host := printf "%s-$(MMAPD_NODE__ID).%s" (include "mmapd.name" .) (include "mmapd.domain" .) -}}
{{- $hasEtcd := ne .Values.etcd.service "disabled" -}}
{{ include "mmapd.container" . }}
env:
  - name: MMAPD_NODE__ID
    valueFrom:
      fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
  # etcd's clients that discover the members must find a port that they can use.
  - name: MMAPD_CLIENTS__ADVERTISE
    value: {{ printf (ternary "http://%s:2379" "https://%s:3001" $hasEtcd) $host | quote }}
  {{- include "mmapd.settings" . | trim | nindent 2 }}
  {{- include "mmapd.execVariables" (dict "root" . "host" $host) | trim | nindent 2 }}
  {{- range .Values.extraEnv }}
  - {{ toJson . }}
  {{- end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
resources: {{ toJson .Values.resources }}
volumeMounts:
  - {name: data, mountPath: /var/lib/mmapd}
  - {name: config, mountPath: /etc/mmapd/config, readOnly: true}
  {{- range $volume, $_ := $.secrets }}
  - {name: {{ $volume }}, mountPath: /etc/mmapd/{{ $volume }}, readOnly: true}
  {{- end }}
  {{- if (.Values.access).enabled }}
  - {name: kubernetes, mountPath: /etc/mmapd/kubernetes, readOnly: true}
  {{- end }}
  {{- if (.Values.recovery).file }}
  - {name: recovery, mountPath: /recovery, readOnly: true}
  {{- end }}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The members' affinity and topology spread. The user's terms are added to those of `antiAffinity`. */}}
{{- define "mmapd.placement" -}}
{{- $members := dict "matchLabels" (include "mmapd.memberLabels" . | fromYaml) -}}
{{- $affinity := .Values.affinity | default dict -}}
{{- $required := ($affinity.podAntiAffinity).requiredDuringSchedulingIgnoredDuringExecution | default list -}}
{{- if eq .Values.antiAffinity "required" -}}
  {{- $required = append $required (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members) -}}
{{- end -}}
affinity:
  {{- range $kind, $terms := omit $affinity "podAntiAffinity" }}
  {{ $kind }}: {{ toJson $terms }}
  {{- end }}
  podAntiAffinity:
    {{- with $required }}
    requiredDuringSchedulingIgnoredDuringExecution: {{ toJson . }}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - weight: 100
        podAffinityTerm: {topologyKey: {{ . }}, labelSelector: {{ toJson $members }}}
      {{- end }}
      {{- range ($affinity.podAntiAffinity).preferredDuringSchedulingIgnoredDuringExecution }}
      - {{ toJson . }}
      {{- end }}
{{- with .Values.topologySpreadConstraints }}
topologySpreadConstraints:
  {{- range . }}
  - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $members) | toJson }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The variables for `kubectl exec POD -- mmapctl`. Takes the `root` context and the pod's `host`. */}}
{{- define "mmapd.execVariables" -}}
{{- $values := .root.Values -}}
{{- /* localhost works without DNS, but not every certificate has that name. */ -}}
{{- $isLocal := and (not $values.tls.existingSecret) (has "localhost" (include "mmapd.certificateNames" .root | fromJson).dns) -}}
{{- $env := dict "MMAPD_ENDPOINTS" (printf "https://%s:3001" (ternary "localhost" .host $isLocal))
  "MMAPD_CACERT" "/etc/mmapd/tls/ca.crt" -}}
{{- if ne $values.etcd.service "open" }}{{ $_ := set $env "MMAPD_TOKEN_FILE" "/etc/mmapd/auth/token" }}{{ end -}}
{{- /* Server-side apply rejects duplicates. */ -}}
{{- range $values.extraEnv }}{{ $_ := unset $env .name }}{{ end -}}
{{- range $name, $value := $env }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
