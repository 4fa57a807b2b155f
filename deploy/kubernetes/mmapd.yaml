# Three nodes of mmapd in the current namespace. Needs Kubernetes 1.31 or later, an image named
# `mmapd` that its machines can pull, and a StorageClass by default:
#
#     mmapd token --peer >secret
#     kubectl create secret generic mmapd --from-file=tokens.toml=deploy/tokens.toml --from-file=secret
#     kubectl apply -f deploy/kubernetes/mmapd.yaml
#
# Clients in the cluster use http://mmapd-client:3001, carry the label mmapd-client: "true", and
# have a token. What is sent is in the clear: without TLS (tls.cert in config.toml, and https in
# the URLs below) the NetworkPolicy keeps others from asking, not from listening.
---
# Gives each node a name, mmapd-1.mmapd and so on, also before it is ready: the nodes need each
# other to become ready.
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
# Any node that is ready. Each answers every request; who comes back comes to the same one, so that
# the dashboard shows one node.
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
        # With a token of the role monitor.
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
          podSelector:
            matchLabels: {app.kubernetes.io/name: prometheus}
---
# Draining machines takes one node away at a time; two of three are a majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: mmapd
  labels: {app.kubernetes.io/name: mmapd}
spec:
  maxUnavailable: 1
  # A node that is not ready may be evicted while the two others are ready, and not else: what it
  # has on disk may be needed for a majority.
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
  # Pods are mmapd-1, mmapd-2, mmapd-3: ids of nodes start at 1, and the label pod-index, which
  # Kubernetes sets on each pod, is then the id. The image has no shell that could compute it.
  ordinals: {start: 1}
  # All at once: they found the cluster together, and none is ready before. Updates still go one by
  # one, from the last, each waiting until the one before is ready.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # Scaling down or deleting keeps the volumes. A node whose volume is lost is not taken back under
  # its id before it was removed: see MMAPD_PEERS below.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: mmapd}
  template:
    metadata:
      labels: {app.kubernetes.io/name: mmapd}
    spec:
      # preStop, then http.drain_timeout (10 s), then the files are synced.
      terminationGracePeriodSeconds: 60
      # Nothing here talks to Kubernetes, and no variables named MMAPD_... come from Services.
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
          image: mmapd:0.3.0
          imagePullPolicy: IfNotPresent
          env:
            - name: MMAPD_NODE__ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - {name: MMAPD_NODE__LISTEN, value: "0.0.0.0:3001"}
            # Also for nodes that no list names: those that join.
            - {name: MMAPD_NODE__ADVERTISE, value: "http://mmapd-$(MMAPD_NODE__ID).mmapd:3001"}
            # The members the cluster is founded with, once all of these pods run. /readyz says for
            # whom they wait, and mmapctl found --without 3 begins without that one. Then put in the
            # place of this
            #
            #     - {name: MMAPD_CLUSTER__JOIN, value: "http://mmapd-client:3001"}
            #
            # which pods with data ignore, and those without are taken in by. Then, to grow, raise
            # replicas. To replace a lost volume, remove the member (mmapctl member remove 3), and
            # delete the claim data-mmapd-3 and the pod. Both at once are refused (78).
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
          # A node that was told to end accepts no connection any more. Clients hear of that some
          # seconds later, so it is told when they have.
          lifecycle:
            preStop: {sleep: {seconds: 5}}
          # The process itself, also while it recovers the log. Never /readyz: a node without a leader
          # must not be restarted for it.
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
          # Maps of files count as memory while they are in use, and are given back under pressure.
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
