# The tenant service, for Kubernetes 1.31 or later; see docs/tenant-service.md.
# Set the image, CLUSTER_ID and STORAGE, and create the secrets, before you apply it.
# No container has a limit for the CPU, because throttling would delay heartbeats.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tenants
data:
  # Each cluster needs its own id; `quorate random-uuid` prints one.
  CLUSTER_ID: Hn4xW0bUSdeY7pKf3sGv9A
  CONTROLLERS: tenants-controller-1.tenants-controller:9093,tenants-controller-2.tenants-controller:9093,tenants-controller-3.tenants-controller:9093
  STORAGE: s3://BUCKET/tenants
  TLS_DIRECTORY: /etc/tls
---
apiVersion: v1
kind: Service
metadata:
  name: tenants-controller
spec:
  clusterIP: None
  # A controller is ready only when there is a leader, and the election needs the addresses.
  publishNotReadyAddresses: true
  selector: {app: tenants-controller}
  ports:
    - {name: controller, port: 9093}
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
          args: [controller, --directory=/var/lib/tenant-service/controller, "--listen=0.0.0.0:9093", "--http=0.0.0.0:9404"]
          envFrom:
            - configMapRef: {name: tenants}
          env:
            - name: CONTROLLER_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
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
      volumes:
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
          # Measure how many of your shards fit into the memory limit below.
          args: [worker, "--listen=0.0.0.0:7000", --leave-seconds=25, --max-shards=100]
          envFrom:
            - configMapRef: {name: tenants}
            - secretRef: {name: tenants-s3}
          env:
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
