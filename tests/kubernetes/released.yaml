# A cluster without the chart: the first replica bootstraps it, and all others join with tokens, which `upgrade` puts into
# the secrets. It also chooses the image, and restarts the pods itself.
apiVersion: v1
kind: Service
metadata: {name: control}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: control}
  ports: [{name: grpc, port: 9440, protocol: TCP}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: control}
spec:
  serviceName: control
  replicas: 1
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: control}}
  template:
    metadata: {labels: {app: control}}
    spec:
      enableServiceLinks: false
      securityContext: {fsGroup: 65532}
      containers:
        - name: control
          image: localhost/revoq:released
          command: [revoq-control]
          env:
            - {name: REVOQ_CONTROL_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: REVOQ_CONTROL_DATA, value: /var/lib/revoq}
            - {name: REVOQ_CONTROL_ADVERTISE, value: $(REVOQ_CONTROL_NAME).control.revoq.svc:9440}
            - {name: REVOQ_CONTROL_HTTP_LISTEN, value: "0.0.0.0:9441"}
            - {name: REVOQ_CONTEXT, value: /var/lib/revoq/administrator.toml}
          envFrom: [{secretRef: {name: control, optional: true}}]
          readinessProbe: {httpGet: {path: /readyz, port: 9441}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /var/lib/revoq}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: broker}
spec:
  serviceName: broker
  replicas: 2
  updateStrategy: {type: OnDelete}
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: broker}}
  template:
    metadata: {labels: {app: broker}}
    spec:
      enableServiceLinks: false
      containers:
        - name: broker
          image: localhost/revoq:released
          command: [revoq-broker]
          env:
            - {name: REVOQ_BROKER_CONTROL_PLANE, value: "control-0.control.revoq.svc:9440,control-1.control.revoq.svc:9440,\
                control-2.control.revoq.svc:9440"}
            - {name: REVOQ_BROKER_TLS_NAMES, value: broker}
          envFrom: [{secretRef: {name: broker}}]
          readinessProbe: {httpGet: {path: /readyz, port: 7480}, periodSeconds: 1}
---
# An address for each broker node, which stays when its pod is replaced.
apiVersion: v1
kind: Service
metadata: {name: broker-0}
spec:
  selector: {statefulset.kubernetes.io/pod-name: broker-0}
  ports: [{port: 8883, protocol: TCP}]
---
apiVersion: v1
kind: Service
metadata: {name: broker-1}
spec:
  selector: {statefulset.kubernetes.io/pod-name: broker-1}
  ports: [{port: 8883, protocol: TCP}]
