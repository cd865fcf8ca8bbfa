# Tests the timing and the texts of alerts.yml: promtool test rules alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: A takeover raises no alert, but a lasting lack of a Master does
    interval: 1m
    input_series:
      - {series: 'cias_master_present{job="cias",instance="a"}', values: 1 0 1 1 0 0 0}
      - {series: 'cias_master_present{job="cias",instance="b"}', values: 1 0 1 0 0 0 0}
    alert_rule_test:
      - {eval_time: 1m, alertname: CiasNoMaster, exp_alerts: []}
      - {eval_time: 5m, alertname: CiasNoMaster, exp_alerts: []}
      - eval_time: 6m
        alertname: CiasNoMaster
        exp_alerts:
          - exp_labels: {job: cias, severity: critical}
            exp_annotations: {summary: "There is no Master, so MooseFS waits. Run `cias doctor`."}

  - name: A dead node is one alert across a change of the Master, and maintenance is none
    interval: 1m
    input_series:
      - {series: 'cias_node_state{job="cias",instance="a",node="c",state="unreachable"}', values: 1 1 1 stale}
      - {series: 'cias_node_state{job="cias",instance="b",node="c",state="unreachable"}', values: _ _ _ 1 1 1}
      - {series: 'cias_node_state{job="cias",instance="b",node="d",state="maintenance"}', values: 1x5}
    alert_rule_test:
      - {eval_time: 4m, alertname: CiasNodeDown, exp_alerts: []}
      - eval_time: 5m
        alertname: CiasNodeDown
        exp_alerts:
          - exp_labels: {job: cias, node: c, state: unreachable, severity: critical}
            exp_annotations: {summary: c is in the state unreachable.}

  - name: MooseFS gets an hour to make its copies
    interval: 1m
    input_series:
      - {series: 'cias_moosefs_undergoal_chunks{job="cias",instance="a"}', values: 700-10x60}
    alert_rule_test:
      - {eval_time: 59m, alertname: CiasChunksUndergoal, exp_alerts: []}
      - eval_time: 60m
        alertname: CiasChunksUndergoal
        exp_alerts:
          - exp_labels: {job: cias, severity: warning}
            exp_annotations: {summary: "Chunks with too few copies: 100."}

  - name: A disk is full below a tenth, and a missing one is not full
    interval: 1m
    input_series:
      - {series: 'cias_disk_size_bytes{job="cias",node="a",mountpoint="/"}', values: 1000x15}
      - {series: 'cias_disk_free_bytes{job="cias",node="a",mountpoint="/"}', values: 50x15}
      - {series: 'cias_disk_size_bytes{job="cias",node="b",mountpoint="/"}', values: 1000x15}
      - {series: 'cias_disk_free_bytes{job="cias",node="b",mountpoint="/"}', values: 100x15}
      - {series: 'cias_disk_size_bytes{job="cias",node="c",mountpoint="/"}', values: 0x15}
      - {series: 'cias_disk_free_bytes{job="cias",node="c",mountpoint="/"}', values: 0x15}
    alert_rule_test:
      - eval_time: 15m
        alertname: CiasDiskFull
        exp_alerts:
          - exp_labels: {job: cias, node: a, mountpoint: /, severity: warning}
            exp_annotations: {summary: / on a has only 5% free.}

  # The tests' clock begins at 0, so these backups were made eight and seven days before that.
  - name: A weekly backup is old after eight days
    interval: 1m
    input_series:
      - {series: 'cias_guest_last_backup_timestamp_seconds{job="cias",vmid="100"}', values: -691200x20}
      - {series: 'cias_guest_last_backup_timestamp_seconds{job="cias",vmid="101"}', values: -604800x20}
    alert_rule_test:
      - eval_time: 20m
        alertname: CiasBackupOld
        exp_alerts:
          - exp_labels: {job: cias, vmid: "100", severity: warning}
            exp_annotations: {summary: The last backup of guest 100 is more than eight days old.}

  - name: The whole cluster is off
    interval: 1m
    input_series:
      - {series: 'cias_info{job="cias",instance="a"}', values: 1 1 stale}
    alert_rule_test:
      - {eval_time: 6m, alertname: CiasNoMetrics, exp_alerts: []}
      - eval_time: 7m
        alertname: CiasNoMetrics
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No node serves its metrics.}
