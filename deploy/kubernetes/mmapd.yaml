# A three-node cluster in the current namespace. Needs Kubernetes 1.31 or later, a pullable `mmapd`
# image, a default StorageClass, and the Secret `mmapd`: see "Kubernetes" in deploy/README.md.
#
# Clients connect to http://mmapd-client:3001 with a token and the label mmapd-client: "true".
# Traffic is unencrypted unless you configure TLS (docs/own-ca.md) and use https in the URLs below.
---
# Publishes mmapd-1.mmapd and so on before the pods are ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: mmapd
  labels: {app.kubernetes.io/name: mmapd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: mmapd}
  ports:
    - {name: http, port: 3001, targetPort: http}
---
# Routes to any ready node. Session affinity keeps a dashboard on one node.
apiVersion: v1
kind: Service
metadata:
  name: mmapd-client
  labels: {app.kubernetes.io/name: mmapd}
spec:
  sessionAffinity: ClientIP
  selector: {app.kubernetes.io/name: mmapd}
  ports:
    - {name: http, port: 3001, targetPort: http}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mmapd
  labels: {app.kubernetes.io/name: mmapd}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: mmapd}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: http, protocol: TCP}
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: mmapd}
        - podSelector:
            matchLabels: {mmapd-client: "true"}
        # Prometheus needs a token with the monitor role.
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
          podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
---
# Evict one node at a time to preserve quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mmapd
  labels: {app.kubernetes.io/name: mmapd}
spec:
  maxUnavailable: 1
  # Evict an unready node only if both others are ready: its data may be needed for quorum.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {app.kubernetes.io/name: mmapd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: mmapd
  labels: {app.kubernetes.io/name: mmapd}
spec:
  serviceName: mmapd
  replicas: 3
  # Node IDs start at 1 and come from the pod-index label. The image has no shell to compute them.
  ordinals: {start: 1}
  # Bootstrap needs all pods running. Updates still proceed one ready pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # Keep the volumes: a node that loses its data must be removed before it can rejoin.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: mmapd}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mmapd}
    spec:
      # preStop, then http.drain_timeout (10 s), then the files are synced.
      terminationGracePeriodSeconds: 60
      # mmapd needs no Kubernetes API access, and service links would inject MMAPD_* variables.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # Never two nodes on one machine ...
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: mmapd}
          # ... and in different zones where there are any.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: mmapd}
      containers:
        - name: mmapd
          image: mmapd:0.9.0
          imagePullPolicy: IfNotPresent
          env:
            - name: MMAPD_NODE__ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - {name: MMAPD_NODE__LISTEN, value: "0.0.0.0:3001"}
            # Needed by nodes that join later and are not in MMAPD_PEERS.
            - {name: MMAPD_NODE__ADVERTISE, value: "http://mmapd-$(MMAPD_NODE__ID).mmapd:3001"}
            # The initial members. /readyz lists those still missing, and `mmapctl bootstrap --without
            # 3` bootstraps without one. After bootstrap, replace this variable with:
            #
            #     - {name: MMAPD_CLUSTER__JOIN, value: "http://mmapd-client:3001"}
            #
            # Only pods with an empty volume use it. Setting both is an error (exit code 78).
            - name: MMAPD_PEERS
              value: >-
                1=http://mmapd-1.mmapd:3001,
                2=http://mmapd-2.mmapd:3001,
                3=http://mmapd-3.mmapd:3001
            - {name: MMAPD_CLUSTER__NAME, value: kubernetes}
            - {name: MMAPD_STORAGE__DB, value: /var/lib/mmapd/db.mmapd}
            - {name: MMAPD_STORAGE__LOG, value: /var/lib/mmapd/log}
            - {name: MMAPD_AUTH__TOKENS, value: /etc/mmapd/tokens.toml}
            - {name: MMAPD_AUTH__PEER_SECRET, value: /etc/mmapd/secret}
            - {name: MMAPD_LOG__FORMAT, value: json}
            # Probes have a port and a thread of their own, so no client can delay them.
            - {name: MMAPD_HTTP__PROBE_LISTEN, value: "0.0.0.0:3002"}
          ports:
            - {name: http, containerPort: 3001}
            - {name: probes, containerPort: 3002}
          # A node refuses connections after SIGTERM, so wait for it to leave the Service first.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          # Also passes during log recovery. Never use /readyz: a leaderless node must not be
          # restarted.
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Knows a leader, has applied what was committed, is not draining.
          readinessProbe:
            httpGet: {path: /readyz, port: probes}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          # Mapped files count towards memory usage, but are reclaimed under pressure.
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/mmapd}
            - {name: access, mountPath: /etc/mmapd, readOnly: true}
      volumes:
        - name: access
          secret: {secretName: mmapd, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: mmapd}
      spec:
        accessModes: [ReadWriteOnce]
        # The database with its history (storage.quota is 2 GiB), a second one while it is
        # compacted, and the log.
        resources: {requests: {storage: 10Gi}}
