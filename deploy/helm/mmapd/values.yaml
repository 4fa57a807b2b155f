# See docs/kubernetes.md in mmapd's repository.

# The number of members. Three tolerate one failure, and five tolerate two.
replicas: 3

# An upgrade fails if it would lose quorum by restarting a pod while others are not ready.
# To proceed anyway, set this to the revision that the error names. Later revisions are checked again.
allowQuorumLossInRevision: 0

image:
  # global.imageRegistry replaces the registry in this name, or adds one.
  repository: mmapd
  # Defaults to the chart's appVersion. The chart also supports the previous release.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Kubernetes does not allow these to change after the installation.
storage:
  # For the database with its history (storage.quota is 2 GiB), a second one during compaction, and the log.
  size: 10Gi
  # Defaults to the default StorageClass.
  className: ""

# Mapped files count towards memory usage, but are reclaimed under pressure.
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}

# Any settings of docs/configuration.md, by section. For example: {storage: {quota: 4GiB}}
settings: {}

auth:
  # A Secret with the admin token in `token`, and with `root-password` if etcd.service is `password`.
  # By default the chart generates one.
  existingSecret: ""

# Lets pods log in with their service account's token. A Job applies this list; `--wait --wait-for-jobs` waits for it.
# If it does not finish, see `kubectl logs job/NAME`.
access:
  # Changing this restarts the members; changing the list does not.
  # Disabling it needs permission to list Jobs. Afterwards, run `mmapctl auth issuer del pods`.
  enabled: false
  # Each entry becomes a binding and a role named k8s:NAMESPACE:NAME. The Job deletes all others that begin with k8s:.
  #   - name: web
  #     namespace: shop       # defaults to the release's
  #     prefixes: [shop/]
  #     verbs: [read]         # defaults to read, write, lock and lease
  #     owner: shop           # shares leases and quotas with other accounts
  serviceAccounts: []
  # Copy the CA's ConfigMap to those namespaces, which must exist.
  copyCA: true
  # Releases with the same audience accept each other's tokens.
  audience: mmapd
  # The tokens' claim `iss`. Defaults to that of the Job's own token.
  issuer: ""
  # The URL of the signing keys. Defaults to the API server's.
  keysUrl: ""

tls:
  # Further DNS names and IP addresses for the certificate, such as a load balancer's.
  extraNames: []
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. By default the chart generates one. Changing the CA means downtime.
  # The certificate needs server and client authentication, and the names in docs/kubernetes.md#gitops.
  existingSecret: ""
  # The PEM text for the ConfigMap NAME-ca.crt. By default each installation and upgrade copies the Secret's `ca.crt`.
  # `helm template` cannot read that Secret, and cert-manager creates it only after the installation.
  caCertificate: ""
  certManager:
    enabled: false
    # For example: {kind: ClusterIssuer, name: internal}. The issuer must provide `ca.crt`.
    # The certificate then has `localhost` only if extraNames lists it, which `kubectl port-forward` needs.
    # By default cert-manager creates a CA for this release.
    issuerRef: {}

backup:
  # s3://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX or gs://BUCKET/PREFIX. Empty disables continuous backups.
  url: ""
  # The URL of another server than the cloud's own.
  endpoint: ""
  region: ""
  # A Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, with `AZURE_STORAGE_KEY`, or with
  # `GOOGLE_SERVICE_ACCOUNT_KEY`. Restart the pods after changing it.
  credentialsSecret: ""
  # Public `age` keys to encrypt backups to.
  encryptTo: []
  # Restore the latest backup when all volumes are empty. Otherwise empty pods that find an archive stay unready;
  # then set this, upgrade without --wait, and delete the pods.
  restore: false
  # A Secret with the private `age` key in `identity`, to restore encrypted backups.
  identitySecret: ""

recovery:
  # Replaces this release's cluster, and moves its data to quarantine/. Upgrade with --no-hooks, and delete the pods.
  # Once all are ready, upgrade with --set recovery.cluster= to apply the current `access` list again.
  #   CLUSTER_ID:TERM    after a lost majority; `mmapctl health` prints the value
  #   CLUSTER_ID@POINT   to a revision or an RFC 3339 time in the archive
  cluster: ""
  # For a new release, such as a rehearsal: another release's backup.url, which is only read. It uses the endpoint,
  # credentials and identity in `backup`. The copy has the latest point, or the one in `cluster`.
  archive: ""
  # For a new release with replicas=1: the path of a backup file or an etcd snapshot in `volume`.
  # Once the pod is ready, upgrade with --set recovery.file=,replicas=3
  file: ""
  # For example {persistentVolumeClaim: {claimName: snapshots}}, or {emptyDir: {}} if one of the initContainers
  # downloads the file. The volume's name is `recovery`, and init containers that mount it run only while `file` is set.
  volume: {}

etcd:
  # A Service for etcd's clients on port 2379, without TLS:
  #   disabled  no such Service
  #   password  clients log in as `root`
  #   open      no authentication, on any client port
  service: disabled
  # Defaults to RELEASE-etcd.
  serviceName: ""
  # By default the chart generates one.
  rootPassword: ""

service:
  type: ClusterIP
  # ClientIP keeps a dashboard on one node. For a LoadBalancer, Kubernetes' cloud provider for AWS needs None.
  sessionAffinity: ClientIP
  annotations: {}

networkPolicy:
  enabled: true
  # Who may connect, besides the pods with the label `mmapd-client: "true"`. Items are NetworkPolicyPeers.
  clients:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}
      podSelector:
        matchLabels: {app.kubernetes.io/name: prometheus}
  # Further ingress rules, such as for a service mesh's port: [{ports: [{port: 15008}]}]
  extraIngress: []

monitoring:
  # A ServiceMonitor and a PrometheusRule for the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  # Labels by which your Prometheus selects those two. If it runs outside the namespace `monitoring`, also change
  # networkPolicy.clients.
  labels: {}
  # A Secret with a token that has the `observe` permission in `token`. By default the chart generates one.
  existingSecret: ""
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
  dashboardLabels: {grafana_dashboard: "1"}

# `required` never puts two members on one machine. Use it in production.
antiAffinity: preferred
# Added to the terms of antiAffinity. Jobs get only nodeAffinity.
affinity: {}
# labelSelector defaults to the members. For example:
#   [{topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""

# An existing service account, or the name of the one to create.
serviceAccountName: ""
serviceAccount:
  # Create one for the members.
  create: false
  # For a cloud identity, such as eks.amazonaws.com/role-arn. Backups use it with
  # settings.backup.instance_credentials=true. Azure also needs the pod label azure.workload.identity/use.
  annotations: {}

# For all objects and pods, but not for selectors and volume claims, which cannot change.
commonLabels: {}
podLabels: {}
podAnnotations: {}
# Overrides for the pods of Jobs and `helm test`, which never finish beside a proxy.
# For example: {podLabels: {sidecar.istio.io/inject: "false"}}
jobs:
  podLabels: {}
  podAnnotations: {}
  # Add limits.cpu if a ResourceQuota requires it.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# For files that settings name, such as backup.ca_bundle.
extraVolumes: []
extraVolumeMounts: []
extraEnv: []
# These can mount extraVolumes, and the volume `data`.
initContainers: []

# Use "::" on IPv6 clusters.
listenAddress: 0.0.0.0
clusterDomain: cluster.local
# The prefix of all names. Defaults to RELEASE-mmapd, or to RELEASE if that contains "mmapd".
fullnameOverride: ""
