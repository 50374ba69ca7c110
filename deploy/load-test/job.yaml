# Four load test workers for the Helm release `revoq` in the same namespace. Replace the placeholders for the image and the
# start time, as docs/operations/load-testing.md shows.
apiVersion: batch/v1
kind: Job
metadata:
  name: revoq-bench
spec:
  completions: 4
  parallelism: 4
  # A failed worker is not retried, because it would miss the start, and the other workers still finish.
  completionMode: Indexed
  backoffLimitPerIndex: 0
  template:
    metadata:
      # The chart's NetworkPolicy admits pods with the first two labels to the replicas.
      labels:
        app.kubernetes.io/name: revoq
        app.kubernetes.io/instance: revoq
        app.kubernetes.io/component: bench
    spec:
      restartPolicy: Never
      # Time for a worker to delete its tenant after SIGTERM.
      terminationGracePeriodSeconds: 300
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # Workers should not take CPU time from the cluster or from each other.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: revoq}
      containers:
        - name: worker
          image: IMAGE
          command: [revoq-bench, cluster]
          args:
            - --context=/etc/revoq-bench/bench.toml
            - --broker=revoq-broker:8883
            - --start-at=START_AT
            - --pairs=500
            - --rate=1000
            - --seconds=60
            - --persistent
          # There is no CPU limit, because throttling would be measured as latency.
          resources:
            requests: {cpu: "1", memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: context, mountPath: /etc/revoq-bench, readOnly: true}
      volumes:
        - name: context
          secret: {secretName: revoq-bench, defaultMode: 0440}
