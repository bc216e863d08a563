# A root with its data on a volume, and workers that may be scaled. How to use it: docs/kubernetes.md.

# A root that starts again finds room: workers that have taken its place give way.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: { name: mesh-root }
value: 1000
---
apiVersion: v1
kind: Service
metadata: { name: mesh-root }
spec:
  # By name: another replica would be the root of a mesh of its own.
  selector: { statefulset.kubernetes.io/pod-name: mesh-root-0 }
  # Workers find a root that is not ready as well, as one with a full store.
  publishNotReadyAddresses: true
  ports:
    - { name: https, port: 7420 }
    - { name: nodes, port: 7421 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: mesh-root }
spec:
  replicas: 1
  serviceName: mesh-root
  # A pod that cannot start is replaced as well, when the next version is applied.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: mesh-root } }
  template:
    metadata: { labels: { app: mesh-root } }
    spec:
      priorityClassName: mesh-root
      terminationGracePeriodSeconds: 60
      # Process 1 is then one that ends what `kubectl exec` leaves behind.
      shareProcessNamespace: true
      # Nodes, and builds without walls, have no business with the cluster.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The root needs no rights, and passes Pod Security at the level `restricted`.
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        # The group gets the volume, but not what the node keeps there: a node refuses keys that others can read.
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: mesh
          image: mesh
          imagePullPolicy: IfNotPresent
          args: [--name, root, --role, 'root,store', --listen, ':7421', --http, ':7420']
          # A directory that the node makes, for itself alone.
          env: [{ name: MESH_DATA, value: /var/lib/mesh/node }]
          ports: [{ containerPort: 7420 }, { containerPort: 7421 }]
          # Without requests the root is the first to go where a machine runs out of memory.
          resources: { requests: { cpu: 500m, memory: 1Gi } }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          volumeMounts: [{ name: data, mountPath: /var/lib/mesh }]
          # A node answers these once it has read its journal and its store, which may take a while.
          startupProbe:
            { httpGet: { path: /healthz, port: 7420 }, periodSeconds: 5, failureThreshold: 720 }
          livenessProbe:
            { httpGet: { path: /healthz, port: 7420 }, timeoutSeconds: 10, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: 7420 }, timeoutSeconds: 10 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 100Gi } } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: mesh-worker }
spec:
  # `replicas` is not set here: `kubectl apply` would undo `kubectl scale`.
  selector: { matchLabels: { app: mesh-worker } }
  # Also a cluster without room for one more worker gets new ones; each may first wait for builds of an old one.
  strategy: { rollingUpdate: { maxUnavailable: 1 } }
  progressDeadlineSeconds: 2400
  template:
    metadata: { labels: { app: mesh-worker } }
    spec:
      # After SIGTERM the node finishes its builds and hands its data over, within --drain-deadline.
      terminationGracePeriodSeconds: 1800
      # Also a node that has just begun to start then ends at SIGTERM.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
        - name: mesh
          image: mesh
          imagePullPolicy: IfNotPresent
          args: [--listen, ':7421', --join-token-file, /run/mesh-token/token, --drain-deadline, 29m]
          ports: [{ containerPort: 7420 }, { containerPort: 7421 }]
          # A worker starts where a machine has this much left. What is requested is for builds, and 1 GiB more for the
          # node: where a container exceeds its memory, Kubernetes may end all of it.
          resources: { requests: { cpu: '2', memory: 4Gi }, limits: { cpu: '2', memory: 5Gi } }
          env:
            # Where workers fetch blobs from each other, and Kubernetes asks how the node is.
            - { name: MESH_HTTP, value: ':7420' }
            - name: MESH_MEMORY
              valueFrom: { resourceFieldRef: { resource: requests.memory } }
            # Below 15 % Kubernetes ends pods.
            - { name: MESH_KEEP_FREE, value: 20% }
          # The walls of sealed builds are namespaces and mounts. SYS_PTRACE lets the worker pause compilers.
          securityContext:
            capabilities: { add: [SYS_ADMIN, NET_ADMIN, SYS_PTRACE] }
            seccompProfile: { type: Unconfined }
            appArmorProfile: { type: Unconfined }
          # A new version whose workers do not reach the root replaces no others.
          readinessProbe: { httpGet: { path: /readyz, port: 7420 }, timeoutSeconds: 10 }
          volumeMounts:
            - { name: token, mountPath: /run/mesh-token }
            - { name: data, mountPath: /var/lib/mesh }
      volumes:
        - { name: token, secret: { secretName: mesh-token } }
        - { name: data, emptyDir: {} }
