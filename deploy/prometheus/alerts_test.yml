# promtool test rules deploy/prometheus/alerts_test.yml
#
# One test for each alert: at which times nothing fires, and when exactly what does. Every rule is
# evaluated in every test, so one that fires beside the one that is meant is found, too.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  # No target at all, then one.
  - name: MmapdNotScraped
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '_x10 1x10'}
    promql_expr_test:
      - expr: &firing 'sum by (alertname, cluster, instance, peer) (ALERTS{alertstate="firing"})'
        eval_time: 0m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MmapdNotScraped"}', value: 1}
      - expr: *firing
        eval_time: 12m

  - name: a wrong scrape token is not reported as quorum loss
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="3"}', values: '1x5 0x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="3", alarm="peer-silent"}', values: '0x5 stale'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="3"}', values: '1x5 stale'}
      - {series: 'up{job="mmapd", cluster="b", instance="1"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdNotScraped", cluster="a"}', value: 1}

  # Two of three scrapes fail, but the third node has a leader and misses no peer.
  - name: MmapdScrapeFailed
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="3"}', values: '1x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="3", alarm="peer-silent"}', values: '0x15'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="3"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdScrapeFailed", cluster="a", instance="1"}', value: 1}
          - {labels: '{alertname="MmapdScrapeFailed", cluster="a", instance="2"}', value: 1}

  # One of three.
  - name: MmapdMemberDown
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
      - {series: 'up{job="mmapd", cluster="a", instance="3"}', values: '1x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="peer-silent"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="3", alarm="peer-silent"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdMemberDown", cluster="a", instance="1"}', value: 1}

  - name: a member that is no longer a target is down
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 stale'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="peer-silent"}', values: '0x5 1x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdMemberDown", cluster="a"}', value: 1}

  # Two of three in a, one of three in b.
  - name: MmapdNoMajority
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="3"}', values: '1x15'}
      - {series: 'up{job="mmapd", cluster="b", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="b", instance="2"}', values: '1x15'}
      - {series: 'up{job="mmapd", cluster="b", instance="3"}', values: '1x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="3", alarm="peer-silent"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="b", instance="3", alarm="peer-silent"}', values: '0x5 1x10'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="3"}', values: '1x5 0x10'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="b", instance="3"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdMemberDown", cluster="a", instance="1"}', value: 1}
          - {labels: '{alertname="MmapdMemberDown", cluster="a", instance="2"}', value: 1}
          - {labels: '{alertname="MmapdMemberDown", cluster="b", instance="1"}', value: 1}
          - {labels: '{alertname="MmapdNoMajority", cluster="a"}', value: 1}
          - {labels: '{alertname="MmapdNoLeader", cluster="a"}', value: 1}
          - {labels: '{alertname="MmapdNodeWithoutLeader", cluster="a", instance="3"}', value: 1}

  - name: one of two nodes that leads with a witness has not lost quorum
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'up{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="peer-silent"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="witness-failing"}', values: '0x15'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
      - {series: 'mmapd_raft_role{job="mmapd", cluster="a", instance="2"}', values: '0x5 2x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdMemberDown", cluster="a", instance="1"}', value: 1}

  # Node 1 fails briefly, and node 2 for five minutes.
  - name: MmapdWitnessFailing
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="witness-failing"}', values: '0 1 0x13'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="witness-failing"}', values: '0x3 1x4 0x6'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MmapdWitnessFailing", cluster="a", instance="2"}', value: 1}
      - expr: *firing
        eval_time: 10m

  # Nobody in a, all but one in b; that one is told of alone.
  - name: MmapdNoLeader
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="2"}', values: '1x5 0x10'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="b", instance="1"}', values: '1x15'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="b", instance="2"}', values: '1x5 0x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdNoLeader", cluster="a"}', value: 1}

  # One of two.
  - name: MmapdNodeWithoutLeader
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="1"}', values: '1x5 0x10'}
      - {series: 'mmapd_raft_has_leader{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdNodeWithoutLeader", cluster="a", instance="1"}', value: 1}

  # Two in a; in b leadership moves.
  - name: MmapdTwoLeaders
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_role{job="mmapd", cluster="a", instance="1"}', values: '2x15'}
      - {series: 'mmapd_raft_role{job="mmapd", cluster="a", instance="2"}', values: '0x5 2x9'}
      - {series: 'mmapd_raft_role{job="mmapd", cluster="b", instance="1"}', values: '2x5 0x9'}
      - {series: 'mmapd_raft_role{job="mmapd", cluster="b", instance="2"}', values: '0x5 2x9'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdTwoLeaders", cluster="a"}', value: 1}

  # On 1; on 2 it is over at once.
  - name: MmapdOtherCluster
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="other-cluster"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="other-cluster"}', values: '0x5 1 0x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdOtherCluster", cluster="a", instance="1"}', value: 1}

  - name: MmapdFilesDisplaced
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="files-displaced"}', values: '0x5 1x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdFilesDisplaced", cluster="a", instance="1"}', value: 1}

  # Two nodes report the same copy.
  - name: MmapdDuplicateMember
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="duplicate-member"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="duplicate-member"}', values: '0x5 1x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdDuplicateMember", cluster="a"}', value: 1}

  # The alarm lasts in a, and ends in b.
  - name: MmapdLearnerStalled
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="learner-stalled"}', values: '0x5 1x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="b", instance="1", alarm="learner-stalled"}', values: '0x5 1x3 0x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdLearnerStalled", cluster="a"}', value: 1}

  # One a minute in a, one in all in b.
  - name: MmapdLeaderChanges
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_leader_changes_total{job="mmapd", cluster="a", instance="1"}', values: '1x15 2+1x10'}
      - {series: 'mmapd_raft_leader_changes_total{job="mmapd", cluster="b", instance="1"}', values: '1x15 2x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
      - expr: *firing
        eval_time: 18m
      - expr: *firing
        eval_time: 24m
        exp_samples:
          - {labels: '{alertname="MmapdLeaderChanges", cluster="a"}', value: 1}

  # Three times in 1, once in 2. Nobody writes, so that no counter would tell.
  - name: MmapdRestarts
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_process_start_time_seconds{job="mmapd", cluster="a", instance="1"}', values: '1790000000x7 1790000500x1 1790000600x1 1790000700x20'}
      - {series: 'mmapd_process_start_time_seconds{job="mmapd", cluster="a", instance="2"}', values: '1790000000x7 1790000500x24'}
      - {series: 'mmapd_mmap_msyncs_total{job="mmapd", cluster="a", instance="1", file="log"}', values: '2x32'}
    promql_expr_test:
      - expr: *firing
        eval_time: 11m
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="MmapdRestarts", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 28m

  # For a day in a, for an hour in b.
  - name: MmapdMixedVersions
    interval: 5m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x1000'}
      - {series: 'mmapd_build_info{job="mmapd", cluster="a", instance="1", version="0.1.0", commit="x"}', values: '1x400'}
      - {series: 'mmapd_build_info{job="mmapd", cluster="a", instance="2", version="0.2.0", commit="y"}', values: '1x400'}
      - {series: 'mmapd_build_info{job="mmapd", cluster="b", instance="1", version="0.1.0", commit="x"}', values: '1x12 _x400'}
      - {series: 'mmapd_build_info{job="mmapd", cluster="b", instance="2", version="0.2.0", commit="y"}', values: '1x400'}
    promql_expr_test:
      - expr: *firing
        eval_time: 23h
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="MmapdMixedVersions", cluster="a"}', value: 1}

  # Peer 2 and not peer 3.
  - name: MmapdFollowerLags
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_peer_lag_entries{job="mmapd", cluster="a", instance="1", peer="2"}', values: '0x5 20000x10'}
      - {series: 'mmapd_raft_peer_lag_entries{job="mmapd", cluster="a", instance="1", peer="3"}', values: '10000x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdFollowerLags", cluster="a", instance="1", peer="2"}', value: 1}

  # Peer 2 stalls from minute 5 on. Peer 3 is slow, but keeps making progress. Peer 4 is down.
  - name: MmapdMemberStalled
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_peer_stalled_seconds{job="mmapd", cluster="a", instance="1", peer="2"}', values: '0x5 60+60x10'}
      - {series: 'mmapd_raft_peer_stalled_seconds{job="mmapd", cluster="a", instance="1", peer="3"}', values: '3x15'}
      - {series: 'mmapd_raft_peer_stalled_seconds{job="mmapd", cluster="a", instance="1", peer="4"}', values: '60+60x15'}
      - {series: 'mmapd_node_info{job="mmapd", cluster="a", instance="2", node="2"}', values: '1x15'}
      - {series: 'mmapd_node_info{job="mmapd", cluster="a", instance="3", node="3"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdMemberStalled", cluster="a", instance="1", peer="2"}', value: 1}

  # Node 1 falls behind from minute 5 on. Node 2 removes a burst of keys within a minute.
  - name: MmapdExpiryLate
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_expiry_overdue_seconds{job="mmapd", cluster="a", instance="1"}', values: '0x5 60+60x10'}
      - {series: 'mmapd_expiry_overdue_seconds{job="mmapd", cluster="a", instance="2"}', values: '0x7 40 0x7'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdExpiryLate", cluster="a", instance="1"}', value: 1}

  # Node 1 stands still from minute 5 on, node 2 is always half a minute behind.
  - name: MmapdApplyLags
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_caught_up_time_seconds{job="mmapd", cluster="a", instance="1"}', values: '0+60x5 300x10'}
      - {series: 'mmapd_raft_caught_up_time_seconds{job="mmapd", cluster="a", instance="2"}', values: '-30+60x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdApplyLags", cluster="a", instance="1"}', value: 1}

  # Four in 1, one in 2.
  - name: MmapdSnapshotsRepeat
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_snapshots_received_total{job="mmapd", cluster="a", instance="1"}', values: '0x5 1 2 3 4x10'}
      - {series: 'mmapd_raft_snapshots_received_total{job="mmapd", cluster="a", instance="2"}', values: '0x5 1x13'}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdSnapshotsRepeat", cluster="a", instance="1"}', value: 1}

  # Half of them slower than 0.2 s on 1, all faster than 0.1024 s but most of them below 0.05 s on 2.
  - name: MmapdSlowSync
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="1", file="log", le="0.1024"}', values: '0+10x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="1", file="log", le="0.2048"}', values: '0+20x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="1", file="log", le="+Inf"}', values: '0+20x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="2", file="log", le="0.0512"}', values: '0+20x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="2", file="log", le="0.1024"}', values: '0+20x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="2", file="log", le="+Inf"}', values: '0+20x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="2", file="db", le="0.1024"}', values: '0+0x30'}
      - {series: 'mmapd_mmap_msync_duration_seconds_bucket{job="mmapd", cluster="a", instance="2", file="db", le="+Inf"}', values: '0+20x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="MmapdSlowSync", cluster="a", instance="1"}', value: 1}

  # Half of them slower than 0.8 s in a, none in b.
  - name: MmapdSlowCommits
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="a", instance="1", le="0.4096"}', values: '0+10x30'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="a", instance="1", le="0.8192"}', values: '0+10x30'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="a", instance="1", le="1.6384"}', values: '0+20x30'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="a", instance="1", le="+Inf"}', values: '0+20x30'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="b", instance="1", le="0.4096"}', values: '0+20x30'}
      - {series: 'mmapd_raft_commit_latency_seconds_bucket{job="mmapd", cluster="b", instance="1", le="+Inf"}', values: '0+20x30'}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="MmapdSlowCommits", cluster="a"}', value: 1}

  # One a second in a; refused ones in b are known.
  - name: MmapdUnknownOutcomes
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_raft_proposals_total{job="mmapd", cluster="a", instance="1", outcome="unknown"}', values: '0+60x20'}
      - {series: 'mmapd_raft_proposals_total{job="mmapd", cluster="b", instance="1", outcome="unknown"}', values: '0x20'}
      - {series: 'mmapd_raft_proposals_total{job="mmapd", cluster="b", instance="1", outcome="refused"}', values: '0+60x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdUnknownOutcomes", cluster="a"}', value: 1}

  # A tenth of the requests in a; in b proxies look for the leader, and some are overloaded.
  - name: MmapdErrors
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="a", instance="1", route="/v1/keys/{key}", method="GET", status="200"}', values: '0+90x20'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="a", instance="1", route="/v1/keys/{key}", method="PUT", status="503"}', values: '0+10x20'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="b", instance="1", route="/v1/keys/{key}", method="GET", status="200"}', values: '0+90x20'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="b", instance="1", route="/readyz", method="GET", status="503"}', values: '0+90x20'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="b", instance="1", route="/v1/keys/{key}", method="PUT", status="504"}', values: '0+4x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdErrors", cluster="a"}', value: 1}

  # 1.8 of 2 GiB on 1, 1.6 on 2.
  - name: MmapdQuotaNear
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_db_quota_used_bytes{job="mmapd", cluster="a", instance="1"}', values: '1e9x5 1.93e9x10'}
      - {series: 'mmapd_db_quota_used_bytes{job="mmapd", cluster="a", instance="2"}', values: '1.7e9x15'}
      - {series: 'mmapd_db_quota_bytes{job="mmapd", cluster="a", instance="1"}', values: '2147483648x15'}
      - {series: 'mmapd_db_quota_bytes{job="mmapd", cluster="a", instance="2"}', values: '2147483648x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdQuotaNear", cluster="a", instance="1"}', value: 1}

  # One write in a, the first one in b, none in c.
  - name: MmapdWritesFull
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="a", instance="1", route="/v1/keys/{key}", method="PUT", status="507"}', values: '0x5 1x10'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="b", instance="1", route="/v1/keys/{key}", method="PUT", status="507"}', values: '_x6 1x9'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="c", instance="1", route="/v1/keys/{key}", method="PUT", status="507"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdWritesFull", cluster="a"}', value: 1}
          - {labels: '{alertname="MmapdWritesFull", cluster="b"}', value: 1}
      - expr: *firing
        eval_time: 13m

  # On 1; 2 reached its quota.
  - name: MmapdDiskFull
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="no-space"}', values: '0x5 1x5 0x5'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="no-space"}', values: '0x15'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="quota"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdDiskFull", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 14m

  - name: MmapdAuditLog
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="audit"}', values: '0x5 1x5 0x5'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="audit"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdAuditLog", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 14m

  # Ten a minute on 1, one a minute on 2.
  - name: MmapdOverloaded
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="a", instance="1", route="/v1/keys/{key}", method="PUT", status="429"}', values: '0+10x20'}
      - {series: 'mmapd_http_requests_total{job="mmapd", cluster="a", instance="2", route="/v1/keys/{key}", method="PUT", status="429"}', values: '0+1x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="MmapdOverloaded", cluster="a", instance="1"}', value: 1}

  # Continuously on 1, in one burst on 2.
  - name: MmapdConnectionsEvicted
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_http_evicted_connections_total{job="mmapd", cluster="a", instance="1"}', values: '0+60x20'}
      - {series: 'mmapd_http_evicted_connections_total{job="mmapd", cluster="a", instance="2"}', values: '0 5000x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdConnectionsEvicted", cluster="a", instance="1"}', value: 1}

  # 7000 on 1, 6000 on 2.
  - name: MmapdWatchesNear
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_watch_streams{job="mmapd", cluster="a", instance="1"}', values: '0x5 7000x10'}
      - {series: 'mmapd_watch_streams{job="mmapd", cluster="a", instance="2"}', values: '6000x15'}
      - {series: 'mmapd_watch_streams_limit{job="mmapd", cluster="a", instance="1"}', values: '8192x15'}
      - {series: 'mmapd_watch_streams_limit{job="mmapd", cluster="a", instance="2"}', values: '8192x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdWatchesNear", cluster="a", instance="1"}', value: 1}

  # Twenty on 1, five on 2.
  - name: MmapdWatchesLag
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_watch_lagged_total{job="mmapd", cluster="a", instance="1"}', values: '0x5 20x10'}
      - {series: 'mmapd_watch_lagged_total{job="mmapd", cluster="a", instance="2"}', values: '0x5 5x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="MmapdWatchesLag", cluster="a", instance="1"}', value: 1}

  # Found by reading on 1, by starting on 2, not on 3.
  - name: MmapdDamageFound
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="1", file="log"}', values: '0x15'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="1", file="db"}', values: '0x5 1x10'}
      - {series: 'mmapd_log_repaired_entries_total{job="mmapd", cluster="a", instance="1"}', values: '0x15'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="2", file="log"}', values: '0x15'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="2", file="db"}', values: '0x15'}
      - {series: 'mmapd_log_repaired_entries_total{job="mmapd", cluster="a", instance="2"}', values: '0x5 3x10'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="3", file="log"}', values: '0x15'}
      - {series: 'mmapd_scrub_findings_total{job="mmapd", cluster="a", instance="3", file="db"}', values: '2x15'}
      - {series: 'mmapd_log_repaired_entries_total{job="mmapd", cluster="a", instance="3"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdDamageFound", cluster="a", instance="1"}', value: 1}
          - {labels: '{alertname="MmapdDamageFound", cluster="a", instance="2"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # On 1; 2 was read again, and nothing was found.
  - name: MmapdDiskDamage
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="disk-damage"}', values: '0x5 1x30'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="disk-damage"}', values: '0x5 1x10 0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="MmapdDiskDamage", cluster="a", instance="1"}', value: 1}

  # On 1; 2 repaired itself, and 3 knows a stranger.
  - name: MmapdDamageStays
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="log-damaged"}', values: '0x5 1x30'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="database-rebuilding"}', values: '0x5 1x10 0x20'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="3", alarm="foreign-member"}', values: '1x35'}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="MmapdDamageStays", cluster="a", instance="1"}', value: 1}

  # On 1 and not on 2.
  - name: MmapdDatabaseLost
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_db_lost_total{job="mmapd", cluster="a", instance="1"}', values: '0x5 1x10'}
      - {series: 'mmapd_db_lost_total{job="mmapd", cluster="a", instance="2"}', values: '1x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdDatabaseLost", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # On 1 and not on 2.
  - name: MmapdStatesDiffer
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_db_digest_mismatches_total{job="mmapd", cluster="a", instance="1"}', values: '0x5 1x10'}
      - {series: 'mmapd_db_digest_mismatches_total{job="mmapd", cluster="a", instance="2"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdStatesDiffer", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # On 1 and not on 2.
  - name: MmapdEntriesReplaced
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="entries-replaced"}', values: '0x5 1x10 0x60'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="entries-replaced"}', values: '0x75'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdEntriesReplaced", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # On 1; on 2 they are done.
  - name: MmapdCompactionFailed
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_db_compactions_total{job="mmapd", cluster="a", instance="1", outcome="failed"}', values: '0x5 1x10'}
      - {series: 'mmapd_db_compactions_total{job="mmapd", cluster="a", instance="2", outcome="done"}', values: '0x5 1x10'}
      - {series: 'mmapd_db_compactions_total{job="mmapd", cluster="a", instance="2", outcome="failed"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdCompactionFailed", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # On 1; 2 took its settings over.
  - name: MmapdReloadFailed
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_config_reloads_total{job="mmapd", cluster="a", instance="1", outcome="failed"}', values: '0x5 1x10'}
      - {series: 'mmapd_config_reloads_total{job="mmapd", cluster="a", instance="2", outcome="done"}', values: '0x5 1x10'}
      - {series: 'mmapd_config_reloads_total{job="mmapd", cluster="a", instance="2", outcome="failed"}', values: '0x15'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MmapdReloadFailed", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 70m

  # Ends in six days on 1, which gets another one; in eight on 2; 3 has no TLS.
  - name: MmapdCertificateEnds
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x20'}
      - {series: 'mmapd_certificate_end_time_seconds{job="mmapd", cluster="a", instance="1"}', values: '518400x9 2592000x10'}
      - {series: 'mmapd_certificate_end_time_seconds{job="mmapd", cluster="a", instance="2"}', values: '691200x20'}
      - {series: 'mmapd_certificate_end_time_seconds{job="mmapd", cluster="a", instance="3"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MmapdCertificateEnds", cluster="a", instance="1"}', value: 1}
      - expr: *firing
        eval_time: 15m

  # Cluster a changes its leader, and the issuer of cluster b recovers.
  - name: MmapdIssuerKeysFailing
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x70'}
      - {series: 'mmapd_failing_issuers{job="mmapd", cluster="a", instance="1"}', values: '1x30 0 1x38'}
      - {series: 'mmapd_failing_issuers{job="mmapd", cluster="b", instance="1"}', values: '1x30 0x39'}
    promql_expr_test:
      - expr: *firing
        eval_time: 55m
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="MmapdIssuerKeysFailing", cluster="a"}', value: 1}

  # Two nodes report the same tokens, and node 3 cannot reach the members that saw them in use.
  - name: MmapdTokenExpires
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x20'}
      - {series: 'mmapd_expiring_tokens{job="mmapd", cluster="a", instance="1"}', values: '2x9 0x10'}
      - {series: 'mmapd_expiring_tokens{job="mmapd", cluster="a", instance="2"}', values: '2x9 0x10'}
      - {series: 'mmapd_expiring_tokens{job="mmapd", cluster="a", instance="3"}', values: '0x20'}
      - {series: 'mmapd_expiring_tokens{job="mmapd", cluster="b", instance="1"}', values: '0x20'}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MmapdTokenExpires", cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 15m

  # Never on 1, daily on 2; 3 is new, 4 reads weekly, and 5 never.
  - name: MmapdNotScrubbed
    interval: 5m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x1000'}
      - {series: 'mmapd_scrub_passes_total{job="mmapd", cluster="a", instance="1"}', values: '0x1000'}
      - {series: 'mmapd_scrub_passes_total{job="mmapd", cluster="a", instance="2"}', values: '0x288 1x288 2x288 3x136'}
      - {series: 'mmapd_scrub_passes_total{job="mmapd", cluster="a", instance="3"}', values: '_x800 0x200'}
      - {series: 'mmapd_scrub_passes_total{job="mmapd", cluster="a", instance="4"}', values: '0x1000'}
      - {series: 'mmapd_scrub_passes_total{job="mmapd", cluster="a", instance="5"}', values: '0x1000'}
      - {series: 'mmapd_scrub_interval_seconds{job="mmapd", cluster="a", instance="1"}', values: '86400x1000'}
      - {series: 'mmapd_scrub_interval_seconds{job="mmapd", cluster="a", instance="2"}', values: '86400x1000'}
      - {series: 'mmapd_scrub_interval_seconds{job="mmapd", cluster="a", instance="3"}', values: '86400x1000'}
      - {series: 'mmapd_scrub_interval_seconds{job="mmapd", cluster="a", instance="4"}', values: '604800x1000'}
      - {series: 'mmapd_scrub_interval_seconds{job="mmapd", cluster="a", instance="5"}', values: '0x1000'}
    promql_expr_test:
      - expr: *firing
        eval_time: 71h
      - expr: *firing
        eval_time: 73h
        exp_samples:
          - {labels: '{alertname="MmapdNotScrubbed", cluster="a", instance="1"}', value: 1}

  # The alarm moves with the leadership.
  - name: MmapdBackupFailing
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="backup"}', values: '1x3 0x11'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="backup"}', values: '0x3 1x5 0x5'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="MmapdBackupFailing", cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 14m

  # The leader changes at 10m, and backups are disabled at 20m. Cluster b never had any.
  - name: MmapdBackupsStopped
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_backup_newest_timestamp_seconds{job="mmapd", cluster="a", instance="1"}', values: '5x9 0x40'}
      - {series: 'mmapd_backup_newest_timestamp_seconds{job="mmapd", cluster="a", instance="2"}', values: '0x9 5x9 0x30'}
      - {series: 'mmapd_backup_newest_timestamp_seconds{job="mmapd", cluster="b", instance="1"}', values: '0x50'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="MmapdBackupsStopped", cluster="a"}', value: 1}

  # 1 is nearly full from 10m on, 2 fills steadily, 3 is large with 5% free, and 4 gets one large file.
  - name: MmapdDiskLow
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_disk_free_bytes{job="mmapd", cluster="a", instance="1", file="db"}', values: '5e9x9 5e8x90'}
      - {series: 'mmapd_disk_size_bytes{job="mmapd", cluster="a", instance="1", file="db"}', values: '1e10x100'}
      - {series: 'mmapd_disk_free_bytes{job="mmapd", cluster="a", instance="2", file="log"}', values: '2e10-1e8x100'}
      - {series: 'mmapd_disk_size_bytes{job="mmapd", cluster="a", instance="2", file="log"}', values: '1e11x100'}
      - {series: 'mmapd_disk_free_bytes{job="mmapd", cluster="a", instance="3", file="db"}', values: '5e10x100'}
      - {series: 'mmapd_disk_size_bytes{job="mmapd", cluster="a", instance="3", file="db"}', values: '1e12x100'}
      - {series: 'mmapd_disk_free_bytes{job="mmapd", cluster="a", instance="4", file="db"}', values: '9e10x50 2e10x50'}
      - {series: 'mmapd_disk_size_bytes{job="mmapd", cluster="a", instance="4", file="db"}', values: '1e11x100'}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="MmapdDiskLow", cluster="a", instance="1"}', value: 1}
          - {labels: '{alertname="MmapdDiskLow", cluster="a", instance="2"}', value: 1}

  - name: MmapdUnhealthy
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_health{job="mmapd", cluster="a", instance="1", verdict="healthy"}', values: '0x35 1x10'}
      - {series: 'mmapd_health{job="mmapd", cluster="a", instance="2", verdict="healthy"}', values: '0x45'}
    promql_expr_test:
      - expr: *firing
        eval_time: 29m
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - {labels: '{alertname="MmapdUnhealthy", cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 40m

  - name: MmapdSettingsDiffer
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="1", alarm="settings-differ"}', values: '1x35 0x10'}
      - {series: 'mmapd_alarm{job="mmapd", cluster="a", instance="2", alarm="settings-differ"}', values: '1x35 0x10'}
    promql_expr_test:
      - expr: *firing
        eval_time: 29m
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - {labels: '{alertname="MmapdSettingsDiffer", cluster="a"}', value: 1}
      - expr: *firing
        eval_time: 40m

  # A tenth is live on 1, half on 2; 3 is small.
  - name: MmapdFragmented
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_db_size_bytes{job="mmapd", cluster="a", instance="1"}', values: '4e9x90'}
      - {series: 'mmapd_db_live_bytes{job="mmapd", cluster="a", instance="1"}', values: '4e8x90'}
      - {series: 'mmapd_db_size_bytes{job="mmapd", cluster="a", instance="2"}', values: '3e9x90'}
      - {series: 'mmapd_db_live_bytes{job="mmapd", cluster="a", instance="2"}', values: '1.5e9x90'}
      - {series: 'mmapd_db_size_bytes{job="mmapd", cluster="a", instance="3"}', values: '1e9x90'}
      - {series: 'mmapd_db_live_bytes{job="mmapd", cluster="a", instance="3"}', values: '1e7x90'}
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
      - expr: *firing
        eval_time: 62m
        exp_samples:
          - {labels: '{alertname="MmapdFragmented", cluster="a", instance="1"}', value: 1}

  # shop/ reaches 80 %; old/ is frozen.
  - name: MmapdTenantQuotaNear
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_quota_used{job="mmapd", cluster="a", instance="1", quota="shop/", resource="keys"}', values: '79x10 80x10'}
      - {series: 'mmapd_quota_limit{job="mmapd", cluster="a", instance="1", quota="shop/", resource="keys"}', values: '100x21'}
      - {series: 'mmapd_quota_used{job="mmapd", cluster="a", instance="1", quota="old/", resource="keys"}', values: '5x21'}
      - {series: 'mmapd_quota_limit{job="mmapd", cluster="a", instance="1", quota="old/", resource="keys"}', values: '0x21'}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="MmapdTenantQuotaNear", cluster="a"}', value: 1}

  # Two nodes report one restore. Both incidents are acknowledged after ten minutes.
  - name: MmapdIncident
    interval: 1m
    input_series:
      - {series: 'up{job="mmapd"}', values: '1x100'}
      - {series: 'mmapd_incident{job="mmapd", cluster="a", instance="1", name="restored"}', values: '0x4 1x10 0x50'}
      - {series: 'mmapd_incident{job="mmapd", cluster="a", instance="2", name="restored"}', values: '0x4 1x10 0x50'}
      - {series: 'mmapd_incident{job="mmapd", cluster="b", instance="1", name="restore-points-lost"}', values: '0x4 1x10 0x50'}
      - {series: 'mmapd_incident{job="mmapd", cluster="c", instance="1", name="restored"}', values: '0x100'}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MmapdIncident", cluster="a"}', value: 1}
          - {labels: '{alertname="MmapdIncident", cluster="b"}', value: 1}
      - expr: *firing
        eval_time: 17m
