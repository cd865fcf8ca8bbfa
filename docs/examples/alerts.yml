# Example alert rules for Prometheus. They stay quiet during a takeover or a short reboot.
#
# Copy this file next to prometheus.yml, add one job for each cluster, and reload Prometheus.
# List every node, because the VIP does not answer while there is no Master:
#
#   rule_files: [alerts.yml]
#   scrape_configs:
#     - job_name: cias
#       static_configs:
#         - targets: ["192.168.1.11:8007", "192.168.1.12:8007", "192.168.1.13:8007"]
#
# Unless Prometheus is in status_page.admin_networks, also give the job the token from `cias status`:
#
#       authorization: {credentials: TOKEN}
#
# The query `sum(cias_is_master)` should then give 1, and `cias_guests` must exist.
# If you change the rules, run their tests with `promtool test rules alerts-test.yml`.
groups:
  - name: cias
    rules:
      - alert: CiasNoMetrics
        expr: absent(cias_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No node serves its metrics.

      - alert: CiasNoMaster
        expr: max by (job) (cias_master_present) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: There is no Master, so MooseFS waits. Run `cias doctor`.

      - alert: CiasNoQuorum
        expr: cias_quorum == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Proxmox VE has no quorum on {{ $labels.instance }}."

      # Without the instance in its labels, an alert goes on when another node becomes the Master.
      - alert: CiasNodeDown
        expr: max by (job, node, state) (cias_node_state{state=~"unreachable|failed"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} is in the state {{ $labels.state }}."

      - alert: CiasWitnessDown
        expr: max by (job) (cias_witness_up) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: No node hears the witness.

      - alert: CiasChunksMissing
        expr: max by (job) (cias_moosefs_missing_chunks) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Chunks without a copy: {{ $value }}."

      # MooseFS makes the copies by itself, which takes a while after a node has failed.
      - alert: CiasChunksUndergoal
        expr: max by (job) (cias_moosefs_undergoal_chunks) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Chunks with too few copies: {{ $value }}."

      - alert: CiasMoosefsFull
        expr: min by (job) (cias_moosefs_free_bytes / cias_moosefs_size_bytes) < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "MooseFS has only {{ $value | humanizePercentage }} free."

      - alert: CiasDiskFull
        expr: min by (job, node, mountpoint) (cias_disk_free_bytes / cias_disk_size_bytes) < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.node }} has only {{ $value | humanizePercentage }} free."

      - alert: CiasDiskDown
        expr: max by (job, node, mountpoint) (cias_disk_up) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.node }} is missing or read-only."

      - alert: CiasGuestsFrozen
        expr: max by (job) (cias_guests{state="frozen"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Guests that fencing has frozen: {{ $value }}."

      # For weekly backups. A guest that was never backed up has the time 0, and the next alert.
      - alert: CiasBackupOld
        expr: time() - max by (job, vmid) (cias_guest_last_backup_timestamp_seconds != 0) > 8 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of guest {{ $labels.vmid }} is more than eight days old."

      - alert: CiasNeverBackedUp
        expr: max by (job, vmid) (cias_guest_last_backup_timestamp_seconds) == 0
        for: 8d
        labels: {severity: warning}
        annotations:
          summary: "Guest {{ $labels.vmid }} has had no backup in its first eight days."

      - alert: CiasPromiseFailed
        expr: max by (job, promise) (cias_promise_state{state="failed"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The promise {{ $labels.promise }} is broken. Run `cias doctor`."

      - alert: CiasPromiseAtRisk
        expr: max by (job, promise) (cias_promise_state{state=~"warning|unknown"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The promise {{ $labels.promise }} is at risk, or not known. Run `cias doctor`."

      - alert: CiasFindings
        expr: max by (job) (sum by (job, instance) (cias_findings)) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Findings on the status page: {{ $value }}. Run `cias doctor`."

      - alert: CiasStaleData
        expr: cias_source_stale == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} is stale on {{ $labels.instance }}."
