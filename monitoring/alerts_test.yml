# For `promtool test rules`.
rule_files: [alerts.yml]
tests:
  # Every alert about a node fires for the bad one, and none for the good one.
  - interval: 1m
    input_series:
      - series: up{job="squall",instance="good"}
        values: "1x30"
      - series: up{job="squall",instance="bad"}
        values: "0x30"
      - series: squall_raft_has_leader{job="squall",instance="good"}
        values: "1x30"
      - series: squall_raft_has_leader{job="squall",instance="bad"}
        values: "0x30"
      - series: squall_store_commands_total{job="squall",instance="good"}
        values: "0+1000x30"
      - series: squall_store_commands_total{job="squall",instance="bad"}
        values: "0+1000x30"
      - series: squall_unanswered_commands_total{job="squall",instance="good"}
        values: "0+1x30"
      - series: squall_unanswered_commands_total{job="squall",instance="bad"}
        values: "0+50x30"
      - series: squall_raft_term{job="squall",instance="good"}
        values: "2x30"
      - series: squall_raft_term{job="squall",instance="bad"}
        values: "2+1x30"
      - series: squall_raft_commit_index{job="squall",instance="good"}
        values: "0+900x30"
      - series: squall_raft_commit_index{job="squall",instance="bad"}
        values: "0x30"
      - series: squall_raft_applied_index{job="squall",instance="good"}
        values: "0+900x30"
      - series: squall_raft_applied_index{job="squall",instance="bad"}
        values: "0x30"
      - series: squall_disk_full{job="squall",instance="good"}
        values: "0x30"
      - series: squall_disk_full{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_disk_free_bytes{job="squall",instance="good"}
        values: "9000000000x30"
      - series: squall_disk_free_bytes{job="squall",instance="bad"}
        values: "1000x30"
      - series: squall_store_bytes{job="squall",instance="good"}
        values: "95x30"
      - series: squall_store_bytes{job="squall",instance="bad"}
        values: "95x30"
      - series: squall_certificate_expiry_seconds{job="squall",instance="good"}
        values: "0x30"
      - series: squall_certificate_expiry_seconds{job="squall",instance="bad"}
        values: "86400x30"
      - series: squall_ca_certificate_expiry_seconds{job="squall",instance="good"}
        values: "9000000x30"
      - series: squall_ca_certificate_expiry_seconds{job="squall",instance="bad"}
        values: "60x30"
      - series: squall_memory_limit_bytes{job="squall",instance="good"}
        values: "0x30"
      - series: squall_memory_limit_bytes{job="squall",instance="bad"}
        values: "100x30"
      - series: squall_damaged_files_total{job="squall",instance="good"}
        values: "0x30"
      - series: squall_damaged_files_total{job="squall",instance="bad"}
        values: "0+1x30"
      - series: squall_read_only{job="squall",instance="good"}
        values: "0x30"
      - series: squall_read_only{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_raft_is_leader{job="squall",instance="good"}
        values: "1x30"
      - series: squall_raft_is_leader{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_refused_nodes{job="squall",instance="good"}
        values: "0x30"
      - series: squall_refused_nodes{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_replicas_differ{job="squall",instance="good"}
        values: "0x30"
      - series: squall_replicas_differ{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_replica_repaired{job="squall",instance="good"}
        values: "1x30"
      - series: squall_replica_repaired{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_uptime_seconds{job="squall",instance="good"}
        values: "3600+60x30"
      - series: squall_uptime_seconds{job="squall",instance="bad"}
        values: "0+60x30"
      - series: squall_audit_failing{job="squall",instance="good"}
        values: "0x30"
      - series: squall_audit_failing{job="squall",instance="bad"}
        values: "1x30"
      - series: squall_command_panics_total{job="squall",instance="good"}
        values: "0x30"
      - series: squall_command_panics_total{job="squall",instance="bad"}
        values: "0+1x30"
      - series: squall_clock_offset_seconds{job="squall",instance="good"}
        values: "0x30"
      - series: squall_clock_offset_seconds{job="squall",instance="bad"}
        values: "-5x30"
      - series: squall_write_seconds_bucket{job="squall",instance="good",stage="wal",le="0.01"}
        values: "0+9x30"
      - series: squall_write_seconds_bucket{job="squall",instance="bad",stage="wal",le="0.01"}
        values: "0x30"
      - series: squall_write_seconds_bucket{job="squall",instance="good",stage="wal",le="1"}
        values: "0+9x30"
      - series: squall_write_seconds_bucket{job="squall",instance="bad",stage="wal",le="1"}
        values: "0+9x30"
      - series: squall_write_seconds_bucket{job="squall",instance="good",stage="wal",le="+Inf"}
        values: "0+9x30"
      - series: squall_write_seconds_bucket{job="squall",instance="bad",stage="wal",le="+Inf"}
        values: "0+9x30"
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{ labels: '{instance="bad"}', value: 19 }]

  # Node 2 gets no reports of the good archive. Another is taking its first snapshot.
  - interval: 1m
    input_series:
      - series: squall_archive_age_seconds{job="squall",instance="1",location="good"}
        values: "5x30"
      - series: squall_archive_age_limit_seconds{job="squall",instance="1",location="good"}
        values: "90x30"
      - series: squall_archive_failing{job="squall",instance="1",location="good"}
        values: "0x30"
      - series: squall_archive_age_seconds{job="squall",instance="2",location="good"}
        values: "0+60x30"
      - series: squall_archive_age_limit_seconds{job="squall",instance="2",location="good"}
        values: "90x30"
      - series: squall_archive_age_seconds{job="squall",instance="1",location="first"}
        values: "0+60x30"
      - series: squall_archive_age_limit_seconds{job="squall",instance="1",location="first"}
        values: "21600x30"
      - series: squall_archive_age_seconds{job="squall",instance="1",location="dead"}
        values: "0+60x30"
      - series: squall_archive_age_limit_seconds{job="squall",instance="1",location="dead"}
        values: "90x30"
      - series: squall_archive_age_seconds{job="squall",instance="1",location="denied"}
        values: "5x30"
      - series: squall_archive_age_limit_seconds{job="squall",instance="1",location="denied"}
        values: "90x30"
      - series: squall_archive_failing{job="squall",instance="1",location="denied"}
        values: "1x30"
    promql_expr_test:
      - expr: count by (alertname, location) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallArchiveOld",location="dead"}', value: 1 }
          - { labels: '{alertname="SquallArchiveFailing",location="denied"}', value: 1 }

  # Clusters with a standby that is well, cut off or alone, and with voters at two and three sites.
  - interval: 1m
    input_series:
      - series: squall_raft_has_leader{job="cut",instance="1"}
        values: "1x30"
      - series: squall_raft_is_leader{job="cut",instance="1"}
        values: "1x30"
      - series: squall_standby{job="cut",instance="1"}
        values: "0x30"
      - series: squall_raft_has_leader{job="cut",instance="4"}
        values: "0x30"
      - series: squall_raft_is_leader{job="cut",instance="4"}
        values: "0x30"
      - series: squall_standby{job="cut",instance="4"}
        values: "1x30"
      - series: squall_raft_has_leader{job="lost",instance="4"}
        values: "0x30"
      - series: squall_raft_is_leader{job="lost",instance="4"}
        values: "0x30"
      - series: squall_standby{job="lost",instance="4"}
        values: "1x30"
      - series: squall_standby_lag_seconds{job="cut",instance="1",node="4",site="west"}
        values: "0+60x30"
      - series: squall_standby_lag_seconds{job="good",instance="1",node="4",site="west"}
        values: "0.9x30"
      - series: squall_site_voters{job="good",instance="1",site="a"}
        values: "3x30"
      - series: squall_site_voters{job="two",instance="1",site="a"}
        values: "2x30"
      - series: squall_site_voters{job="two",instance="1",site="b"}
        values: "1x30"
      - series: squall_site_voters{job="three",instance="1",site="a"}
        values: "2x30"
      - series: squall_site_voters{job="three",instance="1",site="b"}
        values: "2x30"
      - series: squall_site_voters{job="three",instance="1",site="c"}
        values: "1x30"
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallStandbyLags",job="cut"}', value: 1 }
          - { labels: '{alertname="SquallNoLeader",job="lost"}', value: 1 }
          - { labels: '{alertname="SquallVotersDependOnOneSite",job="two"}', value: 1 }

  # Group 1 is well, group 2 has no leader, and node 2 lags in group 3. Cluster "one" has no split.
  - interval: 1m
    input_series:
      - series: squall_partitions{job="split",instance="1"}
        values: "3x30"
      - series: squall_partitions{job="one",instance="1"}
        values: "1x30"
      - series: squall_partition_is_leader{job="one",instance="1",group="0"}
        values: "0x30"
      - series: squall_partition_is_leader{job="split",instance="1",group="1"}
        values: "1x30"
      - series: squall_partition_is_leader{job="split",instance="2",group="1"}
        values: "0x30"
      - series: squall_partition_is_leader{job="split",instance="1",group="2"}
        values: "0x30"
      - series: squall_partition_is_leader{job="split",instance="2",group="2"}
        values: "0x30"
      - series: squall_partition_commit_index{job="split",instance="1",group="1"}
        values: "0+900x30"
      - series: squall_partition_commit_index{job="split",instance="1",group="3"}
        values: "0+900x30"
      - series: squall_partition_applied_index{job="split",instance="2",group="1"}
        values: "0+900x30"
      - series: squall_partition_applied_index{job="split",instance="2",group="3"}
        values: "0x30"
    promql_expr_test:
      - expr: count by (alertname, job, group) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallPartitionWithoutLeader",job="split",group="2"}', value: 1 }
          - { labels: '{alertname="SquallPartitionLags",job="split",group="3"}', value: 1 }

  # Node 2 receives group 1 for half an hour. Group 2 lacks a replica, and group 3 all of them.
  - interval: 1m
    input_series:
      - series: squall_partition_commit_index{job="squall",instance="1",group="1"}
        values: "0+900x30"
      - series: squall_partition_applied_index{job="squall",instance="2",group="1"}
        values: "0x30"
      - series: squall_partition_is_joining{job="squall",instance="2",group="1"}
        values: "1x30"
      - series: squall_partition_replicas_wanted{job="squall",instance="1",group="1"}
        values: "3x30"
      - series: squall_partition_replicas_up{job="squall",instance="1",group="1"}
        values: "4x30"
      - series: squall_partition_replicas_wanted{job="squall",instance="1",group="2"}
        values: "3x30"
      - series: squall_partition_replicas_up{job="squall",instance="1",group="2"}
        values: "2x30"
      - series: squall_partition_replicas_wanted{job="squall",instance="1",group="3"}
        values: "3x30"
      - series: squall_partition_replicas_up{job="squall",instance="1",group="3"}
        values: "0x30"
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallReplicasMissing",group="2"}', value: 1 }
          - { labels: '{alertname="SquallReplicasMissing",group="3"}', value: 1 }
          - { labels: '{alertname="SquallPartitionWithoutLeader",group="3"}', value: 1 }

  # Cluster "good" is busy with a drain. In "paused", the root's leader changes after 40 minutes.
  - interval: 1m
    input_series:
      - series: squall_balance_stalled_seconds{job="good",instance="1"}
        values: "20x70"
      - series: squall_balance_paused{job="good",instance="1"}
        values: "0x70"
      - series: squall_nodes{job="good",instance="1",state="draining"}
        values: "1x70"
      - series: squall_nodes{job="good",instance="1",state="lost"}
        values: "0x70"
      - series: squall_rack_dependent_partitions{job="good",instance="1"}
        values: "0x70"
      - series: squall_cluster_bytes{job="good",instance="1"}
        values: "95x70"
      - series: squall_cluster_memory_limit_bytes{job="good",instance="1"}
        values: "0x70"
      - series: squall_balance_stalled_seconds{job="bad",instance="1"}
        values: "0+60x70"
      - series: squall_balance_paused{job="bad",instance="1"}
        values: "0x70"
      - series: squall_nodes{job="bad",instance="1",state="lost"}
        values: "1x70"
      - series: squall_nodes{job="drained",instance="1",state="drained"}
        values: "1x70"
      - series: squall_rack_dependent_partitions{job="bad",instance="1"}
        values: "2x70"
      - series: squall_cluster_bytes{job="bad",instance="1"}
        values: "95x70"
      - series: squall_cluster_memory_limit_bytes{job="bad",instance="1"}
        values: "100x70"
      - series: squall_balance_paused{job="paused",instance="1"}
        values: "1x39 stale"
      - series: squall_balance_paused{job="paused",instance="2"}
        values: "_x40 1x30"
      - series: squall_balance_stalled_seconds{job="paused",instance="2"}
        values: "_x40 0+60x30"
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="SquallBalanceStuck",job="bad"}', value: 1 }
          - { labels: '{alertname="SquallNodeNotForgotten",job="bad"}', value: 1 }
          - { labels: '{alertname="SquallNodeNotForgotten",job="drained"}', value: 1 }
          - { labels: '{alertname="SquallPartitionsDependOnOneRack",job="bad"}', value: 1 }
          - { labels: '{alertname="SquallClusterMemoryLimit",job="bad"}', value: 1 }
          - { labels: '{alertname="SquallBalancePaused",job="paused"}', value: 1 }

  # Each partition has another leader. Only group 1 is hot: 4 stays below three times the writes of
  # 5, 6 has few writes, and 8 has a whole database.
  - interval: 1m
    input_series:
      - series: squall_partition_database{job="squall",instance="1",group="1",database="0"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="1",group="1"}
        values: "0+18600x30"
      - series: squall_partition_database{job="squall",instance="1",group="2",database="0"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="2",group="2"}
        values: "0+6000x30"
      - series: squall_partition_database{job="squall",instance="1",group="3",database="0"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="3",group="3"}
        values: "0+6000x30"
      - series: squall_partition_database{job="squall",instance="1",group="4",database="1"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="1",group="4"}
        values: "0+17400x30"
      - series: squall_partition_database{job="squall",instance="1",group="5",database="1"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="2",group="5"}
        values: "0+6000x30"
      - series: squall_partition_database{job="squall",instance="1",group="6",database="2"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="1",group="6"}
        values: "0+5400x30"
      - series: squall_partition_database{job="squall",instance="1",group="7",database="2"}
        values: "1x30"
      - series: squall_partition_writes_total{job="squall",instance="2",group="7"}
        values: "0+0x30"
      - series: squall_partition_writes_total{job="squall",instance="3",group="8"}
        values: "0+900000x30"
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallHotPartition",group="1"}', value: 1 }

  # Only node 1 has a failed read, and delays that last. Node 2 delays writes for 5 minutes.
  - interval: 1m
    input_series:
      - series: squall_tier_failed_reads_total{job="squall",instance="1"}
        values: "0x10 1x20"
      - series: squall_tier_failed_reads_total{job="squall",instance="2"}
        values: "0x30"
      - series: squall_tier_write_delay_seconds_total{job="squall",instance="1"}
        values: "0+6x30"
      - series: squall_tier_write_delay_seconds_total{job="squall",instance="2"}
        values: "0x24 0+60x5"
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="SquallColdReadsFail",instance="1"}', value: 1 }
          - { labels: '{alertname="SquallWritesWaitForSnapshots",instance="1"}', value: 1 }
