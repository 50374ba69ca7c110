# Rules for Prometheus. Scrape `http_listen` of all replicas as the job `revoq-control`, of all broker nodes as `revoq-broker`.
# The annotation `runbook` names each alert's section in the manual.
groups:
  - name: revoq
    rules:
      - alert: RevoqReplicasDiffer
        expr: max(revoq_control_differing_replicas) > 0
        labels: {severity: critical}
        annotations:
          summary: "The replicas' states differ, and no majority agrees on one."
          description: "Determine which state is correct, and replace the other replicas."
          runbook: docs/operations/monitoring.md#revoqreplicasdiffer

      # Not by `revoq_control_leader`: a leader that has lost all others can go on believing that it leads.
      # A lease proves a majority, even if replicas are unready because they wait for the message log.
      - alert: RevoqHasNoMajority
        expr: >-
          (sum(revoq_control_ready) <= max(revoq_control_members) / 2 unless max(revoq_broker_lease_left_milliseconds) > 0)
          or absent(revoq_control_ready)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No majority of the replicas is ready. Nothing can be changed, and broker nodes lose their leases."
          description: "Start the replicas that are down; /readyz on the others reports what they are waiting for. All clients
            are disconnected when the lease and grace period expire."
          runbook: docs/operations/monitoring.md#revoqhasnomajority

      - alert: RevoqReplicaIsMissing
        expr: up{job="revoq-control"} == 0 or revoq_control_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} is down or not ready. Another failure may stop the cluster."
          description: "Its /readyz reports the reason. If it has exited, follow its exit code and last log message."
          runbook: docs/operations/monitoring.md#revoqreplicaismissing

      - alert: RevoqReplicaIsBehind
        expr: revoq_control_applied_revision < scalar(max(revoq_control_committed_revision offset 1m))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} is more than a minute behind the others."
          description: "Check its disk latency, its CPU load and its network connection to the leader."
          runbook: docs/operations/monitoring.md#revoqreplicaisbehind

      - alert: RevoqKeyRotationIsStuck
        expr: revoq_control_key_missing == 1 or revoq_control_key_rotation_unfinished == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not completed the rotation of the key-encryption key."
          description: "Run `revoqctl cluster keys`, and start a replica that has the current key."
          runbook: docs/operations/monitoring.md#revoqkeyrotationisstuck

      - alert: RevoqPreviousSecretIsAccepted
        expr: revoq_control_previous_secret_accepted == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} still accepts a secret that was replaced."
          description: "Remove `previous_secret` and `previous_broker_secret`, and restart the replica."
          runbook: docs/operations/monitoring.md#revoqprevioussecretisaccepted

      - alert: RevoqClockIsSkewed
        expr: abs(revoq_control_clock_skew_seconds) > 2 or revoq_broker_clock_skew_seconds > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with cluster time."
          description: "Correct the clock, and check NTP. If the clock of a single replica is right, run `revoqctl cluster accept-clock`."
          runbook: docs/operations/monitoring.md#revoqclockisskewed

      - alert: RevoqBrokerNodeIsNotReady
        expr: up{job="revoq-broker"} == 0 or revoq_broker_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Broker node {{ $labels.instance }} is not accepting new clients."
          description: "Its /readyz reports the reason. If it has no lease, it cannot reach the control plane, or the replicas
            have no majority."
          runbook: docs/operations/monitoring.md#revoqbrokernodeisnotready

      - alert: RevoqBrokerNodeIsBehind
        expr: revoq_broker_view_revision < scalar(max(revoq_control_applied_revision offset 1m))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Broker node {{ $labels.instance }} has not received changes for more than a minute. It may be serving
            suspended devices."
          description: "Restore its connection to the replicas, or stop it. Until then, `--wait` waits for it."
          runbook: docs/operations/monitoring.md#revoqbrokernodeisbehind

      - alert: RevoqSessionsLapse
        expr: increase(revoq_broker_gates_shut_total{cause="lapsed"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "Broker node {{ $labels.instance }} disconnected its clients: it lost the control plane for longer than its
            grace period."
          description: "Restore its connection to the replicas. To keep clients connected through longer outages, raise
            `stale_grace`."
          runbook: docs/operations/monitoring.md#revoqsessionslapse

      - alert: RevoqMeshLinkIsMissing
        expr: revoq_broker_mesh_links < scalar(count(revoq_broker_mesh_links)) - 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Broker node {{ $labels.instance }} has no link to some other nodes. Messages between their clients are
            buffered, and can be lost."
          description: "`revoqctl cluster nodes` shows the missing links, and the log shows the cause."
          runbook: docs/operations/monitoring.md#revoqmeshlinkismissing

      - alert: RevoqLosesMessages
        expr: increase(revoq_broker_mesh_lost_messages_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Broker node {{ $labels.instance }} lost messages that it was forwarding to another node."
          description: "The other node failed, or was slow or unreachable for too long."
          runbook: docs/operations/monitoring.md#revoqlosesmessages

      - alert: RevoqRefusesClients
        expr: >-
          sum(increase(revoq_broker_refused_total[5m])) + sum(increase(revoq_broker_handshakes_total{result=~"failed|timed_out"}[5m]))
          > sum(revoq_broker_sessions) / 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Rejected connections in five minutes exceed a tenth of the connected clients."
          description: "`revoqctl session refused` lists the clients and causes. A batch of certificates that expired together
            is a common cause."
          runbook: docs/operations/monitoring.md#revoqrefusesclients

      - alert: RevoqShedsLoad
        expr: increase(revoq_broker_connections_shed_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is shedding new connections; the bottleneck is {{ $labels.reason }}."
          description: "A reconnect storm ends by itself. If the number of sessions is not rising, relieve the bottleneck."
          runbook: docs/operations/monitoring.md#revoqshedsload

      # A tenant that uses up its plan is no fault of the cluster.
      - alert: RevoqLimitIsReached
        expr: >-
          increase(revoq_broker_limit_refusals_total[5m]) > 0
          or increase(revoq_control_limit_refusals_total{limit!~"quota_devices|quota_change_rate"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is hitting the limit {{ $labels.limit }}."
          description: "Check for a misbehaving client first, then raise the limit or add broker nodes."
          runbook: docs/operations/monitoring.md#revoqlimitisreached

      - alert: RevoqMessageLogHasNoLeader
        expr: max(revoq_control_messages_has_leader) == 0 or max(revoq_broker_message_log_available) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The message log has no leader, or no broker node can reach it. Messages that must be stored are not
            acknowledged."
          description: "`revoqctl cluster status` shows which replicas vote in the message log. Start those that are down."
          runbook: docs/operations/monitoring.md#revoqmessageloghasnoleader

      - alert: RevoqMessageLogIsUnreachable
        expr: revoq_broker_message_log_available == 0 and on () max(revoq_broker_message_log_available) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Broker node {{ $labels.instance }} cannot reach the message log, although other nodes can."
          description: "Check that its `control_plane` lists every replica, and that it can connect to each."
          runbook: docs/operations/monitoring.md#revoqmessagelogisunreachable

      - alert: RevoqMessageLogIsBehind
        expr: revoq_control_messages_applied < scalar(max(revoq_control_messages_applied offset 1m))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} is more than a minute behind in the message log. Do not stop another
            replica."
          description: "A new replica needs time to copy the messages. Otherwise check its disk and its connection to the
            leader."
          runbook: docs/operations/monitoring.md#revoqmessagelogisbehind

      - alert: RevoqQuotaIsNearlyFull
        expr: max(revoq_control_messages_quota_used_ratio) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 80 % of a storage quota is in use. At 100 %, messages are evicted or rejected."
          description: "`revoqctl session queues` lists the largest queues."
          runbook: docs/operations/monitoring.md#revoqquotaisnearlyfull

      - alert: RevoqEvictsMessages
        expr: sum(increase(revoq_control_messages_evicted_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Acknowledged messages were evicted from a queue, because a storage quota is full."
          description: "`revoqctl session queues` shows which sessions lost messages."
          runbook: docs/operations/monitoring.md#revoqevictsmessages

      - alert: RevoqRejectsMessages
        expr: sum(increase(revoq_control_messages_rejected_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Publishes were rejected, because a storage quota or a replica's disk is full."
          description: "Check the free disk space first. `revoqctl session queues` lists the largest queues."
          runbook: docs/operations/monitoring.md#revoqrejectsmessages

      - alert: RevoqCertificatesExpireSoon
        expr: max by (kind) (revoq_control_certificates_expiring{kind!="cluster-authority"} + revoq_control_certificates_expired) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} {{ $labels.kind }} certificates expire soon or have expired."
          description: "`revoqctl cluster status` names the most urgent one."
          runbook: docs/operations/monitoring.md#revoqcertificatesexpiresoon

      - alert: RevoqCertificateExpiryIsImminent
        expr: >-
          min by (kind) (revoq_control_certificate_expiry_timestamp_seconds{kind=~"authority|server|node"}) - time() < 3 * 86400
          and max by (kind) (revoq_control_certificates_expiring + revoq_control_certificates_expired) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "A certificate of kind {{ $labels.kind }} expires within 3 days or has expired."
          description: "`revoqctl cluster status` names it. Many clients may be unable to connect after its expiry."
          runbook: docs/operations/monitoring.md#revoqcertificateexpiryisimminent

      - alert: RevoqClusterAuthorityExpires
        expr: max(revoq_control_certificates_expiring{kind="cluster-authority"} + revoq_control_certificates_expired) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster authority expires within a year, or its rollover must be finished."
          description: "Run `revoqctl cluster authority renew`, and distribute the new root to the devices."
          runbook: docs/operations/monitoring.md#revoqclusterauthorityexpires

      - alert: RevoqClusterAuthorityExpiryIsImminent
        expr: min(revoq_control_certificate_expiry_timestamp_seconds{kind="cluster-authority"}) - time() < 30 * 86400
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "A root certificate of the cluster expires within 30 days or has expired."
          description: "Nodes, administrators and devices that trust only this root cannot connect after its expiry."
          runbook: docs/operations/monitoring.md#revoqclusterauthorityexpiryisimminent

      - alert: RevoqCannotPublishRevocations
        expr: sum by (instance) (rate(revoq_control_revocation_requests_total{outcome="unavailable"}[10m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} fails CRL or OCSP requests."
          description: "Other servers may reject valid devices or accept revoked ones. `revoqctl authority crl` shows why."
          runbook: docs/operations/monitoring.md#revoqcannotpublishrevocations

      - alert: RevoqWebhookIsNotDelivering
        expr: max(revoq_control_webhooks{state!="active"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A webhook does not deliver its messages."
          description: "`revoqctl webhook list` shows a tenant's webhooks, their backlogs and their errors."
          runbook: docs/operations/monitoring.md#revoqwebhookisnotdelivering

      - alert: RevoqWebhookSkipsMessages
        expr: sum(increase(revoq_control_webhook_skipped_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The receiver of a webhook rejects messages, which are set aside."
          description: "`revoqctl webhook list` shows a tenant's webhooks and their skipped messages."
          runbook: docs/operations/monitoring.md#revoqwebhookskipsmessages

      - alert: RevoqBridgeIsNotDelivering
        expr: max(revoq_control_bridges{state!="active"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A bridge does not forward its messages."
          description: "`revoqctl bridge list` shows a tenant's bridges, their backlogs and their errors."
          runbook: docs/operations/monitoring.md#revoqbridgeisnotdelivering

      - alert: RevoqBridgeSkipsMessages
        expr: sum(increase(revoq_control_bridge_skipped_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A bridge sets aside or discards messages that it cannot forward."
          description: "`revoqctl bridge list` shows a tenant's bridges and their errors."
          runbook: docs/operations/monitoring.md#revoqbridgeskipsmessages

      - alert: RevoqJwksIsFailing
        expr: max(revoq_control_jwt_issuer_problems{problem="failing"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The keys of a JWT issuer cannot be fetched. Its known keys stay in force."
          description: "`revoqctl jwt list` shows a tenant's issuers and their errors."
          runbook: docs/operations/monitoring.md#revoqjwksisfailing

      - alert: RevoqJwtIssuerHasNoKeys
        expr: max(revoq_control_jwt_issuer_problems{problem="no_keys"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A JWT issuer has no usable key, so all its clients are rejected."
          description: "`revoqctl jwt list` shows a tenant's issuers."
          runbook: docs/operations/monitoring.md#revoqjwtissuerhasnokeys

      - alert: RevoqCrlIsFailing
        expr: max(revoq_control_crl_problems{problem=~"failing|incomplete"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A CRL cannot be downloaded or imported. New revocations are not enforced."
          description: "`revoqctl crl status` shows a tenant's sources and their errors."
          runbook: docs/operations/monitoring.md#revoqcrlisfailing

      - alert: RevoqCrlIsStale
        expr: max(revoq_control_crl_problems{problem="stale"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A followed CRL is past its nextUpdate."
          description: "`revoqctl crl status` shows a tenant's sources and their errors."
          runbook: docs/operations/monitoring.md#revoqcrlisstale

      - alert: RevoqCrlBlocksDevices
        expr: max(revoq_control_crl_problems{problem=~"locked_out|awaiting_reload"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "All devices of a CA are suspended until its current CRL is imported."
          description: "`revoqctl crl status` shows a tenant's sources and their errors."
          runbook: docs/operations/monitoring.md#revoqcrlblocksdevices

      - alert: RevoqRenewalsFail
        expr: >-
          sum(increase(revoq_broker_renewals_total{result=~"denied|unavailable"}[1h]))
          > sum(increase(revoq_broker_renewals_total{result="issued"}[1h]))
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "Most certificate renewals have failed for two hours."
          description: "`revoqctl session refused` lists the devices and the causes."
          runbook: docs/operations/monitoring.md#revoqrenewalsfail

      # Only the leader reports these metrics. Aggregating over a minute keeps an election from resetting the alerts.
      - alert: RevoqArchiveIsBehind
        expr: max(max_over_time(revoq_control_archive_lag_seconds[1m])) > 60
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Changes have waited more than a minute to be archived. A restore would lose them."
          description: "`revoqctl cluster status` shows the archive's lag and its last error."
          runbook: docs/operations/monitoring.md#revoqarchiveisbehind

      - alert: RevoqArchiveIsFailing
        expr: max(max_over_time(revoq_control_archive_failing[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot read or write the archive."
          description: "`revoqctl cluster status` shows the error."
          runbook: docs/operations/monitoring.md#revoqarchiveisfailing

      - alert: RevoqArchiveIsNotConfiguredEverywhere
        expr: revoq_control_archive_configured == 0 and on () max(revoq_control_archive_configured) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} has no archive. Nothing is archived while it is the leader."
          description: "Give it the same `archive` and credentials as the other replicas."
          runbook: docs/operations/monitoring.md#revoqarchiveisnotconfiguredeverywhere

      # Needs kube-state-metrics. The CronJob's name follows from that of a replica's pod.
      - alert: RevoqBackupIsFailing
        expr: >-
          max by (namespace, cronjob) (
            kube_cronjob_status_last_schedule_time
            unless kube_cronjob_status_last_successful_time >= kube_cronjob_status_last_schedule_time
          )
          and on (namespace, cronjob) label_replace(up{job="revoq-control"}, "cronjob", "$1-backup", "pod", "(.+)-control-[0-9]+")
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The CronJob {{ $labels.cronjob }} has not completed its latest backup."
          description: "Look at the pods of its Jobs in the namespace {{ $labels.namespace }}."
          runbook: docs/operations/monitoring.md#revoqbackupisfailing

      - alert: RevoqDiskIsStalled
        expr: max by (instance, path) (max_over_time(revoq_control_disk_stalled[1m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An fsync hangs on the disk of {{ $labels.path }} on replica {{ $labels.instance }}."
          description: "The replica does not count towards a majority. Repair the disk, or replace the replica."
          runbook: docs/operations/monitoring.md#revoqdiskisstalled

      - alert: RevoqDiskIsNearlyFull
        expr: revoq_control_disk_free_bytes < 2 * revoq_control_disk_reserve_bytes + revoq_control_disk_size_bytes / 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} has less than 10 % of its disk left for messages and devices."
          description: "Grow the disk. `revoqctl tenant usage` shows what each tenant stores, and `revoqctl session queues` the largest queues."
          largest_tenants: &largest_tenants >-
            {{ range $rank, $tenant := query "sort_desc(topk(3, sum by (tenant) (max by (tenant, kind) (revoq_control_tenant_stored_bytes))))" }}
            {{- if $rank }}, {{ end }}{{ $tenant.Labels.tenant }} ({{ humanize1024 $tenant.Value }}B){{ end }}
          runbook: docs/operations/monitoring.md#revoqdiskisnearlyfull

      - alert: RevoqDiskIsFull
        expr: revoq_control_disk_free_bytes <= 2 * revoq_control_disk_reserve_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of replica {{ $labels.instance }} has only its reserved space left. Queues can no longer grow."
          description: "Free some space or grow the disk, or new devices will be refused too. Revocations still work."
          largest_tenants: *largest_tenants
          runbook: docs/operations/monitoring.md#revoqdiskisfull

      - alert: RevoqAuthorityKeyIsStolen
        # The counter covers an unfinished upgrade, during which the finding is not stored.
        expr: >-
          max(revoq_control_unrecorded_certificates) > 0
          or sum(increase(revoq_control_findings_total{kind="unrecorded_certificate"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A client connected with a certificate that an authority's key signed outside this cluster."
          description: "`revoqctl device findings --kind unrecorded_certificate` names the authority and the device."
          runbook: docs/operations/monitoring.md#revoqauthoritykeyisstolen

      - alert: RevoqSignerIsFailing
        expr: revoq_control_signer_failing_keys > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.instance }} cannot sign with {{ $value }} external keys."
          description: "Issuing, renewal and changed CRLs fail. Connects and revocations still work. `revoqctl cluster status` says why."
          runbook: docs/operations/monitoring.md#revoqsignerisfailing

      - alert: RevoqCredentialIsCloned
        expr: sum(increase(revoq_control_findings_total{kind="cloned_credential"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A device's credential was in use from two networks at once."
          description: "`revoqctl device findings --kind cloned_credential` names the device and the addresses."
          runbook: docs/operations/monitoring.md#revoqcredentialiscloned
