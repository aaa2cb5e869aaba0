# Unit tests of the alert rules, for `promtool test rules`.
rule_files: [../../deploy/prometheus/alerts.yaml]
evaluation_interval: 1m

tests:
  # Each job has one fault, from minute 10 to minute 40.
  - name: every alert fires for its own fault only, after its delay, and resolves
    interval: 1m
    input_series:
      - { series: 'lockgate_journal_poisoned{job="JournalFailed"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_journal_stalled{job="JournalStalled"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_disk_full{job="DiskFull"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_disk_stopped_topics{job="TopicsStopped"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_disk_growth_stopped{job="GrowthStopped"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_journal_at_bound{job="JournalAtLimit"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_partitions_failed{job="ReplicasFailed"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_partitions_leaderless{job="PartitionsLeaderless"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_catalog_leaderless{job="CatalogLeaderless"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_public_brokers{job="NoPublicBroker"}', values: 1x9 0x29 1x40 }
      - { series: 'lockgate_peers{job="NoPublicBroker"}', values: 2x80 }
      - { series: 'lockgate_metadata_database_inconsistent{job="MetadataDatabaseInconsistent"}', values: 0x9 1x29 0x40 }
      - { series: 'up{job="NodeUnreachable"}', values: 1x9 0x29 1x40 }
      - { series: 'lockgate_build_info{job="NodeUnreachable"}', values: 1x9 stale _x29 1x40 }
      - { series: 'lockgate_ready{job="NodeNotReady"}', values: 1x9 0x29 1x40 }
      - { series: 'lockgate_node_transitions_total{job="NodeFailed",from="live",to="dead"}', values: 0x9 1x70 }
      - { series: 'lockgate_node_transitions_total{job="NodeFailed",from="draining",to="left"}', values: 0+1x80 }
      - { series: 'lockgate_nodes{job="NodesNotLive",state="dead"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_nodes{job="NodesNotLive",state="live"}', values: 3x9 2x29 3x40 }
      - { series: 'lockgate_node_heartbeat_age_seconds{job="HeartbeatOverdue"}', values: 0.5x9 20x29 0.5x40 }
      - { series: 'lockgate_node_registrations_total{job="RegistrationRejected",outcome="rejected"}', values: 0x9 1x70 }
      - { series: 'lockgate_replicas_lagging{job="ReplicasLagging"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_partitions_under_replicated{job="PartitionsUnderReplicated"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_partitions_unplaceable{job="PartitionsUnplaceable"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_view_age_seconds{job="MetadataStale"}', values: 1x9 60x29 1x40 }
      - { series: 'lockgate_peers{job="PeersUnreachable"}', values: 2x80 }
      - { series: 'lockgate_peers_reached{job="PeersUnreachable"}', values: 2x9 1x29 2x40 }
      - { series: 'lockgate_peer_messages_lost_total{job="ReplicationMessagesLost"}', values: 0x9 5+5x29 150x40 }
      - { series: 'lockgate_peers{job="ReplicationMessagesLost"}', values: 2x80 }
      - { series: 'lockgate_peers_reached{job="ReplicationMessagesLost"}', values: 2x80 }
      - { series: 'lockgate_elections_won_total{job="FrequentElections"}', values: 0x9 1+1x29 30x40 }
      - { series: 'lockgate_forward_rejections_total{job="ForwardingRejected"}', values: 0x9 1x70 }
      - { series: 'lockgate_work_messages{job="DeadLetterBacklog",state="dead"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_group_unowned_partitions{job="GroupPartitionsUnowned"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_partitions_unsynced{job="SegmentSyncFailed"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_replicas_set_aside{job="DataSetAside"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_clock_skew_seconds{job="ClockSkewed"}', values: 0x9 7200x29 0x40 }
      - { series: 'lockgate_scrub_damaged_places{job="SegmentDamaged"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_recovery_findings{job="JournalDamaged",kind="damage"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_file_failures_total{job="FileOperationsFailing"}', values: 0x9 1x70 }
      - series: 'lockgate_journal_write_seconds_bucket{job="JournalSlow",le="0.01"}'
        values: 0+100x9 900x29 1000+100x40
      - { series: 'lockgate_journal_write_seconds_bucket{job="JournalSlow",le="1"}', values: 0+100x80 }
      - { series: 'lockgate_journal_write_seconds_bucket{job="JournalSlow",le="+Inf"}', values: 0+100x80 }
      - { series: 'lockgate_publish_refused_total{job="PublishesRejected"}', values: 0x9 5+5x29 150x40 }
      - { series: 'lockgate_connections_paused{job="Backpressure"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_connections_refused_total{job="ConnectionsRejected"}', values: 0x9 1x70 }
      - { series: 'lockgate_accept_failures_total{job="AcceptsFailing"}', values: 0x9 1x70 }
      - series: 'lockgate_certificate_expires_at_seconds{job="CertificateExpiring"}'
        values: 1300000x9 1200000x29 9000000x40
      - series: 'lockgate_handshakes_failed_total{job="CertificateRejected",reason="certificate"}'
        values: 0x9 30+30x29 900x40
      - series: 'lockgate_peer_certificate_expires_at_seconds{job="PeerCertificateExpiring"}'
        values: 1300000x9 1200000x29 9000000x40
      - series: 'lockgate_admin_certificate_expires_at_seconds{job="AdminCertificateExpiring"}'
        values: 1300000x9 1200000x29 9000000x40
      - { series: 'lockgate_metadata_database_unavailable{job="MetadataDatabaseUnavailable"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_backup_overdue{job="BackupOverdue",instance="a"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_backup_overdue{job="BackupOverdue",instance="b"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_backup_lost_objects{job="BackupDamaged",instance="b"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_internal_errors_total{job="InternalErrors"}', values: 0x9 1x70 }
      - { series: 'lockgate_group_lag_seconds{job="GroupFallingBehind"}', values: 1x9 400x29 1x40 }
      - { series: 'lockgate_transactions_overdue{job="TransactionsOverdue"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_transactions_stuck{job="TransactionsStuck"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_queue_ready_age_seconds{job="QueueFallingBehind"}', values: 1x9 400x29 1x40 }
      - { series: 'lockgate_queue_dead_letters_total{job="DeadLetters"}', values: 0x9 1x70 }
      - { series: 'lockgate_queue_failed_total{job="JobsFailed"}', values: 0x9 1x70 }
      - { series: 'lockgate_metrics_omitted_series{job="SeriesOmitted"}', values: 0x9 1x29 0x40 }
      - { series: 'lockgate_limit_used_percent{job="LimitNearlyReached"}', values: 79x9 80x29 79x40 }
      - { series: 'lockgate_volume_free_bytes{job="DiskFilling"}', values: 16x9 14x29 16x40 }
      - { series: 'lockgate_volume_bytes{job="DiskFilling"}', values: 100x80 }
    promql_expr_test:
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
      - expr: &new count by (alertname, job) (ALERTS{alertstate="firing"} unless ALERTS offset 1m)
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="LockgateDeadLetters",job="DeadLetters"}', value: 1 }
          - { labels: '{alertname="LockgateJobsFailed",job="JobsFailed"}', value: 1 }
          - { labels: '{alertname="LockgateJournalFailed",job="JournalFailed"}', value: 1 }
          - { labels: '{alertname="LockgateJournalStalled",job="JournalStalled"}', value: 1 }
          - { labels: '{alertname="LockgateDiskFull",job="DiskFull"}', value: 1 }
          - { labels: '{alertname="LockgateTopicsStopped",job="TopicsStopped"}', value: 1 }
          - { labels: '{alertname="LockgateGrowthStopped",job="GrowthStopped"}', value: 1 }
          - labels: '{alertname="LockgateMetadataDatabaseInconsistent",job="MetadataDatabaseInconsistent"}'
            value: 1
          - { labels: '{alertname="LockgateNodeFailed",job="NodeFailed"}', value: 1 }
          - { labels: '{alertname="LockgateRegistrationRejected",job="RegistrationRejected"}', value: 1 }
          - { labels: '{alertname="LockgateMetadataStale",job="MetadataStale"}', value: 1 }
          - { labels: '{alertname="LockgateForwardingRejected",job="ForwardingRejected"}', value: 1 }
          - { labels: '{alertname="LockgateSegmentSyncFailed",job="SegmentSyncFailed"}', value: 1 }
          - { labels: '{alertname="LockgateDataSetAside",job="DataSetAside"}', value: 1 }
          - { labels: '{alertname="LockgateClockSkewed",job="ClockSkewed"}', value: 1 }
          - { labels: '{alertname="LockgateSegmentDamaged",job="SegmentDamaged"}', value: 1 }
          - { labels: '{alertname="LockgateJournalDamaged",job="JournalDamaged"}', value: 1 }
          - { labels: '{alertname="LockgateFileOperationsFailing",job="FileOperationsFailing"}', value: 1 }
          - { labels: '{alertname="LockgateConnectionsRejected",job="ConnectionsRejected"}', value: 1 }
          - { labels: '{alertname="LockgateAcceptsFailing",job="AcceptsFailing"}', value: 1 }
          - { labels: '{alertname="LockgateCertificateExpiring",job="CertificateExpiring"}', value: 1 }
          - { labels: '{alertname="LockgatePeerCertificateExpiring",job="PeerCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="LockgateAdminCertificateExpiring",job="AdminCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="LockgateInternalErrors",job="InternalErrors"}', value: 1 }
      - expr: *new
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="LockgateJournalAtLimit",job="JournalAtLimit"}', value: 1 }
          - { labels: '{alertname="LockgateReplicasFailed",job="ReplicasFailed"}', value: 1 }
          - { labels: '{alertname="LockgatePartitionsLeaderless",job="PartitionsLeaderless"}', value: 1 }
          - { labels: '{alertname="LockgateCatalogLeaderless",job="CatalogLeaderless"}', value: 1 }
          - { labels: '{alertname="LockgateNoPublicBroker",job="NoPublicBroker"}', value: 1 }
          - { labels: '{alertname="LockgateHeartbeatOverdue",job="HeartbeatOverdue"}', value: 1 }
          - { labels: '{alertname="LockgateReplicasLagging",job="ReplicasLagging"}', value: 1 }
          - { labels: '{alertname="LockgatePartitionsUnderReplicated",job="PartitionsUnderReplicated"}', value: 1 }
          - { labels: '{alertname="LockgatePeersUnreachable",job="PeersUnreachable"}', value: 1 }
          - { labels: '{alertname="LockgateDeadLetterBacklog",job="DeadLetterBacklog"}', value: 1 }
          - { labels: '{alertname="LockgateMetadataDatabaseUnavailable",job="MetadataDatabaseUnavailable"}', value: 1 }
          - { labels: '{alertname="LockgateBackupOverdue",job="BackupOverdue"}', value: 1 }
          - { labels: '{alertname="LockgateBackupDamaged",job="BackupDamaged"}', value: 1 }
      - expr: *new
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="LockgateNodeUnreachable",job="NodeUnreachable"}', value: 1 }
          - { labels: '{alertname="LockgateGroupPartitionsUnowned",job="GroupPartitionsUnowned"}', value: 1 }
      - expr: *new
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="LockgateNodesNotLive",job="NodesNotLive"}', value: 1 }
          - { labels: '{alertname="LockgatePartitionsUnplaceable",job="PartitionsUnplaceable"}', value: 1 }
          - { labels: '{alertname="LockgateTransactionsOverdue",job="TransactionsOverdue"}', value: 1 }
          - { labels: '{alertname="LockgateTransactionsStuck",job="TransactionsStuck"}', value: 1 }
          - { labels: '{alertname="LockgateReplicationMessagesLost",job="ReplicationMessagesLost"}', value: 1 }
      - expr: *new
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="LockgateDiskFilling",job="DiskFilling"}', value: 1 }
          - { labels: '{alertname="LockgateLimitNearlyReached",job="LimitNearlyReached"}', value: 1 }
          - { labels: '{alertname="LockgateSeriesOmitted",job="SeriesOmitted"}', value: 1 }
          - { labels: '{alertname="LockgateQueueFallingBehind",job="QueueFallingBehind"}', value: 1 }
          - { labels: '{alertname="LockgateGroupFallingBehind",job="GroupFallingBehind"}', value: 1 }
          - { labels: '{alertname="LockgateNodeNotReady",job="NodeNotReady"}', value: 1 }
          - { labels: '{alertname="LockgateCertificateRejected",job="CertificateRejected"}', value: 1 }
          - { labels: '{alertname="LockgateJournalSlow",job="JournalSlow"}', value: 1 }
          - { labels: '{alertname="LockgatePublishesRejected",job="PublishesRejected"}', value: 1 }
          - { labels: '{alertname="LockgateBackpressure",job="Backpressure"}', value: 1 }
      - expr: *new
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="LockgateFrequentElections",job="FrequentElections"}', value: 1 }
      - { expr: *firing, eval_time: 60m }

  - name: a standalone broker needs no public broker, and other jobs' targets are ignored
    interval: 1m
    input_series:
      - { series: 'lockgate_public_brokers{job="j",instance="i"}', values: 0x30 }
      - { series: 'lockgate_peers{job="j",instance="i"}', values: 0x30 }
      - { series: 'lockgate_build_info{job="j",instance="i"}', values: 1x30 }
      - { series: 'up{job="other",instance="i"}', values: 0x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 30m }

  - name: messages lost to an unreachable node raise only that alert
    interval: 1m
    input_series:
      - { series: 'lockgate_peer_messages_lost_total{job="j"}', values: 0+5x10 }
      - { series: 'lockgate_peers{job="j"}', values: 2x10 }
      - { series: 'lockgate_peers_reached{job="j"}', values: 1x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="LockgatePeersUnreachable",job="j"}', value: 1 }]

  - name: a cluster's alert fires once, whichever nodes report it
    interval: 1m
    input_series:
      - { series: 'lockgate_nodes{job="j",instance="a",region="x",state="dead"}', values: 1x10 }
      - { series: 'lockgate_nodes{job="j",instance="a",region="y",state="left"}', values: 1x10 }
      - { series: 'lockgate_nodes{job="j",instance="b",region="x",state="dead"}', values: 1x10 }
    alert_rule_test:
      - alertname: LockgateNodesNotLive
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: j, severity: warning }
            exp_annotations:
              summary: 2 nodes of j are down or drained
              description: See `lockgate cluster status`; start, resume or remove them.

  - name: alerts about groups and queues follow their series to another broker
    interval: 1m
    input_series:
      - { series: 'lockgate_group_lag_seconds{job="group",instance="a"}', values: 400x14 stale }
      - { series: 'lockgate_group_lag_seconds{job="group",instance="b"}', values: _x16 400x5 }
      - { series: 'lockgate_queue_ready_age_seconds{job="queue",instance="a"}', values: 400x14 stale }
      - { series: 'lockgate_queue_ready_age_seconds{job="queue",instance="b"}', values: _x16 400x5 }
      - { series: 'lockgate_queue_failed_total{job="dropped",instance="b"}', values: _x16 20x20 }
      - { series: 'lockgate_queue_failed_total{job="kept",instance="b"}', values: _x16 20x20 }
      - { series: 'lockgate_queue_dead_letters_total{job="kept",instance="b"}', values: _x16 20x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="LockgateGroupFallingBehind",job="group"}', value: 1 }
          - { labels: '{alertname="LockgateQueueFallingBehind",job="queue"}', value: 1 }
          - { labels: '{alertname="LockgateJobsFailed",job="dropped"}', value: 1 }
          - { labels: '{alertname="LockgateDeadLetters",job="kept"}', value: 1 }
      - { expr: *firing, eval_time: 35m }
