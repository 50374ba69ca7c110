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
      # An election in the message log, and a replica that is scraped a little earlier than the other.
      - {series: 'revoq_control_messages_has_leader{instance="a"}', values: 0x2 1x38}
      - {series: 'revoq_broker_message_log_available{instance="m"}', values: 0x2 1x38}
      - {series: 'revoq_control_messages_applied{instance="a"}', values: 1000+1500x40}
      - {series: 'revoq_control_messages_applied{instance="b"}', values: 0+1500x40}
      - {series: 'revoq_control_messages_quota_used_ratio{instance="a"}', values: 0.9x8 0.8x32}
      - {series: 'revoq_control_messages_evicted_total{instance="a"}', values: 7x40}
      - {series: 'revoq_control_messages_rejected_total{instance="a"}', values: 7x40}
      - {series: 'revoq_control_limit_refusals_total{instance="a", limit="quota_devices"}', values: 0+1x40}
      - {series: 'revoq_control_disk_size_bytes{instance="a"}', values: 1000x40}
      - {series: 'revoq_control_disk_reserve_bytes{instance="a"}', values: 100x40}
      - {series: 'revoq_control_disk_free_bytes{instance="a"}', values: 300x40}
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
      - {series: 'revoq_broker_connections_shed_total{instance="m", reason="cpu"}', values: 0+5x80}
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
          - {labels: '{alertname="RevoqShedsLoad", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqLimitIsReached", severity="warning", instance="m"}', value: 1}
          - {labels: '{alertname="RevoqLimitIsReached", severity="warning", instance="a"}', value: 1}

  - name: rotations are not completed
    interval: 4m
    input_series:
      - {series: 'revoq_control_ready{instance="a"}', values: 1x61}
      - {series: 'revoq_control_key_missing{instance="a"}', values: 1x2}
      - {series: 'revoq_control_key_rotation_unfinished{instance="b"}', values: 1x2}
      - {series: 'revoq_control_previous_secret_accepted{instance="a"}', values: 1x61}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RevoqKeyRotationIsStuck", severity="warning", instance="a"}', value: 1}
          - {labels: '{alertname="RevoqKeyRotationIsStuck", severity="warning", instance="b"}', value: 1}
      - expr: *firing
        eval_time: 4h
        exp_samples:
          - {labels: '{alertname="RevoqPreviousSecretIsAccepted", severity="warning", instance="a"}', value: 1}

  - name: no replica can be scraped
    interval: 15s
    input_series:
      - {series: 'up{job="revoq-control", instance="a"}', values: 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 45s
        exp_samples:
          - {labels: '{alertname="RevoqHasNoMajority", severity="critical"}', value: 1}

  - name: the message log has no leader
    interval: 15s
    input_series:
      - &ready {series: 'revoq_control_ready{instance="a"}', values: 1x80}
      - {series: 'revoq_control_messages_has_leader{instance="a"}', values: 0x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 45s}
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RevoqMessageLogHasNoLeader", severity="critical"}', value: 1}

  - name: two replicas are unready because they wait for the message log, and broker nodes still get leases
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_ready{instance="b"}', values: 0x80}
      - {series: 'revoq_control_ready{instance="c"}', values: 0x80}
      - {series: 'revoq_control_members{instance="a"}', values: 3x80}
      - {series: 'revoq_broker_lease_left_milliseconds{instance="m"}', values: 4000x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m}

  - name: no broker node can reach the message log
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_messages_has_leader{instance="a"}', values: 1x80}
      - {series: 'revoq_broker_message_log_available{instance="m"}', values: 0x80}
      - {series: 'revoq_broker_message_log_available{instance="n"}', values: 0x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RevoqMessageLogHasNoLeader", severity="critical"}', value: 1}

  - name: one broker node cannot reach the message log
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_broker_message_log_available{instance="m"}', values: 0x80}
      - {series: 'revoq_broker_message_log_available{instance="n"}', values: 1x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 105s}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RevoqMessageLogIsUnreachable", severity="warning", instance="m"}', value: 1}

  - name: a replica lags in the message log
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_messages_applied{instance="a"}', values: 100+100x80}
      - {series: 'revoq_control_messages_applied{instance="b"}', values: 0+50x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RevoqMessageLogIsBehind", severity="warning", instance="b"}', value: 1}

  - name: a quota fills up
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_messages_quota_used_ratio{instance="a"}', values: 0.9x48 1x32}
      - {series: 'revoq_control_messages_quota_used_ratio{instance="b"}', values: 0x80}
      - {series: 'revoq_control_messages_evicted_total{instance="a"}', values: 0x48 1x32}
      - {series: 'revoq_control_messages_rejected_total{instance="a"}', values: 0x48 1x32}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RevoqQuotaIsNearlyFull", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="RevoqQuotaIsNearlyFull", severity="warning"}', value: 1}
          - {labels: '{alertname="RevoqEvictsMessages", severity="warning"}', value: 1}
          - {labels: '{alertname="RevoqRejectsMessages", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="RevoqQuotaIsNearlyFull", severity="warning"}', value: 1}

  - name: a server certificate nears its expiry, while a short-lived authority is not due yet
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_certificates_expiring{kind="server"}', values: 1x80}
      - {series: 'revoq_control_certificates_expired{kind="server"}', values: 0x80}
      - {series: 'revoq_control_certificate_expiry_timestamp_seconds{kind="server"}', values: 259320x80}
      - {series: 'revoq_control_certificates_expiring{kind="authority"}', values: 0x80}
      - {series: 'revoq_control_certificates_expired{kind="authority"}', values: 0x80}
      - {series: 'revoq_control_certificate_expiry_timestamp_seconds{kind="authority"}', values: 86400x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RevoqCertificatesExpireSoon", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="RevoqCertificatesExpireSoon", severity="warning"}', value: 1}
          - {labels: '{alertname="RevoqCertificateExpiryIsImminent", severity="critical"}', value: 1}

  - name: OCSP requests keep failing
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_revocation_requests_total{instance="a", outcome="unavailable"}', values: 0+1x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="RevoqCannotPublishRevocations", severity="warning", instance="a"}', value: 1}

  - name: one webhook fails, and another skips a message
    interval: 1m
    input_series:
      - {series: 'revoq_control_webhooks{state="active"}', values: 1x30}
      - {series: 'revoq_control_webhooks{state="failing"}', values: 0x4 1x25}
      - {series: revoq_control_webhook_skipped_total, values: 0x20 1x10}
    promql_expr_test:
      - {expr: &webhooks 'count(ALERTS{alertname=~"RevoqWebhook.*", alertstate="firing"})', eval_time: 12m}
      - {expr: *webhooks, eval_time: 17m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *webhooks, eval_time: 25m, exp_samples: [{labels: '{}', value: 2}]}

  - name: one bridge fails, and another skips a message
    interval: 1m
    input_series:
      - {series: 'revoq_control_bridges{state="active"}', values: 1x30}
      - {series: 'revoq_control_bridges{state="failing"}', values: 0x4 1x25}
      - {series: revoq_control_bridge_skipped_total, values: 0x20 1x10}
    promql_expr_test:
      - {expr: &bridges 'count(ALERTS{alertname=~"RevoqBridge.*", alertstate="firing"})', eval_time: 12m}
      - {expr: *bridges, eval_time: 17m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *bridges, eval_time: 25m, exp_samples: [{labels: '{}', value: 2}]}

  - name: a JWKS fails, and an issuer loses its keys
    interval: 1m
    input_series:
      - {series: 'revoq_control_jwt_issuer_problems{problem="failing"}', values: 1x30}
      - {series: 'revoq_control_jwt_issuer_problems{problem="no_keys"}', values: 0x20 1x10}
    promql_expr_test:
      - {expr: &jwts 'count(ALERTS{alertname=~"RevoqJw.*", alertstate="firing"})', eval_time: 9m}
      - {expr: *jwts, eval_time: 11m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *jwts, eval_time: 25m, exp_samples: [{labels: '{}', value: 2}]}

  - name: a CRL fails, becomes stale and locks devices out
    interval: 1m
    input_series:
      - {series: 'revoq_control_crl_problems{problem="failing"}', values: 1x30}
      - {series: 'revoq_control_crl_problems{problem="stale"}', values: 1x30}
      - {series: 'revoq_control_crl_problems{problem="locked_out"}', values: 0x20 1x10}
    promql_expr_test:
      - {expr: &crls 'count(ALERTS{alertname=~"RevoqCrl.*", alertstate="firing"})', eval_time: 9m}
      - {expr: *crls, eval_time: 11m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *crls, eval_time: 16m, exp_samples: [{labels: '{}', value: 2}]}
      - {expr: *crls, eval_time: 25m, exp_samples: [{labels: '{}', value: 3}]}

  - name: renewals keep failing
    interval: 1m
    input_series:
      - {series: 'revoq_broker_renewals_total{result="issued"}', values: 0+1x130}
      - {series: 'revoq_broker_renewals_total{result="denied"}', values: 0+2x130}
    promql_expr_test:
      - {expr: &renewals 'count(ALERTS{alertname="RevoqRenewalsFail", alertstate="firing"})', eval_time: 110m}
      - {expr: *renewals, eval_time: 125m, exp_samples: [{labels: '{}', value: 1}]}

  - name: a disk hangs and recovers
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_disk_stalled{instance="a", group="messages", path="/data"}', values: 0x8 1x4 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m}
      - expr: 'count by (instance, path) (ALERTS{alertname="RevoqDiskIsStalled", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{labels: '{instance="a", path="/data"}', value: 1}]
      - {expr: *firing, eval_time: 5m}

  - name: a disk fills up
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_disk_size_bytes{instance="a"}', values: 1000x80}
      - {series: 'revoq_control_disk_reserve_bytes{instance="a"}', values: 100x80}
      - {series: 'revoq_control_disk_free_bytes{instance="a"}', values: 299x48 200x32}
      - {series: 'revoq_control_tenant_stored_bytes{instance="a", tenant="acme", kind="devices"}', values: 1048576x80}
      - {series: 'revoq_control_tenant_stored_bytes{instance="a", tenant="acme", kind="queued"}', values: 2097152x80}
      - {series: 'revoq_control_tenant_stored_bytes{instance="b", tenant="acme", kind="queued"}', values: 2097152x80}
      - {series: 'revoq_control_tenant_stored_bytes{instance="a", tenant="beta", kind="retained"}', values: 5242880x80}
      - {series: 'revoq_control_tenant_stored_bytes{instance="a", tenant="default", kind="devices"}', values: 1x80}
      - {series: 'revoq_control_tenant_stored_bytes{instance="a", tenant="gamma", kind="devices"}', values: 2048x80}
    alert_rule_test:
      - alertname: RevoqDiskIsFull
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "The disk of replica a has only its reserved space left. Queues can no longer grow."
              description: "Free some space or grow the disk, or new devices will be refused too. Revocations still work."
              largest_tenants: "beta (5MiB), acme (3MiB), gamma (2kiB)"
              runbook: docs/operations/monitoring.md#revoqdiskisfull
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RevoqDiskIsNearlyFull", severity="warning", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="RevoqDiskIsNearlyFull", severity="warning", instance="a"}', value: 1}
          - {labels: '{alertname="RevoqDiskIsFull", severity="critical", instance="a"}', value: 1}

  - name: the cluster authority nears its expiry, and is renewed
    interval: 1m
    input_series:
      - *ready
      - {series: 'revoq_control_certificates_expiring{kind="cluster-authority"}', values: 1x39 0x10}
      - {series: 'revoq_control_certificates_expired{kind="cluster-authority"}', values: 0x50}
      # 30 days and 20 minutes.
      - {series: 'revoq_control_certificate_expiry_timestamp_seconds{kind="cluster-authority"}', values: 2593200x39 315360000x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 29m
        exp_samples:
          - &authority {labels: '{alertname="RevoqClusterAuthorityExpires", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - *authority
          - {labels: '{alertname="RevoqClusterAuthorityExpiryIsImminent", severity="critical"}', value: 1}
      - {expr: *firing, eval_time: 41m}

  - name: the archive is unreachable across an election, and recovers
    interval: 15s
    input_series:
      - *ready
      - {series: 'revoq_control_archive_lag_seconds{instance="a"}', values: 0+15x8 0x50}
      - {series: 'revoq_control_archive_failing{instance="a"}', values: 1x8 0x50}
      - {series: 'revoq_control_archive_lag_seconds{instance="b"}', values: 0x9 150+15x20 0x28}
      - {series: 'revoq_control_archive_failing{instance="b"}', values: 0x9 1x20 0x28}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m}
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - &behind {labels: '{alertname="RevoqArchiveIsBehind", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - *behind
          - {labels: '{alertname="RevoqArchiveIsFailing", severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 9m}

  - name: a cluster without an archive gets one, except on one replica
    interval: 1m
    input_series:
      - *ready
      - {series: 'revoq_control_archive_configured{instance="a"}', values: 0x19 1x20}
      - {series: 'revoq_control_archive_configured{instance="b"}', values: 0x24 1x15}
      - {series: 'revoq_control_archive_configured{instance="c"}', values: 0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m}
      - expr: *firing
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="RevoqArchiveIsNotConfiguredEverywhere", severity="warning", instance="c"}', value: 1}

  - name: a backup Job is stuck until its deadline, and so is one of another chart
    interval: 1m
    input_series:
      - {series: 'revoq_control_ready{instance="a"}', values: 1x80}
      - {series: 'up{job="revoq-control", namespace="n", pod="mqtt-control-0"}', values: 1x80}
      - {series: 'kube_cronjob_status_last_schedule_time{namespace="n", cronjob="mqtt-backup"}', values: 0x9 600x59 4200x10}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="n", cronjob="mqtt-backup"}', values: 5x70 4260x9}
      - {series: 'kube_cronjob_status_last_schedule_time{namespace="n", cronjob="other-backup"}', values: 0x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 39m}
      - expr: *firing
        eval_time: 41m
        exp_samples:
          - {labels: '{alertname="RevoqBackupIsFailing", severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 72m}

  - name: a device flaps, and later a credential is cloned
    interval: 1m
    input_series:
      - {series: 'revoq_control_ready{instance="a"}', values: 1x80}
      - {series: 'revoq_control_findings_total{instance="a", kind="flapping"}', values: 0 1x79}
      - {series: 'revoq_control_findings_total{instance="a", kind="cloned_credential"}', values: 0x9 1x70}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RevoqCredentialIsCloned", severity="warning"}', value: 1}
      - {expr: *firing, eval_time: 75m}

  - name: a stolen key is reported until its authority is revoked, and a signer that keeps failing
    interval: 1m
    input_series:
      - {series: 'revoq_control_ready{instance="a"}', values: 1x100}
      - {series: 'revoq_control_unrecorded_certificates{instance="a"}', values: 0x9 1x79 0x10}
      - {series: 'revoq_control_signer_failing_keys{instance="a"}', values: 0 1 0 1x4 0x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RevoqSignerIsFailing", instance="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 85m
        exp_samples:
          - {labels: '{alertname="RevoqAuthorityKeyIsStolen", severity="critical"}', value: 1}
      - {expr: *firing, eval_time: 95m}
