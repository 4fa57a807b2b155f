#!/usr/bin/env python3
"""Writes mmapd.json, the dashboard for Grafana: deploy/grafana/mmapd.py >deploy/grafana/mmapd.json

A panel is one line here, and several dozen in JSON. tests/deploy/deploy.py checks that the file is what
this script prints, that every metric of mmapd is on it, and that every query works.
"""

import json

# What every query selects by.
ALL = 'job="mmapd", cluster="$cluster", instance=~"$instance"'
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
WIDTH = 24


def metric(name, labels=""):
    """A metric of the chosen nodes."""
    return f"{name}{{{ALL}{', ' + labels if labels else ''}}}"


def rate(name, by, labels=""):
    return f"sum by ({by}) (rate({metric(name, labels)}[$__rate_interval]))"


def per_hour(name, by, labels=""):
    return f"sum by ({by}) (increase({metric(name, labels)}[1h]))"


def quantile(share, name, by, labels=""):
    return f"histogram_quantile({share}, {rate(name + '_bucket', by + ', le', labels)})"


def panel(kind, title, unit, help, *queries, width=8, height=8, **more):
    """`queries` are pairs of an expression and a legend."""
    defaults = {"unit": unit, "min": 0, **more.pop("defaults", {})}
    if kind == "timeseries":
        defaults["custom"] = {"lineWidth": 1, "fillOpacity": 5, "showPoints": "never", "spanNulls": False}
    targets = [
        {"refId": chr(ord("A") + at), "datasource": SOURCE, "expr": expr, "legendFormat": legend,
         "instant": kind == "stat"}
        for at, (expr, legend) in enumerate(queries)
    ]
    options = {
        "timeseries": {"legend": {"displayMode": "list", "placement": "bottom"},
                       "tooltip": {"mode": "multi", "sort": "desc"}},
        "stat": {"reduceOptions": {"calcs": ["lastNotNull"]}, "colorMode": "value", "graphMode": "none",
                 "textMode": "auto"},
        "state-timeline": {"mergeValues": True, "showValue": "auto"},
    }[kind]
    return {"type": kind, "title": title, "description": help, "datasource": SOURCE, "targets": targets,
            "fieldConfig": {"defaults": defaults, "overrides": []}, "options": {**options, **more},
            "gridPos": {"w": width, "h": height}}


def stat(title, unit, help, *queries, **more):
    return panel("stat", title, unit, help, *queries, width=4, height=4, **more)


def graph(title, unit, help, *queries, **more):
    return panel("timeseries", title, unit, help, *queries, **more)


ROLES = [{"type": "value", "options": {
    "0": {"text": "follower", "color": "blue", "index": 0},
    "1": {"text": "candidate", "color": "orange", "index": 1},
    "2": {"text": "leader", "color": "green", "index": 2},
    "3": {"text": "learner", "color": "purple", "index": 3},
}}]
# Asked by probes and by other nodes, not by clients.
CLIENTS = 'route!~"/readyz|/livez|/metrics|/v1/raft/.*"'
NODE = "instance"
FILE = "instance, file"
PAIR = "instance, peer"

