# The tenant service, for Kubernetes 1.31 or later; see README.md in this directory.
# Set the image, CLUSTER_ID and both values of STORAGE, and create the secrets, before you apply it.
# No container has a limit for the CPU, because throttling would delay heartbeats.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tenants
# A rollback does not restore a ConfigMap, so the settings that a release may change are in the pod templates.
immutable: true
data:
  # Each cluster needs its own id; `quorate random-uuid` prints one.
  CLUSTER_ID: Hn4xW0bUSdeY7pKf3sGv9A
  CONTROLLERS: tenants-controller-1:9093,tenants-controller-2:9093,tenants-controller-3:9093
  TLS_DIRECTORY: /etc/tls
---
# The file for --command-config, with which `quorate` uses the certificate of its pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tenants-client
data:
  client.properties: |
    security.protocol=SSL
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/tls/ca.pem
    ssl.keystore.type=PEM
    ssl.keystore.location=/etc/tls/key.pem
---
apiVersion: v1
kind: Service
metadata:
  name: tenants-controller
spec:
  clusterIP: None
  # The monitoring must also find the pods that are not ready.
  publishNotReadyAddresses: true
  selector: {app: tenants-controller}
  ports:
    - {name: controller, port: 9093}
---
# Each controller has a Service of its own, whose address stays the same when the pod is replaced. With the address of
# the pod, DNS caches would hide a restarted controller from its peers, although the controller is ready.
# A controller is ready only when there is a leader, so the election needs the pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: tenants-controller-1
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tenants-controller-1}
  ports: [{name: controller, port: 9093}]
---
apiVersion: v1
kind: Service
metadata:
  name: tenants-controller-2
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tenants-controller-2}
  ports: [{name: controller, port: 9093}]
---
apiVersion: v1
kind: Service
metadata:
  name: tenants-controller-3
spec:
  publishNotReadyAddresses: true
  selector: {statefulset.kubernetes.io/pod-name: tenants-controller-3}
  ports: [{name: controller, port: 9093}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tenants-controller
spec:
  serviceName: tenants-controller
  replicas: 3
  # The ids of the controllers begin at 1.
  ordinals: {start: 1}
  # The first pod cannot become ready without the others.
  podManagementPolicy: Parallel
  # With parallel pods, a rolling update deletes a pod although another is down. The guide replaces them safely.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {app: tenants-controller}
  template:
    metadata:
      labels: {app: tenants-controller}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Two controllers on one node would fail together. Remove this to try it on a single node.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: tenants-controller}
      containers:
        - name: controller
          image: registry.example.com/tenant-service:VERSION
          args: [controller, --directory=$(KAFKA_LOG_DIR), "--listen=0.0.0.0:9093", "--http=0.0.0.0:9404"]
          envFrom:
            - configMapRef: {name: tenants}
            # This ConfigMap exists only while the guide bootstraps the cluster.
            - configMapRef: {name: tenants-bootstrap, optional: true}
            # The commands create, delete and adopt run in these pods. The controller itself does not use the bucket.
            - secretRef: {name: tenants-s3}
          env:
            - {name: STORAGE, value: "s3://BUCKET/tenants"}
            - name: CONTROLLER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # These variables describe the controller to `quorate recover`.
            - {name: KAFKA_NODE_ID, value: $(CONTROLLER_ID)}
            - {name: KAFKA_PROCESS_ROLES, value: controller}
            - {name: KAFKA_CONTROLLER_LISTENER_NAMES, value: CONTROLLER}
            - {name: KAFKA_LISTENERS, value: "CONTROLLER://tenants-controller-$(CONTROLLER_ID):9093"}
            - {name: KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS, value: $(CONTROLLERS)}
            - {name: KAFKA_LOG_DIR, value: /var/lib/tenant-service/controller}
          ports:
            - {name: controller, containerPort: 9093}
            - {name: http, containerPort: 9404}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # All Kubernetes nodes must route the pod's Service to the new pod before the next controller may stop.
            initialDelaySeconds: 10
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /etc/tls, readOnly: true}
            - {name: data, mountPath: /var/lib/tenant-service}
            - {name: client, mountPath: /etc/quorate}
      volumes:
        - name: client
          configMap: {name: tenants-client}
        - name: tls
          secret: {secretName: tenants-controller-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenants-controller
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: tenants-controller}
---
# Workers have no Service: routers learn the address of each pod from the controllers.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenants-worker
spec:
  replicas: 3
  # A new worker gets one shard as a trial. This leaves time for that before the next old worker stops.
  minReadySeconds: 10
  # The successor runs before a worker leaves, so the others need no spare capacity.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: tenants-worker}
  template:
    metadata:
      labels: {app: tenants-worker}
    spec:
      # Keep this above --leave-seconds.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: tenants-worker}
      containers:
        - name: worker
          image: registry.example.com/tenant-service:VERSION
          # The memory limit below must cover twice the write buffer, and 1 GiB more.
          args: [worker, "--listen=0.0.0.0:7000", --leave-seconds=25, --max-shards=100, --write-buffer-mib=512]
          envFrom:
            - configMapRef: {name: tenants}
            - secretRef: {name: tenants-s3}
          env:
            - {name: STORAGE, value: "s3://BUCKET/tenants"}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          ports:
            - {name: http, containerPort: 7000}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
          # A new worker is ready when it has served a trial shard, so a bad release stops at its first pod.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 250m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /etc/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: tenants-worker-tls, defaultMode: 0440}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenants-worker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: tenants-worker}
---
# Workers do not authenticate requests, so only routers and the monitoring may reach them.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: tenants-worker
spec:
  podSelector:
    matchLabels: {app: tenants-worker}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: tenants-router}
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: tenants-router
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: tenants-router}
  template:
    metadata:
      labels: {app: tenants-router}
    spec:
      # The sleep below, and 20 seconds for the running requests.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: tenants-router}
      containers:
        - name: router
          image: registry.example.com/tenant-service:VERSION
          args: [router, "--listen=0.0.0.0:8080"]
          envFrom:
            - configMapRef: {name: tenants}
          ports:
            - {name: http, containerPort: 8080}
          # New connections keep arriving until all nodes have removed the pod from the Service.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: http}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /etc/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: tenants-router-tls, defaultMode: 0440}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tenants-router
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: tenants-router}
---
apiVersion: v1
kind: Service
metadata:
  name: tenants
spec:
  selector: {app: tenants-router}
  ports:
    - {name: http, port: 80, targetPort: http}
---
# Give this claim a storage class that does not fail together with the volumes of the controllers.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: tenants-controller-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: tenants-controller-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 600
      template:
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
              image: registry.example.com/tenant-service:VERSION
              # The copies keep one backup for each day of the week.
              command:
                - sh
                - -ec
                - |
                  quorate backup --bootstrap-controller "$CONTROLLERS" --command-config /etc/quorate/client.properties \
                    --output /backups/metadata.backup
                  quorate recover --rehearse --from /backups/metadata.backup
                  cp /backups/metadata.backup "/backups/metadata-$(date +%a).backup"
              envFrom:
                - configMapRef: {name: tenants}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: client, mountPath: /etc/quorate}
                - {name: tls, mountPath: /etc/tls, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: tenants-controller-backup}
            - name: client
              configMap: {name: tenants-client}
            # A backup needs the same permission as a router: to read the metadata.
            - name: tls
              secret: {secretName: tenants-router-tls, defaultMode: 0440}
