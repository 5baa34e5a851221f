# Prometheus alert rules. Scrape each cluster as one job, with "squall" in its name.
groups:
  - name: squall
    rules:
      - alert: SquallNodeDown
        expr: up{job=~".*squall.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: "Check its process, its log and the network."
      # A standby that is only cut off raises SquallStandbyLags.
      - alert: SquallNoLeader
        expr: >-
          squall_raft_has_leader == 0
          unless (squall_standby == 1 and on (job) squall_raft_is_leader == 1)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "Start the stopped nodes, or repair the network."
      # Group 0 is the root. Without a split, SquallNoLeader and SquallNodeLags cover it.
      # If all replicas of a partition are down, only the root's leader has a sample for it.
      - alert: SquallPartitionWithoutLeader
        expr: >-
          (max by (job, group) (squall_partition_is_leader) == 0
          and on (job) squall_partitions > 1)
          or max by (job, group) (squall_partition_replicas_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.job }} has no leader"
          description: "Start the stopped nodes, and run `kvctl doctor`."
      - alert: SquallPartitionLags
        expr: >-
          max by (job, group) (squall_partition_commit_index{group!="0"} offset 2m)
          > on (job, group) group_right () squall_partition_applied_index
          unless squall_partition_is_joining == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is over 2 minutes behind in group {{ $labels.group }}"
          description: "Check the node's disk, cores and network."
      - alert: SquallUnansweredCommands
        expr: >-
          rate(squall_unanswered_commands_total[5m]) > 0.01 * rate(squall_store_commands_total[5m])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails or delays over 1 % of its commands"
          description: "`kvctl doctor` names the cause."
      - alert: SquallFrequentElections
        expr: changes(squall_raft_term[15m]) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sees frequent elections"
          description: "Check the hosts for overload, or raise election_timeout_ms."
      - alert: SquallNodeLags
        expr: >-
          max by (job) (squall_raft_commit_index offset 2m)
          > on (job) group_right () squall_raft_applied_index
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is over 2 minutes behind"
          description: "Check the node's disk and network."
      - alert: SquallDiskFull
        expr: squall_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has a full disk"
          description: "Free space, or delete keys and run `kvctl compact`."
      - alert: SquallDiskLow
        expr: squall_disk_free_bytes < squall_store_bytes + 2 ^ 30
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has little free disk space"
          description: "A snapshot needs about as much as the data."
      - alert: SquallSlowDisk
        expr: histogram_quantile(0.99, rate(squall_write_seconds_bucket{stage="wal"}[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs over 100 ms for 1 % of its syncs"
          description: "Give the node an SSD of its own."
      - alert: SquallDamagedFiles
        expr: increase(squall_damaged_files_total[1h]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged files"
          description: "The node repairs them. Replace the disk if this repeats."
      - alert: SquallNodesRefused
        expr: squall_refused_nodes > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses nodes that started from another state"
          description: "Delete no data yet. `kvctl doctor` shows the cause and the remedy."
      - alert: SquallReplicasDiffer
        expr: squall_replicas_differ == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} finds replicas that differ and are not repaired"
          description: "`kvctl doctor` gives the remedy."
      - alert: SquallReplicaRepaired
        expr: squall_replica_repaired == 1 and squall_uptime_seconds < 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} differed from the majority, and replaced its data"
          description: "Test the host's memory, and report this with the logs."
      - alert: SquallCertificateExpires
        expr: (squall_certificate_expiry_seconds > 0) - time() < 30 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a certificate that is valid for less than 30 days"
          description: "Renew tls_certificate. The node reloads the file."
      - alert: SquallCaCertificateExpires
        expr: (squall_ca_certificate_expiry_seconds > 0) - time() < 30 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a CA certificate that is valid for less than 30 days"
          description: "Renew tls_ca_certificate. The node reloads the file."
      - alert: SquallAuditLog
        expr: squall_audit_failing == 1 or increase(squall_audit_lost_lines_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log, or has lost lines"
          description: "The node's log names the cause. Free space in audit_dir."
      - alert: SquallCommandPanics
        expr: increase(squall_command_panics_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A command has panicked on {{ $labels.instance }}"
          description: "The node's log names it. Check its keys, and report the bug."
      - alert: SquallMemoryLimit
        expr: squall_store_bytes > 0.9 * (squall_memory_limit_bytes > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of its memory limit"
          description: "Delete keys, raise the limit, or set maxmemory-policy."
      - alert: SquallColdReadsFail
        expr: increase(squall_tier_failed_reads_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged or unreadable cold values"
          description: "It fetches the data from a peer. Replace the disk if this recurs."
      - alert: SquallWritesWaitForSnapshots
        expr: rate(squall_tier_write_delay_seconds_total[5m]) > 0.01
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} delays writes, because its disk lags"
          description: "Give the node a faster or larger disk, or add nodes."
      - alert: SquallReadOnly
        expr: squall_read_only == 1 and squall_raft_is_leader == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} leads a read-only cluster"
          description: "Unless its clients have moved, run `CONFIG SET read-only no`."
      - alert: SquallClockOff
        expr: abs(squall_clock_offset_seconds) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a wrong clock"
          description: "Check NTP on its host."
      # The lowest age counts, because a node that the reports do not reach keeps an old one.
      - alert: SquallArchiveOld
        expr: >-
          min by (job, location) (squall_archive_age_seconds)
          > max by (job, location) (squall_archive_age_limit_seconds)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.location }} has had no backup for {{ $value | humanizeDuration }}"
          description: >-
            `kvctl doctor` names the cause. If the archive was ended on purpose, run
            `kvctl backup forget`.
      - alert: SquallArchiveFailing
        expr: max by (job, location) (squall_archive_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The backup process of {{ $labels.location }} reports a failure"
          description: "`kvctl doctor` shows it."
      # Both the leader and the standby node report the lag, so one of them suffices.
      - alert: SquallStandbyLags
        expr: max by (job, site, node) (squall_standby_lag_seconds) > 10
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Standby node {{ $labels.node }} is {{ $value | humanizeDuration }} behind"
          description: "Check the node, and the link to the site {{ $labels.site }}."
      - alert: SquallVotersDependOnOneSite
        expr: >-
          min by (job) (max without (site) (squall_site_voters)
          / sum without (site) (squall_site_voters)) >= 0.5 < 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The voters are at several sites, but the loss of one stops the cluster"
          description: "Use three sites, or keep all voters at one and make the other a standby."
      # The root's leader exports what follows. `max by (job)` lets an alert outlast an election.
      - alert: SquallReplicasMissing
        expr: >-
          max by (job, group) (squall_partition_replicas_wanted - squall_partition_replicas_up) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Partition {{ $labels.group }} lacks {{ $value }} of its replicas"
          description: "Start the stopped nodes. If one is gone for good, run `kvctl node remove`."
      - alert: SquallBalanceStuck
        expr: max by (job) (squall_balance_stalled_seconds unless squall_balance_paused == 1) > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The balancer has made no progress for {{ $value | humanizeDuration }}"
          description: "`kvctl balance plan` shows the steps and the obstacles."
      - alert: SquallBalancePaused
        expr: max by (job) (squall_balance_paused) == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The balancer of {{ $labels.job }} is paused, and replaces no lost replica"
          description: "Run `kvctl balance resume`."
      - alert: SquallNodeNotForgotten
        expr: max by (job, state) (squall_nodes{state=~"lost|drained"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} still has {{ $labels.state }} members: {{ $value }}"
          description: "`kvctl doctor` names them. Remove each with `kvctl node remove`."
      - alert: SquallPartitionsDependOnOneRack
        expr: max by (job) (squall_rack_dependent_partitions) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Partitions that the loss of one rack would stop: {{ $value }}"
          description: "`kvctl doctor` names them. Add a node in another rack."
      - alert: SquallClusterMemoryLimit
        expr: max by (job) (squall_cluster_bytes / (squall_cluster_memory_limit_bytes > 0)) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The partitions of {{ $labels.job }} together use over 90 % of maxmemory"
          description: "Delete keys, raise maxmemory, or set maxmemory-policy."
      # The writes to each partition of a divided database, at any node that has led it.
      - record: squall:partition_writes:rate5m
        expr: >-
          sum by (job, group) (rate(squall_partition_writes_total[5m]))
          * on (job, group) group_left (database)
          max by (job, group, database) (squall_partition_database)
      # With w of the database's W writes in n partitions: w > 3 (W - w) / (n - 1).
      - alert: SquallHotPartition
        expr: >-
          squall:partition_writes:rate5m > 100
          > on (job, database) group_left ()
          3 * sum by (job, database) (squall:partition_writes:rate5m)
          / (count by (job, database) (squall:partition_writes:rate5m) + 2)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            Partition {{ $labels.group }} has three times the writes of the others in database
            {{ $labels.database }}
          description: "Look for a hot key, or for a hash tag that many keys share."