ROWS = {
    "Now": [
        graph("Latency by method", "s", "p99 of client requests.",
              (quantile(0.99, "mmapd_http_request_duration_seconds", "method", CLIENTS), "{{method}}"), width=6),
        graph("Failed requests", "reqps", "429 overloaded, 503 not ready, 504 too slow, 507 no space.",
              (rate("mmapd_http_requests_total", "status", CLIENTS + ', status=~"429|5.."'), "{{status}}"), width=6),
        graph("Writes", "ops", "By the outcome reported to the client.",
              (rate("mmapd_raft_proposals_total", "outcome"), "{{outcome}}"), width=6),
        panel("state-timeline", "Role", "none", "Each node's Raft role.",
              (metric("mmapd_raft_role"), "{{instance}}"), width=6, defaults={"mappings": ROLES}),
    ],
    "Cluster": [
        stat("Nodes scraped", "none", "As Prometheus sees them.", (f"sum(up{{{ALL}}})", "")),
        stat("Leader", "none", "As reported by the nodes.",
             (metric("mmapd_raft_role") + " == 2", "{{instance}}"), textMode="name"),
        stat("Nodes with a leader", "none", "Nodes that can serve.", (f"sum({metric('mmapd_raft_has_leader')})", "")),
        stat("Health", "none", "The verdict of mmapctl health.",
             (f"max by (verdict) ({metric('mmapd_health')}) == 1", "{{verdict}}"), textMode="name"),
        stat("Findings", "none", "mmapctl health shows their remedies.",
             (f"max by (name) ({metric('mmapd_health_finding')})", "{{name}}"), textMode="name"),
        stat("Incidents", "none", "Unacknowledged restores and losses of restore points. See mmapctl events.",
             (f"sum(max by (name) ({metric('mmapd_incident')}))", "")),
        stat("Keys", "short", "Maximum across nodes.", (f"max({metric('mmapd_kv_keys')})", "")),
        stat("Watches", "short", "Open now, on all nodes.", (f"sum({metric('mmapd_watch_streams')})", "")),
        stat("Version", "none", "Running versions.",
             (f"count by (version, commit) ({metric('mmapd_build_info')})", "{{version}} {{commit}}"),
             textMode="name"),
        stat("Node IDs", "none", "Maps instances to peer labels.",
             (metric("mmapd_node_info"), "{{instance}} is node {{node}}"), textMode="name"),
    ],
    "Requests": [
        graph("Requests", "reqps", "Client requests by route.",
              (rate("mmapd_http_requests_total", "method, route", CLIENTS), "{{method}} {{route}}"),
              (rate("mmapd_http_batched_reads_total", "cluster"), "batched Range calls"),
              (rate("mmapd_http_paced_requests_total", "cluster"), "paced renewals and probes")),
        graph("Connections refused and evicted", "none", "In the last hour; see limits.connections and connections_per_address.",
              (per_hour("mmapd_http_refused_connections_total", NODE), "refused, {{instance}}"),
              (per_hour("mmapd_http_evicted_connections_total", NODE), "evicted, {{instance}}")),
        graph("Latency by route", "s", "p99 of client requests.",
              (quantile(0.99, "mmapd_http_request_duration_seconds", "method, route", CLIENTS),
               "{{method}} {{route}}")),
        graph("Commit latency", "s", "From proposal to commit, on the leader.",
              (quantile(0.5, "mmapd_raft_commit_latency_seconds", NODE), "p50, {{instance}}"),
              (quantile(0.99, "mmapd_raft_commit_latency_seconds", NODE), "p99, {{instance}}")),
        graph("Messages between nodes", "reqps", "By route, on the receiving node.",
              (rate("mmapd_http_requests_total", "route", 'route=~"/v1/raft/.*"'), "{{route}}")),
    ],
    "Raft": [
        graph("Term", "none", "Goes up with every election.", (metric("mmapd_raft_term"), "{{instance}}")),
        graph("Elections and leaders", "none", "In the last hour.",
              (per_hour("mmapd_raft_elections_started_total", NODE), "begun by {{instance}}"),
              (per_hour("mmapd_raft_elections_won_total", NODE), "won by {{instance}}"),
              (per_hour("mmapd_raft_leader_changes_total", NODE), "changes seen by {{instance}}")),
        graph("Follower lag", "short", "As the leader sees it.",
              (f"max by (peer) ({metric('mmapd_raft_peer_lag_entries')})", "node {{peer}}")),
        graph("Followers without progress", "s", "They store or apply none of the entries that they lack.",
              (f"max by (peer) ({metric('mmapd_raft_peer_stalled_seconds')})", "node {{peer}}")),
        graph("Entries to apply", "short", "Committed and not yet in the database.",
              (f"{metric('mmapd_raft_commit_index')} - {metric('mmapd_raft_applied_index')}", "{{instance}}")),
        graph("Apply lag", "s", "Approximate age of the oldest unapplied committed entry.",
              (f"time() - {metric('mmapd_raft_caught_up_time_seconds')}", "{{instance}}")),
        graph("Round trip to a peer", "s", "p99.",
              (quantile(0.99, "mmapd_raft_peer_round_trip_seconds", PAIR), "{{instance}} to {{peer}}")),
        graph("Messages to a peer", "pps", "Handed to the connection, and dropped.",
              (rate("mmapd_raft_peer_messages_sent_total", PAIR), "{{instance}} to {{peer}}"),
              (rate("mmapd_raft_peer_messages_dropped_total", PAIR), "dropped, {{instance}} to {{peer}}")),
        graph("Entries applied", "ops", "And the batches they came in.",
              (rate("mmapd_raft_applied_entries_total", NODE), "entries, {{instance}}"),
              (rate("mmapd_raft_applied_batches_total", NODE), "batches, {{instance}}")),
        graph("Snapshots", "none", "In the last hour.",
              (per_hour("mmapd_raft_snapshots_sent_total", NODE), "sent by {{instance}}"),
              (per_hour("mmapd_raft_snapshots_received_total", NODE), "received by {{instance}}"),
              (per_hour("mmapd_raft_snapshot_resumes_total", NODE), "resumed by {{instance}}")),
        graph("Revision", "none", "Of the newest change.", (metric("mmapd_kv_revision"), "{{instance}}")),
    ],
    "Disk": [
        graph("Sync latency", "s", "p99. Every write waits for a log sync.",
              (quantile(0.99, "mmapd_mmap_msync_duration_seconds", FILE), "{{file}}, {{instance}}")),
        graph("Syncs and remaps", "ops", "A failed sync terminates the process. Each new file needs a remap.",
              (rate("mmapd_mmap_msyncs_total", FILE), "{{file}}, {{instance}}"),
              (rate("mmapd_mmap_remaps_total", FILE), "remaps: {{file}}, {{instance}}"),
              (rate("mmapd_mmap_msync_errors_total", FILE), "failed: {{file}}, {{instance}}")),
        graph("Bytes synced", "Bps", "In the ranges that were synced.",
              (rate("mmapd_mmap_msync_bytes_total", FILE), "{{file}}, {{instance}}")),
        graph("Entries per sync", "none", "Concurrent writes share a log sync.",
              (quantile(0.5, "mmapd_log_batch_entries", NODE), "p50, {{instance}}"),
              (quantile(0.95, "mmapd_log_batch_entries", NODE), "p95, {{instance}}")),
        graph("Database", "bytes", "File size, live data and quota usage.",
              (metric("mmapd_db_size_bytes"), "file, {{instance}}"),
              (metric("mmapd_db_live_bytes"), "live, {{instance}}"),
              (metric("mmapd_db_quota_used_bytes"), "for the quota, {{instance}}"),
              (metric("mmapd_db_quota_bytes"), "quota, {{instance}}")),
        graph("Quota usage", "percentunit", "The ten fullest quotas of prefixes and owners.",
              (f"topk(10, max by (quota, resource) ({metric('mmapd_quota_used')} / "
               f"({metric('mmapd_quota_limit')} > 0)))", "{{quota}} {{resource}}")),
        graph("Quota rejections", "reqps", "mmapctl top shows the callers.",
              (rate("mmapd_quota_rejections_total", "resource"), "{{resource}}")),
        graph("Free disk space", "bytes", "On the file systems of the database and the log.",
              (metric("mmapd_disk_free_bytes"), "free: {{file}}, {{instance}}"),
              (metric("mmapd_disk_size_bytes"), "size: {{file}}, {{instance}}")),
        graph("Log", "bytes", "Total size of all segments.", (metric("mmapd_log_size_bytes"), "{{instance}}")),
        graph("Checkpoint duration", "s", "p99 over ten minutes.",
              (f"histogram_quantile(0.99, sum by (instance, le) (increase("
               f"{metric('mmapd_db_checkpoint_duration_seconds_bucket')}[10m])))", "{{instance}}")),
        graph("Compactions", "none", "In the last hour.",
              (per_hour("mmapd_db_compactions_total", "instance, outcome"), "{{outcome}}, {{instance}}")),
        graph("Compaction duration", "s", "The mean of the last hour.",
              (f"{per_hour('mmapd_db_compaction_duration_seconds_sum', NODE)} / "
               f"({per_hour('mmapd_db_compaction_duration_seconds_count', NODE)} > 0)", "{{instance}}")),
        graph("Resident mappings", "bytes", "Mapped file pages in memory.",
              (metric("mmapd_mmap_resident_bytes"), "{{file}}, {{instance}}")),
        graph("Address space", "bytes", "Virtual address space of memory maps, mostly not resident.",
              (metric("mmapd_mmap_mapped_bytes"), "{{file}}, {{instance}}")),
        graph("Page cache misses", "ops", "Waits for pages on disk. Frequent if the working set exceeds memory.",
              (rate("mmapd_mmap_cache_misses_total", "instance, by"), "{{by}}, {{instance}}"),
              (rate("mmapd_mmap_major_faults_total", NODE), "major faults, {{instance}}")),
    ],
    "Corruption": [
        graph("Corruption", "none", "In the last hour. Investigate any nonzero value.",
              (per_hour("mmapd_scrub_findings_total", FILE), "found: {{file}}, {{instance}}"),
              (per_hour("mmapd_log_repaired_entries_total", NODE), "entries repaired, {{instance}}"),
              (per_hour("mmapd_db_lost_total", NODE), "databases lost, {{instance}}"),
              (per_hour("mmapd_db_digest_mismatches_total", NODE), "states that differ, {{instance}}")),
        graph("Scrub rate", "Bps", "See storage.scrub_rate.",
              (rate("mmapd_scrub_bytes_total", FILE), "{{file}}, {{instance}}")),
        graph("Scrub passes", "none", "Per day, compared with storage.scrub_interval.",
              (f"increase({metric('mmapd_scrub_passes_total')}[1d])", "{{instance}}"),
              (f"86400 / ({metric('mmapd_scrub_interval_seconds')} > 0)", "wanted, {{instance}}")),
        graph("Alarms", "none", "Number of nodes raising each alarm.",
              (f"sum by (alarm) ({metric('mmapd_alarm')})", "{{alarm}}")),
    ],
    "Backups": [
        graph("Backup lag", "s", "What losing all nodes would lose.",
              (f"max({metric('mmapd_backup_lag_seconds')})", "lag")),
        graph("Backup ages", "s", "The newest restorable range, and its last verification.",
              *((f"(time() - max({metric(f'mmapd_backup_{name}_timestamp_seconds')} > 0)) or vector(0)", name)
                for name in ("oldest", "newest", "verified"))),
        graph("Backup uploads", "Bps", "Log and full backups.",
              (rate("mmapd_backup_uploaded_bytes_total", NODE), "{{instance}}")),
    ],
    "Watches": [
        graph("Open watches", "none", "Compared with limits.watches.",
              (metric("mmapd_watch_streams"), "{{instance}}"),
              (metric("mmapd_watch_streams_limit"), "limit, {{instance}}")),
        graph("Events delivered", "ops", "To all watches.", (rate("mmapd_watch_events_total", NODE), "{{instance}}")),
        graph("Lagging watches", "none", "Closed in the last hour.",
              (per_hour("mmapd_watch_lagged_total", NODE), "{{instance}}")),
    ],
    "Process": [
        graph("CPU", "percentunit", "1 is one core.",
              (rate("process_cpu_seconds_total", NODE), "{{instance}}")),
        graph("Memory", "bytes", "Includes reclaimable mapped pages.",
              (metric("process_resident_memory_bytes"), "{{instance}}")),
        graph("Requests waiting for memory", "none", "They get 429 after three quarters of their timeout.",
              (metric("mmapd_memory_waiters"), "{{instance}}")),
        graph("Memory of clients", "bytes", "What callers hold of their part of limits.memory.",
              (metric("mmapd_client_memory_bytes"), "{{instance}}"),
              (metric("mmapd_client_memory_limit_bytes"), "their limit, {{instance}}"),
              (metric("mmapd_memory_limit_bytes"), "limits.memory, {{instance}}")),
        graph("Open files", "none", "Connections count too.",
              (metric("process_open_fds"), "{{instance}}"), (metric("process_max_fds"), "limit, {{instance}}")),
    ],
    "Settings": [
        graph("Configuration reloads", "none", "In the last hour. A failed reload changes nothing.",
              (per_hour("mmapd_config_reloads_total", "instance, outcome"), "{{outcome}}, {{instance}}")),
        graph("Uptime", "s", "Stays low in a restart loop.",
              (f"time() - {metric('mmapd_process_start_time_seconds')}", "{{instance}}")),
        graph("Log lines dropped", "none", "In the last hour, because standard error or the audit log was blocked.",
              (per_hour("mmapd_stderr_dropped_lines_total", NODE), "{{instance}}"),
              (per_hour("mmapd_audit_dropped_lines_total", NODE), "audit log, {{instance}}")),
        graph("Feature version", "none", "Differs between nodes only briefly, during activation.",
              (metric("mmapd_rules_version"), "{{instance}}")),
        graph("Time to certificate expiry", "s", "0 for nodes without TLS.",
              (f"clamp_min({metric('mmapd_certificate_end_time_seconds')} - time(), 0)", "{{instance}}")),
        graph("Expiring tokens and failing issuers", "none", "`mmapctl health` names them.",
              (metric("mmapd_expiring_tokens"), "{{instance}} tokens"),
              (metric("mmapd_failing_issuers"), "{{instance}} JWT issuers")),
        graph("Stored outcomes", "bytes",
              "Of requests with an Idempotency-Key. Beyond the limit, those older than two minutes are evicted.",
              (metric("mmapd_idempotency_bytes"), "{{instance}}"),
              (metric("mmapd_idempotency_limit_bytes"), "limit, {{instance}}")),
        graph("Overdue expiry", "s", "How late the oldest expired key or lease is removed.",
              (metric("mmapd_expiry_overdue_seconds"), "{{instance}}")),
    ],
}


