# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: each finding fires one alert that names its cause and place, however many nodes report it
    interval: 1m
    input_series:
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_down",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_paused",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_fenced",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="quorum_lost"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="not_joined"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="wrong_secret",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="peer_rejected",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="certificate_expiring",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="client_certificate_expiring",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="acl_mismatch",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="open_port",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="disk_full",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="storage_failed",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="wrong_advertised_address",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="version_skew",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="partition_offline",topic="orders",partition="orders-3"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="under_min_isr",topic="orders",partition="orders-3"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="under_replicated",topic="orders",partition="orders-3"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="consumer_lag_growing",group="billing"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="cleaner_behind",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="log_conflict",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="log_removal_failing",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="logs_set_aside",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="logs_rolled_back",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="records_truncated",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="unclean_recovery",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="b:9094",cause="node_down",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="requests_refused",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="wrong_certificate",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="job_failing",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="restart_would_fail",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="gossip_failing",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_slow",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="balancer_advice",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="node_in_maintenance",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="bucket_failing",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="bucket_damaged",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="bucket_shared",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="rack_critical",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="backup_failed",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="backup_too_old",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="restore_stalled",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="mirror_stalled",link="l"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="mirror_needs_resync",link="l"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="mirror_left_behind",link="l"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="mirror_behind",link="l"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="move_stuck",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="offset_out_of_range",group="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="internal_topic_hidden",topic="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="settings_differ",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="listener_mismatch",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="address_unreachable",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="client_errors",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="transaction_blocking",transaction="t"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="transaction_markers_stuck",transaction="t"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="orphan_aborted",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="corruption_found",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="history_differs",node="c"}'
        values: 1x70
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="budget_nearly_full",node="c"}'
        values: 1x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="records_archived",group="fails"}'
        values: 1x70
      - series: 'rivven_share_group_records_total{job="rivven",instance="a:9094",group="fails",outcome="exhausted"}'
        values: 5x70
      - series: 'rivven_health_notice{job="rivven",instance="a:9094",cause="records_archived",group="rejects"}'
        values: 1x70
      - series: 'rivven_share_group_records_total{job="rivven",instance="a:9094",group="rejects",outcome="exhausted"}'
        values: 0x70
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 0m
        exp_samples: []
      - expr: count by (alertname, cause, node, instance, partition, group, transaction, link) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="RivvenNodeDown", cause="node_down", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenNodePaused", cause="node_paused", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenNodeFenced", cause="node_fenced", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenQuorumLost", cause="quorum_lost", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenNotJoined", cause="not_joined", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenWrongSecret", cause="wrong_secret", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenPeerRejected", cause="peer_rejected", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenCertificateExpiring", cause="certificate_expiring", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenClientCertificateExpiring", cause="client_certificate_expiring", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenAclMismatch", cause="acl_mismatch", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenOpenPort", cause="open_port", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenDiskFull", cause="disk_full", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenStorageFailed", cause="storage_failed", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenWrongAdvertisedAddress", cause="wrong_advertised_address", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenVersionSkew", cause="version_skew", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenPartitionOffline", cause="partition_offline", partition="orders-3"}', value: 1 }
          - { labels: '{alertname="RivvenUnderMinIsr", cause="under_min_isr", partition="orders-3"}', value: 1 }
          - { labels: '{alertname="RivvenUnderReplicated", cause="under_replicated", partition="orders-3"}', value: 1 }
          - { labels: '{alertname="RivvenConsumerLagGrowing", cause="consumer_lag_growing", group="billing"}', value: 1 }
          - { labels: '{alertname="RivvenRecordsArchived", cause="records_archived", group="fails"}', value: 1 }
          - { labels: '{alertname="RivvenBudgetNearlyFull", cause="budget_nearly_full", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenCleanerBehind", cause="cleaner_behind", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenLogConflict", cause="log_conflict", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenLogRemovalFailing", cause="log_removal_failing", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenLogsSetAside", cause="logs_set_aside", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenLogsRolledBack", cause="logs_rolled_back", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenRecordsTruncated", cause="records_truncated", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenRecentUncleanRecovery", cause="unclean_recovery", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenRequestsRefused", cause="requests_refused", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenWrongCertificate", cause="wrong_certificate", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenJobFailing", cause="job_failing", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenRestartWouldFail", cause="restart_would_fail", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenGossipFailing", cause="gossip_failing", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenNodeSlow", cause="node_slow", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenBalancerAdvice", cause="balancer_advice", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenLongMaintenance", cause="node_in_maintenance", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenBucketFailing", cause="bucket_failing"}', value: 1 }
          - { labels: '{alertname="RivvenBucketDamaged", cause="bucket_damaged"}', value: 1 }
          - { labels: '{alertname="RivvenBucketShared", cause="bucket_shared"}', value: 1 }
          - { labels: '{alertname="RivvenRackCritical", cause="rack_critical"}', value: 1 }
          - { labels: '{alertname="RivvenBackupFailed", cause="backup_failed"}', value: 1 }
          - { labels: '{alertname="RivvenBackupTooOld", cause="backup_too_old"}', value: 1 }
          - { labels: '{alertname="RivvenRestoreStalled", cause="restore_stalled"}', value: 1 }
          - { labels: '{alertname="RivvenMirrorStalled", cause="mirror_stalled", link="l"}', value: 1 }
          - { labels: '{alertname="RivvenMirrorNeedsResync", cause="mirror_needs_resync", link="l"}', value: 1 }
          - { labels: '{alertname="RivvenMirrorLeftBehind", cause="mirror_left_behind", link="l"}', value: 1 }
          - { labels: '{alertname="RivvenMirrorBehind", cause="mirror_behind", link="l"}', value: 1 }
          - { labels: '{alertname="RivvenMoveStuck", cause="move_stuck", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenOffsetOutOfRange", cause="offset_out_of_range", group="c"}', value: 1 }
          - { labels: '{alertname="RivvenInternalTopicHidden", cause="internal_topic_hidden"}', value: 1 }
          - { labels: '{alertname="RivvenTransactionBlocking", cause="transaction_blocking", transaction="t"}', value: 1 }
          - { labels: '{alertname="RivvenTransactionMarkersStuck", cause="transaction_markers_stuck", transaction="t"}', value: 1 }
          - { labels: '{alertname="RivvenOrphanAborted", cause="orphan_aborted", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenCorruptionFound", cause="corruption_found", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenHistoryDiffers", cause="history_differs", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenSettingsDiffer", cause="settings_differ", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenListenerMismatch", cause="listener_mismatch", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenAddressUnreachable", cause="address_unreachable", node="c"}', value: 1 }
          - { labels: '{alertname="RivvenClientErrors", cause="client_errors", node="c"}', value: 1 }
    alert_rule_test:
      - alertname: RivvenUnderMinIsr
        eval_time: 2m
        exp_alerts:
          - exp_labels: { job: rivven, severity: critical, cause: under_min_isr, topic: orders, partition: orders-3 }
            exp_annotations:
              summary: Partition orders-3 is under its min ISR
              description: >-
                It refuses produces with acks=all. Bring its missing replicas back. `rivven-node topic describe
                orders` lists them.
              explain: rivven-node explain under_min_isr
              runbook: docs/reference/findings.md#under_min_isr

  - name: each event and each shortage on a node fires its alert
    interval: 1m
    input_series:
      - series: 'rivven_build_info{job="rivven",instance="a:9094"}'
        values: 1x60
      - series: 'process_max_fds{job="rivven",instance="a:9094"}'
        values: 1000x60
      - series: 'up{job="rivven",instance="a:9094"}'
        values: 0x60
      - series: 'process_start_time_seconds{job="rivven",instance="a:9094"}'
        values: 0+60x60
      - series: 'process_open_fds{job="rivven",instance="a:9094"}'
        values: 950x60
      - series: 'rivven_disk_free_bytes{job="rivven",instance="a:9094"}'
        values: 1000-10x60
      - series: 'rivven_raft_disk_stalled{job="rivven",instance="a:9094"}'
        values: 1x60
      - series: 'rivven_unclean_elections_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_partition_recoveries_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_isr_committed_truncations_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_raft_restarts_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_raft_snapshot_failures_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_raft_snapshot_fallbacks_total{job="rivven",instance="a:9094"}'
        values: 1x60
      - series: 'rivven_transactions_over_budget_total{job="rivven",instance="b:9094"}'
        values: 0x50 1x10
      - series: 'rivven_groups_state_full_total{job="rivven",instance="a:9094"}'
        values: 0x50 1x10
      - series: 'rivven_secret_reloads_total{job="rivven",instance="a:9094",outcome="failed"}'
        values: 0x50 1x10
      - series: 'rivven_quic_zero_rtt_total{job="rivven",instance="a:9094",outcome="refused"}'
        values: 0x50 1x10
      - series: 'rivven_tls_reloads_total{job="rivven",instance="b:9094",outcome="failed"}'
        values: 0x50 1x10
      - series: 'rivven_client_tls_reloads_total{job="rivven",instance="c:9094",outcome="failed"}'
        values: 0x50 1x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples:
          - { labels: '{alertname="RivvenScrapeFailing", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenNodeRestarting", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenFileDescriptorsLow", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenDiskFillingUp", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenRaftDiskStalled", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenUncleanElection", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenUncleanRecovery", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenCommittedRecordsTruncated", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenRaftRestarted", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenRaftSnapshotFailing", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenRaftSnapshotCorrupt", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenGroupStateFull", instance="b:9094"}', value: 1 }
          - { labels: '{alertname="RivvenGroupStateFull", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenReloadFailed", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenEarlyDataRefused", instance="a:9094"}', value: 1 }
          - { labels: '{alertname="RivvenReloadFailed", instance="b:9094"}', value: 1 }
          - { labels: '{alertname="RivvenReloadFailed", instance="c:9094"}', value: 1 }

  - name: a healthy node is silent, also with old events and beside other programs
    interval: 1m
    input_series:
      - series: 'up{job="rivven",instance="a:9094"}'
        values: 1x120
      - series: 'rivven_build_info{job="rivven",instance="a:9094"}'
        values: 1x120
      - series: 'process_start_time_seconds{job="rivven",instance="a:9094"}'
        values: -86400x120
      - series: 'process_open_fds{job="rivven",instance="a:9094"}'
        values: 100x120
      - series: 'process_max_fds{job="rivven",instance="a:9094"}'
        values: 1000x120
      - series: 'rivven_disk_free_bytes{job="rivven",instance="a:9094"}'
        values: 100000-1x120
      - series: 'rivven_raft_disk_stalled{job="rivven",instance="a:9094"}'
        values: 0x120
      - series: 'rivven_unclean_elections_total{job="rivven",instance="a:9094"}'
        values: 2x120
      - series: 'rivven_raft_snapshot_fallbacks_total{job="rivven",instance="a:9094"}'
        values: 1x120
      - series: 'rivven_tls_reloads_total{job="rivven",instance="a:9094",outcome="ok"}'
        values: 0+1x120
      - series: 'up{job="web",instance="a:9094"}'
        values: 0x120
      - series: 'process_start_time_seconds{job="web",instance="a:9094"}'
        values: 0+60x120
    promql_expr_test:
      - expr: count_over_time(ALERTS[2h])
        eval_time: 2h
        exp_samples: []

  - name: a rolling upgrade is silent. Each node is down for four minutes and then catches up for six
    interval: 1m
    input_series:
      - series: 'up{job="rivven",instance="a:9094"}'
        values: 1x9 0x3 1x60
      - series: 'rivven_build_info{job="rivven",instance="a:9094"}'
        values: 1x9 stale _x3 1x60
      - series: 'process_start_time_seconds{job="rivven",instance="a:9094"}'
        values: -86400x9 stale _x3 840x60
      - series: 'rivven_health_finding{job="rivven",instance="b:9094",cause="node_down",node="a"}'
        values: _x10 1x3 stale
      - series: 'rivven_health_finding{job="rivven",instance="b:9094",cause="node_fenced",node="a"}'
        values: _x14 1x1 stale
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="quorum_lost",node="a"}'
        values: _x14 1 stale
      - series: 'up{job="rivven",instance="b:9094"}'
        values: 1x19 0x3 1x60
      - series: 'rivven_build_info{job="rivven",instance="b:9094"}'
        values: 1x19 stale _x3 1x60
      - series: 'process_start_time_seconds{job="rivven",instance="b:9094"}'
        values: -86400x19 stale _x3 1440x60
      - series: 'rivven_health_finding{job="rivven",instance="c:9094",cause="node_down",node="b"}'
        values: _x20 1x3 stale
      - series: 'rivven_health_finding{job="rivven",instance="c:9094",cause="node_fenced",node="b"}'
        values: _x24 1x1 stale
      - series: 'rivven_health_finding{job="rivven",instance="b:9094",cause="quorum_lost",node="b"}'
        values: _x24 1 stale
      - series: 'up{job="rivven",instance="c:9094"}'
        values: 1x29 0x3 1x60
      - series: 'rivven_build_info{job="rivven",instance="c:9094"}'
        values: 1x29 stale _x3 1x60
      - series: 'process_start_time_seconds{job="rivven",instance="c:9094"}'
        values: -86400x29 stale _x3 2040x60
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_down",node="c"}'
        values: _x30 1x3 stale
      - series: 'rivven_health_finding{job="rivven",instance="a:9094",cause="node_fenced",node="c"}'
        values: _x34 1x1 stale
      - series: 'rivven_health_finding{job="rivven",instance="c:9094",cause="quorum_lost",node="c"}'
        values: _x34 1 stale
      - series: 'rivven_health_finding{job="rivven",instance="d:9094",cause="under_replicated",topic="orders",partition="orders-3"}'
        values: _x10 1x29 stale
      - series: 'rivven_health_finding{job="rivven",instance="d:9094",cause="version_skew",node="c"}'
        values: _x14 1x19 stale
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[70m])
        eval_time: 70m
        exp_samples: []
      - expr: count by (alertname) (ALERTS)
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="RivvenNodeDown"}', value: 1 }
          - { labels: '{alertname="RivvenScrapeFailing"}', value: 1 }
          - { labels: '{alertname="RivvenUnderReplicated"}', value: 1 }
