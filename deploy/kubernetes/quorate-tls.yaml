# FOR NEW CLUSTERS ONLY: in a running cluster, this manifest would cut off the brokers.
#
# Three controllers with mutual TLS, for Kubernetes 1.28 or later; see docs/operations/kubernetes.md.
# Create the certificates, and set the image and CLUSTER_ID, before you apply it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  # Empty volumes can also mean lost disks. The guide overrides this once, with the ConfigMap quorate-bootstrap.
  KAFKA_QUORATE_BOOTSTRAP_ENABLE: "false"
---
# For the option --command-config in the pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate-client
data:
  client.properties: |
    security.protocol=SSL
    ssl.keystore.type=PEM
    ssl.keystore.location=/etc/quorate/tls/key.pem
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/quorate/tls/ca.pem
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
  policyTypes: [Ingress]
  ingress:
    # Whoever may create a pod can also give it a label, so only pods of this namespace are admitted.
    - ports: [{protocol: TCP, port: 9093}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: quorate}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: quorate-backup}
        - podSelector:
            matchLabels: {quorate-client: "true"}
    # The metrics, the probes and the status page.
    - ports: [{protocol: TCP, port: 9404}]
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  # The monitoring must also find the pods that are not ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: controller
      port: 9093
    - name: http
      port: 9404
---
# Each controller has a Service of its own, whose address stays the same when the pod is replaced. With the address of
# the pod, DNS caches would hide a restarted controller from its peers, although the controller is ready.
# A controller is ready only when there is a leader, so the election needs the pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-0
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: quorate-0}
  ports: [{name: controller, port: 9093}]
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-1
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: quorate-1}
  ports: [{name: controller, port: 9093}]
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-2
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: quorate-2}
  ports: [{name: controller, port: 9093}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate
  replicas: 3
  # The first pod cannot become ready without the others.
  podManagementPolicy: Parallel
  # With parallel pods, a rolling update deletes a pod although another is down, and ignores the disruption budget.
  # docs/operations/kubernetes.md has a script that replaces the pods safely.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      # A service named kafka would add variables such as KAFKA_PORT.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Two controllers on one node would fail together. Remove this to try it on a single node.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
      containers:
        - name: controller
          image: registry.example.com/quorate:VERSION
          args: [start, --log-format, json]
          envFrom:
            - configMapRef: {name: quorate}
            - configMapRef: {name: quorate-bootstrap, optional: true}
          env:
            # Each cluster needs its own id; `quorate random-uuid` prints one.
            - name: CLUSTER_ID
              value: Hn4xW0bUSdeY7pKf3sGv9A
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: KAFKA_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: KAFKA_PROCESS_ROLES
              value: controller
            - name: KAFKA_CONTROLLER_LISTENER_NAMES
              value: CONTROLLER
            - name: KAFKA_LISTENERS
              value: CONTROLLER://:9093
            - name: KAFKA_CONTROLLER_QUORUM_VOTERS
              value: >-
                0@quorate-0.$(POD_NAMESPACE).svc:9093,
                1@quorate-1.$(POD_NAMESPACE).svc:9093,
                2@quorate-2.$(POD_NAMESPACE).svc:9093
            # After a recovery, the other controllers become voters by themselves, and are not ready before that.
            - name: KAFKA_CONTROLLER_QUORUM_AUTO_JOIN_ENABLE
              value: "true"
            - name: KAFKA_QUORATE_METRICS_LISTENER
              value: 0.0.0.0:9404
            # Every client needs a certificate, and an ACL unless it is a super user.
            - name: KAFKA_LISTENER_SECURITY_PROTOCOL_MAP
              value: CONTROLLER:SSL
            - name: KAFKA_SSL_CLIENT_AUTH
              value: required
            - name: KAFKA_SSL_KEYSTORE_TYPE
              value: PEM
            - name: KAFKA_SSL_KEYSTORE_LOCATION
              value: /etc/quorate/tls/key.pem
            - name: KAFKA_SSL_TRUSTSTORE_TYPE
              value: PEM
            - name: KAFKA_SSL_TRUSTSTORE_LOCATION
              value: /etc/quorate/tls/ca.pem
            - name: KAFKA_AUTHORIZER_CLASS_NAME
              value: org.apache.kafka.metadata.authorizer.StandardAuthorizer
            - name: KAFKA_SUPER_USERS
              value: 'User:CN=controller;User:CN=broker;User:CN=admin'
          ports:
            - name: controller
              containerPort: 9093
            - name: http
              containerPort: 9404
          # Only readiness depends on the other controllers. A restart would not bring them back.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # All Kubernetes nodes must route the pod's Service to the new pod before the next controller may stop.
            initialDelaySeconds: 10
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # No limit for the CPU: throttling would delay heartbeats and fetches.
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            - {name: client, mountPath: /etc/quorate/client.properties, subPath: client.properties, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: quorate-controller-tls, defaultMode: 288}  # 0440
        - name: client
          configMap: {name: quorate-client}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
---
# Give this claim a storage class that does not fail together with the volumes of the controllers.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 600
      template:
        metadata:
          labels:
            # The network policy admits this label.
            app.kubernetes.io/name: quorate-backup
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            fsGroup: 1000
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: registry.example.com/quorate:VERSION
              # The copies keep one backup for each day of the week.
              command:
                - sh
                - -ec
                - |
                  quorate backup --bootstrap-controller "$CONTROLLERS" --command-config /etc/quorate/client.properties \
                    --output /backups/metadata.backup
                  quorate recover --rehearse --from /backups/metadata.backup
                  cp /backups/metadata.backup "/backups/metadata-$(date +%a).backup"
              env:
                - {name: CONTROLLERS, value: "quorate-0:9093,quorate-1:9093,quorate-2:9093"}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
                - {name: client, mountPath: /etc/quorate/client.properties, subPath: client.properties, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: quorate-backup}
            - name: tls
              secret: {secretName: quorate-backup-tls, defaultMode: 288}  # 0440
            - name: client
              configMap: {name: quorate-client}
