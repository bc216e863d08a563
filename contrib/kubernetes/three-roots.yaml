# A patch for mesh.yaml: three roots with their state in etcd. How to use it: docs/kubernetes.md.

# Only the leader is ready, so the service leads to it.
apiVersion: v1
kind: Service
metadata: { name: mesh-root }
spec:
  selector: { app: mesh-root, statefulset.kubernetes.io/pod-name: null }
  publishNotReadyAddresses: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: mesh-root }
spec:
  replicas: 3
  # A rolling update would wait for standbys to become ready.
  updateStrategy: { type: OnDelete }
  template:
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector: { matchLabels: { app: mesh-root } }
              topologyKey: kubernetes.io/hostname
      containers:
        - name: mesh
          args: [--role, root, --listen, ':7421', --http, ':7420', --root-key-file, /run/root/key]
          env:
            - { name: MESH_ETCD, value: 'http://etcd:2379' }
          readinessProbe: { periodSeconds: 1, failureThreshold: 2, timeoutSeconds: 5 }
          volumeMounts: [{ name: root-key, mountPath: /run/root, readOnly: true }]
      volumes: [{ name: root-key, secret: { secretName: mesh-root-key } }]
---
# The workers are the store nodes.
apiVersion: apps/v1
kind: Deployment
metadata: { name: mesh-worker }
spec:
  # A stopping worker needs a running one to take its data.
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 1 } }
