# Alerts for mmapd. `page` alerts need immediate attention; `ticket` alerts can wait a few days.
# Every target of the `mmapd` job needs a `cluster` label (see prometheus.yml). alerts_test.yml
# tests each alert.

groups:
  - name: mmapd-availability
    rules:
      - alert: MmapdNotScraped
        expr: absent(up{job="mmapd"}) or max by (cluster) (up{job="mmapd"}) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Prometheus cannot scrape any mmapd node{{ with $labels.cluster }} of {{ . }}{{ end }}"
          description: >-
            The cluster's state is unknown. Either no node is running, or the targets, token or CA are wrong.
          runbook: docs/runbook.md#mmapdnotscraped

      # A wrong token or CA also fails a scrape, so a node counts as unreachable only if its peers miss one too.
      - alert: MmapdScrapeFailed
        expr: >-
          up{job="mmapd"} == 0
          and on (cluster) max by (cluster) (mmapd_alarm{job="mmapd", alarm="peer-silent"}) == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }} of {{ $labels.cluster }}"
          description: No scraped node reports an unreachable peer. Check the scrape error, token and CA.
          runbook: docs/runbook.md#mmapdscrapefailed

      # With service discovery, a member without an address is no target, such as a Pending pod.
      - alert: MmapdMemberDown
        expr: >-
          up{job="mmapd"} == 0
          and on (cluster) max by (cluster) (mmapd_alarm{job="mmapd", alarm="peer-silent"}) == 1
          or on (cluster) max by (cluster) (mmapd_alarm{job="mmapd", alarm="peer-silent"}) == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: '{{ or $labels.instance "A member" }} of {{ $labels.cluster }} is unreachable'
          description: >-
            The cluster reports an unreachable member, which `mmapctl health` names. Check the node's log and exit
            code, or why its pod is Pending. A restart does not fix 65, 77 or 78.
          runbook: docs/runbook.md#mmapdmemberdown

      # One of two nodes can lead with a witness, so the number of scraped nodes is not enough.
      - alert: MmapdNoMajority
        expr: >-
          sum by (cluster) (up{job="mmapd"}) * 2 <= count by (cluster) (up{job="mmapd"})
          and max by (cluster) (mmapd_raft_has_leader{job="mmapd"}) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }} has lost quorum"
          description: >-
            At least half the nodes cannot be scraped, and the rest have no leader. Only stale reads work.
          runbook: docs/runbook.md#mmapdnomajority

      # If a node is down too, the other stops leading after 30 s, and MmapdNoMajority pages.
      - alert: MmapdWitnessFailing
        expr: mmapd_alarm{job="mmapd", alarm="witness-failing"} == 1
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} cannot use the witness"
          description: >-
            The two nodes tolerate no failure, so do not restart either. If one is already down, writes may be
            failing. `mmapctl health` shows the bucket's error.
          runbook: docs/runbook.md#mmapdwitnessfailing

      - alert: MmapdNoLeader
        expr: max by (cluster) (mmapd_raft_has_leader{job="mmapd"}) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }}: no scraped node has a leader"
          description: Check the network between the nodes, their URLs (GET /v1/cluster) and their logs.
          runbook: docs/runbook.md#mmapdnoleader

      - alert: MmapdNodeWithoutLeader
        expr: mmapd_raft_has_leader{job="mmapd"} == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has no leader"
          description: The node is partitioned or was removed. Check /readyz and the alarms in /v1/status.
          runbook: docs/runbook.md#mmapdnodewithoutleader

      - alert: MmapdTwoLeaders
        expr: count by (cluster) (mmapd_raft_role{job="mmapd"} == 2) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }} has {{ $value }} leaders"
          description: >-
            Two clusters share this label, or the old leader is partitioned. Compare cluster_id in /v1/status.
          runbook: docs/runbook.md#mmapdtwoleaders

      - alert: MmapdOtherCluster
        expr: mmapd_alarm{job="mmapd", alarm="other-cluster"} == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} is in contact with another cluster"
          description: >-
            Clients may be using the wrong cluster. If a node bootstrapped alone because its volume was
            missing, stop it and mount the volume.
          runbook: docs/runbook.md#mmapdothercluster

      - alert: MmapdFilesDisplaced
        expr: mmapd_alarm{job="mmapd", alarm="files-displaced"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has lost its data files"
          description: >-
            They were deleted, replaced or hidden by a mount. The process may have the only copy, so run
            `mmapctl health` before you restart it.
          runbook: docs/runbook.md#mmapdfilesdisplaced

      - alert: MmapdDuplicateMember
        expr: max by (cluster) (mmapd_alarm{job="mmapd", alarm="duplicate-member"}) == 1
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }} has refused a copy of a running member"
          description: A copy of a volume or machine was started. `mmapctl status` names both addresses.
          runbook: docs/runbook.md#mmapdduplicatemember

      - alert: MmapdLeaderChanges
        expr: max by (cluster) (increase(mmapd_raft_leader_changes_total{job="mmapd"}[15m])) > 4
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value | humanize }} leader changes in 15 minutes"
          description: >-
            Each change pauses writes for about raft.election_timeout. Check for slow disks and overloaded
            machines.
          runbook: docs/runbook.md#mmapdleaderchanges

      - alert: MmapdRestarts
        expr: changes(mmapd_process_start_time_seconds{job="mmapd"}[15m]) > 2
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} restarted {{ $value }} times in 15 minutes"
          description: Check the node's log. Exit code 74 indicates a disk failure.
          runbook: docs/runbook.md#mmapdrestarts

      - alert: MmapdLearnerStalled
        expr: max by (cluster) (mmapd_alarm{job="mmapd", alarm="learner-stalled"}) == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "A learner of {{ $labels.cluster }} has not been promoted"
          description: >-
            The cluster has fewer voters than planned. The leader's log names the learner and what it waits for.
          runbook: docs/runbook.md#mmapdlearnerstalled

      - alert: MmapdMixedVersions
        expr: count by (cluster) (count by (cluster, version, commit) (mmapd_build_info{job="mmapd"})) > 1
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }} is running {{ $value }} versions"
          description: An upgrade is incomplete.
          runbook: docs/runbook.md#mmapdmixedversions

  - name: mmapd-progress
    rules:
      - alert: MmapdFollowerLags
        expr: mmapd_raft_peer_lag_entries{job="mmapd"} > 10000
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: node {{ $labels.peer }} is {{ $value | humanize }} entries behind"
          description: The follower is unreachable, slow or receiving a snapshot. Another failure could cost the quorum.
          runbook: docs/runbook.md#mmapdfollowerlags

      # A member that is down has its own alert, and no mmapd_node_info.
      - alert: MmapdMemberStalled
        expr: >-
          mmapd_raft_peer_stalled_seconds{job="mmapd"} > 10
          and on (cluster, peer) label_replace(mmapd_node_info{job="mmapd"}, "peer", "$1", "node", "(.*)")
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }}: node {{ $labels.peer }} has made no progress for {{ $value | humanizeDuration }}"
          description: The member runs, but does not store or apply entries. Another failure could cost the quorum.
          runbook: docs/runbook.md#mmapdmemberstalled

      # Needs clocks that agree within a minute.
      - alert: MmapdApplyLags
        expr: time() - mmapd_raft_caught_up_time_seconds{job="mmapd"} > 60
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} is {{ $value | humanizeDuration }} behind in applying entries"
          description: >-
            Requests to this node are delayed by a slow or full disk, a database rebuild or a large entry.
          runbook: docs/runbook.md#mmapdapplylags

      - alert: MmapdExpiryLate
        expr: mmapd_expiry_overdue_seconds{job="mmapd"} > 10
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }}: a key or lease is {{ $value | humanizeDuration }} past its expiry"
          description: Locks held by dead clients may be released late.
          runbook: docs/runbook.md#mmapdexpirylate

      - alert: MmapdSnapshotsRepeat
        expr: increase(mmapd_raft_snapshots_received_total{job="mmapd"}[1h]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} received {{ $value | humanize }} snapshots in an hour"
          description: >-
            The node keeps falling behind the retained log. Raise storage.log_retain, or find what slows it
            down.
          runbook: docs/runbook.md#mmapdsnapshotsrepeat

      - alert: MmapdSlowSync
        expr: >-
          histogram_quantile(0.99, sum by (cluster, instance, le)
          (rate(mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", file="log"}[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }}: p99 log sync latency is {{ $value | humanizeDuration }}"
          description: Every write waits for a quorum to sync its log. Check the disk.
          runbook: docs/runbook.md#mmapdslowsync

      - alert: MmapdSlowCommits
        expr: >-
          histogram_quantile(0.99, sum by (cluster, le)
          (rate(mmapd_raft_commit_latency_seconds_bucket{job="mmapd"}[5m]))) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: p99 commit latency is {{ $value | humanizeDuration }}"
          description: >-
            Check sync latency and mmapd_raft_peer_round_trip_seconds. With a witness, writes wait for the bucket
            while a node is down.
          runbook: docs/runbook.md#mmapdslowcommits

      - alert: MmapdUnknownOutcomes
        expr: sum by (cluster) (rate(mmapd_raft_proposals_total{job="mmapd", outcome="unknown"}[5m])) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value | humanize }} writes/s have an unknown outcome"
          description: Leadership is changing, or commits exceed the request timeout.
          runbook: docs/runbook.md#mmapdunknownoutcomes

      - alert: MmapdErrors
        # Excludes peer traffic, and /readyz, which returns 503 to leader checks on followers.
        expr: >-
          sum by (cluster) (rate(mmapd_http_requests_total{job="mmapd", route!~"/readyz|/v1/raft/.*", status=~"500|503|504"}[5m]))
          / sum by (cluster) (rate(mmapd_http_requests_total{job="mmapd", route!~"/readyz|/v1/raft/.*"}[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $value | humanizePercentage }} of requests fail"
          description: Grafana shows the failing routes, and the log has the error codes.
          runbook: docs/runbook.md#mmapderrors

  - name: mmapd-limits
    rules:
      - alert: MmapdQuotaNear
        expr: mmapd_db_quota_used_bytes{job="mmapd"} > 0.85 * mmapd_db_quota_bytes{job="mmapd"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} is near its quota at {{ $value | humanize1024 }}B"
          description: >-
            Writes fail with 507 at storage.quota. Delete keys, which frees quota immediately, or raise it with
            mmapctl settings set.
          runbook: docs/runbook.md#mmapdquotanear

      - alert: MmapdTenantQuotaNear
        # A limit of 0 freezes a prefix on purpose.
        expr: max by (cluster, quota, resource) (mmapd_quota_used{job="mmapd"} / (mmapd_quota_limit{job="mmapd"} > 0)) >= 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: {{ $labels.quota }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }} quota"
          description: Requests of this prefix or owner are rejected at the limit. See mmapctl quota list.
          runbook: docs/runbook.md#mmapdtenantquotanear

      - alert: MmapdWritesFull
        # The series appears with the first 507, which increase() does not count.
        expr: >-
          sum by (cluster) (increase(mmapd_http_requests_total{job="mmapd", status="507"}[5m])) > 0
          or sum by (cluster) (mmapd_http_requests_total{job="mmapd", status="507"}
          unless mmapd_http_requests_total{job="mmapd", status="507"} offset 5m) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }} rejected {{ $value | humanize }} requests for lack of space"
          description: >-
            The database reached storage.quota (quota-exceeded) or the disk is full (no-space). Reads and
            deletes still work.
          runbook: docs/runbook.md#mmapdwritesfull

      - alert: MmapdDiskLow
        # Less than a tenth and less than 2 GiB is free, or the last hour's trend fills the disk within four hours.
        expr: >-
          min by (cluster, instance) (
          mmapd_disk_free_bytes{job="mmapd"} < clamp_max(mmapd_disk_size_bytes{job="mmapd"} / 10, 2 * 1024 * 1024 * 1024)
          or (mmapd_disk_free_bytes{job="mmapd"} < mmapd_disk_free_bytes{job="mmapd"} offset 30m
          and mmapd_disk_free_bytes{job="mmapd"} offset 30m < mmapd_disk_free_bytes{job="mmapd"} offset 1h
          and predict_linear(mmapd_disk_free_bytes{job="mmapd"}[1h], 4 * 3600) < 0))
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} is running out of disk space: {{ $value | humanize1024 }}B free"
          description: Free space or grow the volume before the node rejects writes. No restart is needed.
          runbook: docs/runbook.md#mmapddisklow

      - alert: MmapdDiskFull
        expr: mmapd_alarm{job="mmapd", alarm="no-space"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has a full disk"
          description: >-
            Reads and deletes still work, and so do writes if the leader has space. Free disk space; no
            restart is needed.
          runbook: docs/runbook.md#mmapddiskfull

      - alert: MmapdBackupFailing
        expr: max by (cluster) (mmapd_alarm{job="mmapd", alarm="backup"}) == 1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Continuous backups of {{ $labels.cluster }} are failing"
          description: Recent writes may not be restorable. `mmapctl backups` shows the cause.
          runbook: docs/runbook.md#mmapdbackupfailing

      # An incident lasts until it is acknowledged. `restored` and `restore-points-lost` also end after a day.
      - alert: MmapdIncident
        expr: max by (cluster, name) (mmapd_incident{job="mmapd"}) == 1
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }} has an unacknowledged incident: {{ $labels.name }}"
          description: Writes or restore points may be lost. Review `mmapctl events`, then run `mmapctl events ack`.
          runbook: docs/runbook.md#mmapdincident

      # Disabled backups raise no alarm. The alert ends a day after the last restorable point was reported.
      - alert: MmapdBackupsStopped
        expr: >-
          max by (cluster) (mmapd_backup_newest_timestamp_seconds{job="mmapd"}) == 0
          and max by (cluster) (max_over_time(mmapd_backup_newest_timestamp_seconds{job="mmapd"}[1d])) > 0
          unless max by (cluster) (mmapd_alarm{job="mmapd", alarm="backup"}) == 1
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "Continuous backups of {{ $labels.cluster }} have stopped"
          description: The cluster had backups, and now reports none. They were disabled, or no leader is scraped.
          runbook: docs/runbook.md#mmapdbackupsstopped

      - alert: MmapdAuditLog
        expr: mmapd_alarm{job="mmapd", alarm="audit"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} cannot write its audit log"
          description: >-
            Lines are dropped once the buffer fills. With log.audit_required, the node rejects all changes.
          runbook: docs/runbook.md#mmapdauditlog

      - alert: MmapdOverloaded
        expr: sum by (cluster, instance) (increase(mmapd_http_requests_total{job="mmapd", status="429"}[5m])) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} rejected {{ $value | humanize }} requests in 5 minutes"
          description: Clients exceed limits.in_flight, limits.watches or a rate quota. See mmapctl top --sort rejections.
          runbook: docs/runbook.md#mmapdoverloaded

      - alert: MmapdConnectionsEvicted
        expr: increase(mmapd_http_evicted_connections_total{job="mmapd"}[3m]) > 10
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} keeps closing connections to make room"
          description: The node is at limits.connections or limits.memory, so its clients keep reconnecting.
          runbook: docs/runbook.md#mmapdconnectionsevicted

      - alert: MmapdWatchesNear
        expr: mmapd_watch_streams{job="mmapd"} > 0.8 * mmapd_watch_streams_limit{job="mmapd"}
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has {{ $value }} open watches"
          description: New watches get 429 at limits.watches. Spread clients across nodes, or raise the limit.
          runbook: docs/runbook.md#mmapdwatchesnear

      - alert: MmapdWatchesLag
        expr: increase(mmapd_watch_lagged_total{job="mmapd"}[15m]) > 10
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} closed {{ $value | humanize }} lagging watches"
          description: Clients read changes too slowly, or storage.history is too small.
          runbook: docs/runbook.md#mmapdwatcheslag

  - name: mmapd-damage
    rules:
      - alert: MmapdDamageFound
        expr: >-
          sum by (cluster, instance) (increase(mmapd_scrub_findings_total{job="mmapd"}[1h]))
          + sum by (cluster, instance) (increase(mmapd_log_repaired_entries_total{job="mmapd"}[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} found corruption in {{ $value | humanize }} places"
          description: A cluster repairs this from peers. Back up a single node now. Replace the disk soon.
          runbook: docs/runbook.md#mmapddamagefound

      # Fires until the next clean scrub, which may be a day later.
      - alert: MmapdDiskDamage
        expr: mmapd_alarm{job="mmapd", alarm="disk-damage"} == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }}: the last scrub found corruption"
          description: Run mmapctl scrub against the node to check that the repair succeeded.
          runbook: docs/runbook.md#mmapddiskdamage

      - alert: MmapdDamageStays
        expr: mmapd_alarm{job="mmapd", alarm=~"log-damaged|log-lost|database-damaged|database-rebuilding|digest-mismatch"} == 1
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has raised {{ $labels.alarm }} for 15 minutes"
          description: >-
            Repair has not finished. Check that peers are reachable. On a single node, salvage the readable
            keys.
          runbook: docs/runbook.md#mmapddamagestays

      - alert: MmapdDatabaseLost
        expr: increase(mmapd_db_lost_total{job="mmapd"}[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} discarded its database"
          description: >-
            Reads on this node get 503 until it has rebuilt the database. The old file is in quarantine/.
          runbook: docs/runbook.md#mmapddatabaselost

      - alert: MmapdStatesDiffer
        expr: increase(mmapd_db_digest_mismatches_total{job="mmapd"}[1h]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has diverged from a peer"
          description: >-
            The cause is faulty memory, a faulty disk or a bug. Take a backup, keep the logs and report it.
          runbook: docs/runbook.md#mmapdstatesdiffer

      - alert: MmapdEntriesReplaced
        expr: mmapd_alarm{job="mmapd", alarm="entries-replaced"} == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.cluster }} lost committed entries, reports {{ $labels.instance }}"
          description: >-
            A majority's disks were rolled back or wiped. A node with another history than its leader has exited; see
            replaced in /v1/status. Keep every node's data.
          runbook: docs/runbook.md#mmapdentriesreplaced

      - alert: MmapdCompactionFailed
        expr: increase(mmapd_db_compactions_total{job="mmapd", outcome="failed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} could not compact its database"
          description: The old file remains in use. The usual cause is too little space for a second copy.
          runbook: docs/runbook.md#mmapdcompactionfailed

      - alert: MmapdReloadFailed
        expr: increase(mmapd_config_reloads_total{job="mmapd", outcome="failed"}[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} could not reload its configuration"
          description: The old configuration remains active, but a restart would fail. Run mmapd --check-config.
          runbook: docs/runbook.md#mmapdreloadfailed

      # The members' files differ briefly during a rolling restart.
      - alert: MmapdSettingsDiffer
        expr: max by (cluster) (mmapd_alarm{job="mmapd", alarm="settings-differ"}) == 1
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "The members of {{ $labels.cluster }} disagree about a cluster setting"
          description: Behaviour depends on which node leads. `mmapctl settings list` shows each member's value.
          runbook: docs/runbook.md#mmapdsettingsdiffer

      # Covers the findings that have no alert of their own.
      - alert: MmapdUnhealthy
        expr: max by (cluster) (mmapd_health{job="mmapd", verdict="healthy"}) == 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: "No node of {{ $labels.cluster }} finds the cluster healthy"
          description: A check fails or cannot run. `mmapctl health` shows the cause and the remedy.
          runbook: docs/runbook.md#mmapdunhealthy

      # Keep this threshold below the remaining lifetime at which you renew certificates.
      - alert: MmapdCertificateEnds
        expr: (mmapd_certificate_end_time_seconds{job="mmapd"} > 0) - time() < 7 * 86400
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }}: the certificate expires in {{ $value | humanizeDuration }}"
          description: >-
            Clients and peers cannot connect after that. Renew it; the node reloads it within a minute.
          runbook: docs/runbook.md#mmapdcertificateends

      # Each node reports the count for the whole cluster.
      - alert: MmapdTokenExpires
        expr: max by (cluster) (mmapd_expiring_tokens{job="mmapd"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: tokens in use expire soon or have expired ({{ $value }} in all)"
          description: Clients get 401 once their token expires. `mmapctl health` names the tokens to rotate.
          runbook: docs/runbook.md#mmapdtokenexpires

      # The window bridges a change of the leader, which forgets the last fetch.
      - alert: MmapdIssuerKeysFailing
        expr: max by (cluster) (max_over_time(mmapd_failing_issuers{job="mmapd"}[5m])) > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.cluster }}: fetching a JWT issuer's keys has failed for an hour"
          description: New keys do not work, and withdrawn ones may. `mmapctl auth issuer ls` shows the error.
          runbook: docs/runbook.md#mmapdissuerkeysfailing

      # Does not apply if storage.scrub_interval is 0 or more than a day.
      - alert: MmapdNotScrubbed
        expr: >-
          increase(mmapd_scrub_passes_total{job="mmapd"}[3d]) == 0
          and mmapd_scrub_passes_total{job="mmapd"} offset 3d >= 0
          and 0 < mmapd_scrub_interval_seconds{job="mmapd"} <= 86400
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }} has not completed a scrub in three days"
          description: >-
            Corruption could go unnoticed. The node restarts too often, or storage.scrub_rate is too low.
          runbook: docs/runbook.md#mmapdnotscrubbed

      - alert: MmapdFragmented
        expr: >-
          mmapd_db_size_bytes{job="mmapd"} > 1024 * 1024 * 1024
          and mmapd_db_live_bytes{job="mmapd"} / mmapd_db_size_bytes{job="mmapd"} < 0.3
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} of {{ $labels.cluster }}: the {{ $value | humanize1024 }}B database is mostly free pages"
          description: Run mmapctl compact against the node to reclaim the space online.
          runbook: docs/runbook.md#mmapdfragmented