def layout(rows):
    """Panels from left to right, in rows as high as their panels."""
    y, number = 0, 1
    for title, panels in rows.items():
        yield {"type": "row", "title": title, "id": number, "collapsed": False, "panels": [],
               "gridPos": {"x": 0, "y": y, "w": WIDTH, "h": 1}}
        y, x, number = y + 1, 0, number + 1
        for one in panels:
            place = one["gridPos"]
            if x + place["w"] > WIDTH:
                x, y = 0, y + place["h"]
            yield {"id": number, **one, "gridPos": {"x": x, "y": y, **place}}
            x, number = x + place["w"], number + 1
        y += panels[-1]["gridPos"]["h"]


def variable(name, label, query, several):
    more = {"includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}} if several else {}
    return {"type": "query", "name": name, "label": label, "datasource": SOURCE, "query": query,
            "definition": query, "refresh": 2, "sort": 1, "multi": several, "includeAll": False, **more}


print(json.dumps({
    "uid": "mmapd",
    "title": "mmapd",
    "description": "An mmapd cluster. Generated by deploy/grafana/mmapd.py.",
    "tags": ["mmapd"],
    "schemaVersion": 39,
    "editable": True,
    "graphTooltip": 1,
    "refresh": "10s",
    "time": {"from": "now-1h", "to": "now"},
    "timezone": "browser",
    "templating": {"list": [
        {"type": "datasource", "name": "datasource", "label": "Source", "query": "prometheus"},
        variable("cluster", "Cluster", 'label_values(mmapd_build_info{job="mmapd"}, cluster)', False),
        variable("instance", "Node", 'label_values(mmapd_build_info{job="mmapd", cluster="$cluster"}, instance)', True),
    ]},
    "annotations": {"list": [
        {"name": "Alerts", "datasource": SOURCE, "enable": True, "iconColor": "red",
         "expr": 'ALERTS{alertstate="firing", alertname=~"Mmapd.*", cluster="$cluster"}',
         "titleFormat": "{{alertname}}", "textFormat": "{{instance}}"},
    ]},
    "panels": list(layout(ROWS)),
}, indent=1))
