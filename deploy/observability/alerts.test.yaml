# `promtool test rules deploy/observability/alerts.test.yaml`: each alert fires when it should, and not before.
rule_files: [alerts.yaml]
evaluation_interval: 15s
tests:
  - name: a cluster that is well, with a replica and a broker node that have just started
    interval: 15s
    input_series:
      - {series: 'up{job="revoq-control", instance="a"}', values: 1x40}
      - {series: 'up{job="revoq-broker", instance="m"}', values: 1x40}
      - {series: 'revoq_control_members{instance="a"}', values: 3x40}
      - {series: 'revoq_control_ready{instance="a"}', values: 1x40}
      - {series: 'revoq_control_ready{instance="b"}', values: 1x40}
      - {series: 'revoq_control_ready{instance="c"}', values: 0x4 1x36}
      - {series: 'revoq_control_differing_replicas{instance="a"}', values: 0x40}
      # A clock within the tolerance, and one that NTP corrects within a minute.
      - {series: 'revoq_control_clock_skew_seconds{instance="a"}', values: 1.5x40}
      - {series: 'revoq_broker_clock_skew_seconds{instance="m"}', values: 30x4 0x36}
      # A hundred changes a second. What is scraped some seconds earlier is not behind.
      - {series: 'revoq_control_committed_revision{instance="a"}', values: 1000+1500x40}
      - {series: 'revoq_control_applied_revision{instance="a"}', values: 1000+1500x40}
      - {series: 'revoq_control_applied_revision{instance="b"}', values: 0+1500x40}
      - {series: 'revoq_broker_view_revision{instance="m"}', values: 0+1500x40}
      - {series: 'revoq_broker_ready{instance="m"}', values: 0x4 1x36}
      - {series: 'revoq_broker_mesh_links{instance="m"}', values: 1x40}
      - {series: 'revoq_broker_mesh_links{instance="n"}', values: 1x40}
      - {series: 'revoq_broker_sessions{instance="m"}', values: 1000x40}
      - {series: 'revoq_broker_refused_total{instance="m"}', values: 0+1x40}
      - {series: 'revoq_broker_handshakes_total{instance="m", result="failed"}', values: 0+1x40}
      - {series: 'revoq_broker_handshakes_total{instance="m", result="full"}', values: 0+1000x40}
      - {series: 'revoq_broker_gates_shut_total{instance="m", cause="lapsed"}', values: 7x40}
      - {series: 'revoq_broker_gates_shut_total{instance="m", cause="denied"}', values: 0+5x40}
      - {series: 'revoq_broker_mesh_lost_messages_total{instance="m", qos="1"}', values: 7x40}
      - {series: 'revoq_broker_limit_refusals_total{instance="m", limit="connections"}', values: 7x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 1m}
      - {expr: ALERTS, eval_time: 10m}

  - name: everything fails at once
    interval: 15s
    input_series:
      - {series: 'up{job="revoq-control", instance="b"}', values: 0x80}
      - {series: 'up{job="revoq-broker", instance="o"}', values: 0x80}
      # The only replica that is left believes that it leads, and that it is ready.
      - {series: 'revoq_control_members{instance="a"}', values: 3x80}
      - {series: 'revoq_control_ready{instance="a"}', values: 1x80}
      - {series: 'revoq_control_differing_replicas{instance="a"}', values: 1x80}
      - {series: 'revoq_control_committed_revision{instance="a"}', values: 8x80}
      - {series: 'revoq_control_applied_revision{instance="a"}', values: 8x80}
      - {series: 'revoq_control_applied_revision{instance="c"}', values: 7x80}
      - {series: 'revoq_control_clock_skew_seconds{instance="a"}', values: -3600x80}
      - {series: 'revoq_broker_clock_skew_seconds{instance="m"}', values: 3600x80}
      - {series: 'revoq_broker_view_revision{instance="m"}', values: 7x80}
      - {series: 'revoq_broker_ready{instance="m"}', values: 0x80}
      - {series: 'revoq_broker_mesh_links{instance="m"}', values: 0x80}
      - {series: 'revoq_broker_mesh_links{instance="n"}', values: 1x80}
      - {series: 'revoq_broker_sessions{instance="m"}', values: 100x80}
      - {series: 'revoq_broker_refused_total{instance="m"}', values: 0+1x80}
      - {series: 'revoq_broker_handshakes_total{instance="m", result="failed"}', values: 0+1x80}
      - {series: 'revoq_broker_gates_shut_total{instance="m", cause="lapsed"}', values: 0+5x80}
      - {series: 'revoq_broker_mesh_lost_messages_total{instance="m", qos="1"}', values: 0+5x80}
      - {series: 'revoq_broker_limit_refusals_total{instance="m", limit="connections"}', values: 0+5x80}
      - {series: 'revoq_control_limit_refusals_total{instance="a", limit="watchers"}', values: 0+5x80}
    promql_expr_test:
      - expr: &firing group by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        eval_time: 15s
        exp_samples:
          - {labels: '{alertname="RevoqReplicasDiffer", severity="critical"}', value: 1}
          - {labels: '{alertname="RevoqSessionsLapse", severity="critical", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqLosesMessages", severity="warning", instance="m"}', value: 1}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RevoqReplicasDiffer", severity="critical"}', value: 1}
          - {labels: '{alertname="RevoqHasNoMajority", severity="critical"}', value: 1}
          - {labels: '{alertname="RevoqReplicaIsMissing", severity="warning", instance="b"}', value: 1}
          - {labels: '{alertname="RevoqReplicaIsBehind", severity="warning", instance="c"}', value: 1}
          - {labels: '{alertname="RevoqClockIsSkewed", severity="warning", instance="a"}', value: 1}
          - {labels: '{alertname="RevoqClockIsSkewed", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqBrokerNodeIsNotReady", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqBrokerNodeIsNotReady", severity="warning", instance="o"}', value: 1}
          - {labels: '{alertname="RevoqBrokerNodeIsBehind", severity="critical", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqSessionsLapse", severity="critical", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqMeshLinkIsMissing", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqLosesMessages", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqRefusesClients", severity="warning"}', value: 1}
          - {labels: '{alertname="RevoqLimitIsReached", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqLimitIsReached", severity="warning", instance="a"}', value: 1}

  - name: no replica can be scraped
    interval: 15s
    input_series:
      - {series: 'up{job="revoq-control", instance="a"}', values: 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 45s
        exp_samples:
          - {labels: '{alertname="RevoqHasNoMajority", severity="critical"}', value: 1}
