# Alert rules for Lockgate; docs/reference/metrics.md explains the conditions. Scrape all nodes of a cluster in one job.
# Memory needs rules from your host monitoring.
groups:
  - name: lockgate-critical
    rules:
      - alert: LockgateJournalFailed
        expr: lockgate_journal_poisoned > 0
        labels: { severity: critical }
        annotations:
          summary: A journal on {{ $labels.instance }} has failed and rejects writes
          description: Check the device and restart the broker once, or replace the disk.
      - alert: LockgateJournalStalled
        expr: lockgate_journal_stalled > 0
        labels: { severity: critical }
        annotations:
          summary: A journal write on {{ $labels.instance }} is stalled
          description: Check the device. Stop the broker with SIGKILL, because a graceful shutdown waits for the write.
      - alert: LockgateDiskFull
        expr: lockgate_disk_full > 0
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} is full
          description: Shorten retention, delete a topic or enlarge the disk.
      - alert: LockgateGrowthStopped
        expr: lockgate_disk_growth_stopped > 0
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} has no space for any topic to grow
          description: "`lockgate cluster status` names the largest topics. Delete data or enlarge the disk."
      - alert: LockgateJournalAtLimit
        expr: lockgate_journal_at_bound > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects publishes at its journal size limit"
          description: Find the partition that pins the journal, or raise journal.max_bytes.
      - alert: LockgateReplicasFailed
        expr: lockgate_partitions_failed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are offline"
          description: Read /v1/system/ready and `lockgate topic describe` before deleting anything.
      - alert: LockgatePartitionsLeaderless
        expr: lockgate_partitions_leaderless > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions on {{ $labels.instance }} have no leader"
          description: Bring back the brokers that `lockgate node list` shows as down, or recover the cluster.
      - alert: LockgateCatalogLeaderless
        expr: lockgate_catalog_leaderless > 0
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no catalog leader"
          description: Metadata changes fail. Bring back a majority of the voters, or recover the cluster.
      - alert: LockgateNoPublicBroker
        expr: max by (job) (lockgate_public_brokers) == 0 and on (job) max by (job) (lockgate_peers) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no public broker"
          description: Clients cannot reach the cluster. Start or resume a public broker.
      - alert: LockgateDataSetAside
        expr: lockgate_replicas_set_aside > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has acknowledged data that the cluster may have lost"
          description: Other replicas were rolled back. Save it with `lockgate storage export`.
      - alert: LockgateMetadataDatabaseInconsistent
        expr: lockgate_metadata_database_inconsistent > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects the contents of the metadata database"
          description: The database lost rows, is damaged or needs an import. The controller's log gives the remedy.

  - name: lockgate-warning
    rules:
      - alert: LockgateNodeUnreachable
        expr: up == 0 and on (job, instance) max_over_time(lockgate_build_info[1d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: Check the node, its admin port and the scrape's token.
      - alert: LockgateNodeNotReady
        expr: lockgate_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: /v1/system/ready gives the reason.
      - alert: LockgateNodeFailed
        expr: sum by (job) (increase(lockgate_node_transitions_total{from="live",to="dead"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A node of {{ $labels.job }} failed or was cut off
          description: Find it with `lockgate cluster status`; restart or remove it.
      - alert: LockgateNodesNotLive
        expr: max by (job) (sum by (job, instance) (lockgate_nodes{state!="live"})) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} are down or drained"
          description: See `lockgate cluster status`; start, resume or remove them.
      - alert: LockgateHeartbeatOverdue
        expr: lockgate_node_heartbeat_age_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The catalog leader {{ $labels.instance }} is not expiring silent nodes
          description: Check its disk and log. The rule's threshold must exceed three times cluster.node_timeout.
      - alert: LockgateRegistrationRejected
        expr: increase(lockgate_node_registrations_total{outcome="rejected"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: A node cannot join {{ $labels.job }}
          description: That node's log gives the reason.
      - alert: LockgateReplicasLagging
        expr: lockgate_replicas_lagging > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} followers of {{ $labels.instance }} are unresponsive or behind"
          description: One more failure may cost a majority. Bring back the broker, or wait for it to catch up.
      - alert: LockgatePartitionsUnderReplicated
        expr: max by (job) (lockgate_partitions_under_replicated) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} are under-replicated"
          description: Bring back the node, or remove it to rebuild its replicas now. `lockgate cluster status` names a running node that lags.
      - alert: LockgatePartitionsUnplaceable
        expr: max by (job) (lockgate_partitions_unplaceable) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} cannot be placed"
          description: "`lockgate cluster status` gives the reason."
      - alert: LockgateMetadataStale
        expr: lockgate_view_age_seconds > 30
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} serves from stale metadata"
          description: Check its link to the catalog leader.
      - alert: LockgatePeersUnreachable
        expr: lockgate_peers - lockgate_peers_reached > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} nodes"
          description: Run `lockgate node list` against this node.
      - alert: LockgateReplicationMessagesLost
        expr: rate(lockgate_peer_messages_lost_total[2m]) > 0 and lockgate_peers_reached == lockgate_peers
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops replication messages although it reaches all nodes"
          description: Check the network and the followers' disks.
      - alert: LockgateFrequentElections
        expr: sum by (job) (rate(lockgate_elections_won_total[5m])) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} keeps electing leaders"
          description: Unless nodes are restarting or replicas are moving, look for machine pauses and network delay.
      - alert: LockgateForwardingRejected
        expr: increase(lockgate_forward_rejections_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests at the routing limit {{ $labels.limit }}"
          description: Raise the routing setting, or add public brokers.
      - alert: LockgateDeadLetterBacklog
        expr: lockgate_work_messages{state="dead"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} dead messages on {{ $labels.instance }} cannot be dead-lettered"
          description: "`lockgate queue stats` gives the reason; create the dead-letter topic or make space in it."
      - alert: LockgateGroupPartitionsUnowned
        expr: lockgate_group_unowned_partitions > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A consumer on {{ $labels.instance }} does not release a revoked partition
          description: Find it with `lockgate group describe`, and restart it.
      # The ranges bridge the gap while a series moves to another broker.
      - alert: LockgateGroupFallingBehind
        expr: max by (job, group, topic) (last_over_time(lockgate_group_lag_seconds[2m])) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Group {{ $labels.group }} is more than 5 minutes behind in {{ $labels.topic }}
          description: See `lockgate group describe`; start or add consumers, or delete a group that is no longer used.
      - alert: LockgateTransactionsOverdue
        expr: max by (job, topic) (last_over_time(lockgate_transactions_overdue[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A Kafka transaction in {{ $labels.topic }} is past its timeout, and holds up readers
          description: See `lockgate transaction list`; restore its coordinator, or abort it if it is orphaned.
      - alert: LockgateTransactionsStuck
        expr: max by (job) (last_over_time(lockgate_transactions_stuck[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A coordinator cannot finish a Kafka transaction, so its producer cannot start another
          description: See `lockgate transaction list`, and restore the partition that its error names.
      - alert: LockgateQueueFallingBehind
        expr: max by (job, group, topic) (last_over_time(lockgate_queue_ready_age_seconds[2m])) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Messages in {{ $labels.topic }} wait more than 5 minutes for work group {{ $labels.group }}
          description: See `lockgate queue stats` for the reason; start or add workers.
      # On a new leader, a counter can be above 0 in its first sample, which increase() does not count.
      - alert: LockgateDeadLetters
        expr: >-
          sum by (job, group, topic) (
            increase(lockgate_queue_dead_letters_total[10m]) > 0
            or (lockgate_queue_dead_letters_total > 0
              unless last_over_time(lockgate_queue_dead_letters_total[1h] offset 10m)))
        labels: { severity: warning }
        annotations:
          summary: Work group {{ $labels.group }} of {{ $labels.topic }} has new dead letters
          description: Read their errors in the dashboard, fix the cause, and redrive them.
      - alert: LockgateJobsFailed
        expr: >-
          sum by (job, group, topic) (
            increase(lockgate_queue_failed_total[10m]) > 0
            or (lockgate_queue_failed_total > 0
              unless last_over_time(lockgate_queue_failed_total[1h] offset 10m)))
          unless on (job, group, topic) ALERTS{alertname="LockgateDeadLetters"}
        labels: { severity: warning }
        annotations:
          summary: Messages of work group {{ $labels.group }} of {{ $labels.topic }} have failed permanently
          description: See the workers' logs, and set the queue's dead_letter to keep such messages.
      - alert: LockgateSeriesOmitted
        expr: lockgate_metrics_omitted_series > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The lag and queue metrics of {{ $labels.instance }} leave out some groups
          description: Delete unused groups, or raise metrics.max_series.
      - alert: LockgateLimitNearlyReached
        expr: lockgate_limit_used_percent >= 80
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value }}% of the limit {{ $labels.limit }}"
          description: "`lockgate cluster status` names the remedy. At the limit, new items are refused."
      - alert: LockgateTopicsStopped
        expr: lockgate_disk_stopped_topics > 0
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} has no space for {{ $value }} topics to grow
          description: "`lockgate cluster status` names them. Consume or delete their data, or enlarge the disk."
      - alert: LockgateDiskFilling
        expr: lockgate_volume_free_bytes < 0.15 * lockgate_volume_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The data volume of {{ $labels.instance }} is more than 85% full
          description: Shorten retention or enlarge the disk.
      - alert: LockgateSegmentSyncFailed
        expr: lockgate_partitions_unsynced > 0
        labels: { severity: warning }
        annotations:
          summary: A segment sync failed on {{ $labels.instance }}
          description: Check the device, then restart the broker once.
      - alert: LockgateClockSkewed
        expr: lockgate_clock_skew_seconds > 60
        labels: { severity: warning }
        annotations:
          summary: A partition's time on {{ $labels.instance }} is far from the wall clock
          description: Check the clocks of all brokers.
      - alert: LockgateSegmentDamaged
        expr: lockgate_scrub_damaged_places > 0
        labels: { severity: warning }
        annotations:
          summary: A sealed segment on {{ $labels.instance }} is damaged
          description: Check the device, and copy what is readable.
      - alert: LockgateJournalDamaged
        expr: lockgate_recovery_findings{kind="damage"} > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found corrupt journal data at startup"
          description: Check the device; the log names the file.
      - alert: LockgateFileOperationsFailing
        expr: increase(lockgate_file_failures_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: File operations fail on {{ $labels.instance }}
          description: The log names the file and the error.
      - alert: LockgateJournalSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(lockgate_journal_write_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Journal writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} at p99
          description: Check the device and its other users.
      - alert: LockgatePublishesRejected
        expr: rate(lockgate_publish_refused_total[2m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps rejecting publishes"
          description: Check the clients' errors.
      - alert: LockgateBackpressure
        expr: lockgate_connections_paused > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has paused {{ $value }} connections"
          description: The log names the limit.
      - alert: LockgateConnectionsRejected
        expr: increase(lockgate_connections_refused_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects clients at its connection limit"
          description: Raise limits.connections_per_shard.
      - alert: LockgateAcceptsFailing
        expr: increase(lockgate_accept_failures_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks file descriptors or memory for new connections"
          description: Raise the process's limits.
      - alert: LockgateCertificateExpiring
        expr: lockgate_certificate_expires_at_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The client port's certificate on {{ $labels.instance }} expires within 14 days
          description: Renew it; no restart is needed.
      - alert: LockgateCertificateRejected
        expr: increase(lockgate_handshakes_failed_total{reason="certificate"}[5m]) > 20
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Clients keep rejecting the certificate of {{ $labels.instance }}
          description: Make the load balancer and every client trust its CA, and check its names.
      - alert: LockgatePeerCertificateExpiring
        expr: lockgate_peer_certificate_expires_at_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The peer certificate on {{ $labels.instance }} expires within 14 days
          description: Renew it; no restart is needed.
      - alert: LockgateAdminCertificateExpiring
        expr: lockgate_admin_certificate_expires_at_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The admin port's certificate on {{ $labels.instance }} expires within 14 days
          description: Renew it; no restart is needed.
      - alert: LockgateMetadataDatabaseUnavailable
        expr: lockgate_metadata_database_unavailable > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use the metadata database"
          description: Its log gives the reason. Metadata changes fail while no controller can use the database.
      - alert: LockgateBackupOverdue
        expr: max by (job) (lockgate_backup_overdue) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has no recent backup"
          description: "`lockgate backup status` shows the last backup point, and what delays the next."
      - alert: LockgateBackupDamaged
        expr: max by (job) (lockgate_backup_lost_objects) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has backup points that cannot be restored whole"
          description: "`lockgate backup list` marks them, and `lockgate backup status` names a lost object."

  - name: lockgate-info
    rules:
      - alert: LockgateInternalErrors
        expr: increase(lockgate_internal_errors_total[30m]) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} returned internal errors"
          description: Report this as a bug, with the log.
