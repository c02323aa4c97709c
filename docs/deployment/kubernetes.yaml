# Three nodes. docs/operate/deployment.md explains how to create the Secret `rivven` that they need.

# Gives each pod a DNS name that stays when its IP address changes.
apiVersion: v1
kind: Service
metadata:
  name: rivven-nodes
spec:
  clusterIP: None
  # A pod is ready only once the cluster has formed, and forming it needs these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: rivven
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
    - { name: peers, port: 9093, targetPort: peers }
    - { name: swim, port: 9093, targetPort: swim, protocol: UDP }
    - { name: admin, port: 9094, targetPort: admin }
---
# The bootstrap address for clients, rivven:9092. It leads only to ready pods.
apiVersion: v1
kind: Service
metadata:
  name: rivven
spec:
  selector:
    app.kubernetes.io/name: rivven
  ports:
    - { name: kafka, port: 9092, targetPort: kafka }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rivven
spec:
  # Two of three nodes keep the Raft majority and min.insync.replicas=2.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: rivven
---
# This file leaves the Kafka and admin ports without authentication.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: rivven
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: rivven
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: rivven
    - from:
        - podSelector: {}
      ports:
        - port: kafka
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: admin
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rivven
spec:
  serviceName: rivven-nodes
  replicas: 3
  # No pod is ready without the others, so starting them in order would never end.
  podManagementPolicy: Parallel
  # A pod is ready before its replicas are in sync. This gives them time during a rolling update.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/name: rivven
  template:
    metadata:
      labels:
        app.kubernetes.io/name: rivven
    spec:
      # The node needs up to 20 s to hand over its leaderships and to flush its logs.
      terminationGracePeriodSeconds: 30
      # The Service `rivven` would otherwise add RIVVEN_* variables, which the node reads as settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Makes the volume writable and the secret readable.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: rivven
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: rivven
      containers:
        - name: rivven-node
          image: rivven-node:0.1.5
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: rivven-nodes.$(POD_NAMESPACE).svc.cluster.local
            - name: RIVVEN_NODE_ID
              value: $(POD_NAME)
            - name: RIVVEN_ADVERTISED_CLIENT_ADDR
              value: $(POD_NAME).$(DOMAIN):9092
            - name: RIVVEN_ADVERTISED_CLUSTER_ADDR
              value: $(POD_NAME).$(DOMAIN):9093
            - name: RIVVEN_ADMIN_ADDR
              value: 0.0.0.0:9094
            # The three pods that form the cluster. Later ones join through them.
            - name: RIVVEN_SEEDS
              value: rivven-0.$(DOMAIN):9093,rivven-1.$(DOMAIN):9093,rivven-2.$(DOMAIN):9093
            # Below the volume's root, which holds lost+found and cannot be moved away for a restore.
            - name: RIVVEN_DATA_DIR
              value: /var/lib/rivven/data
            - name: RIVVEN_SECURITY_MODE
              value: shared_secret
            - name: RIVVEN_SECURITY_SECRET_FILE
              value: /etc/rivven/secret
            - name: RIVVEN_SECURITY_PREVIOUS_SECRET_FILE
              value: /etc/rivven/previous-secret
            - name: RIVVEN_LOG_FORMAT
              value: json
          ports:
            - { name: kafka, containerPort: 9092 }
            - { name: peers, containerPort: 9093 }
            - { name: swim, containerPort: 9093, protocol: UDP }
            - { name: admin, containerPort: 9094 }
          # Allows ten minutes for opening the stores.
          startupProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Independent of the cluster, so that a lost quorum restarts no pod.
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          # The node sizes its buffers by the memory limit. A CPU limit would delay heartbeats.
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/rivven }
            - { name: secret, mountPath: /etc/rivven, readOnly: true }
      volumes:
        - name: secret
          secret:
            secretName: rivven
            # 0440 in octal.
            defaultMode: 288
            items:
              - { key: secret, path: secret }
              - { key: previous-secret, path: previous-secret }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
