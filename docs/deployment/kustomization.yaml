# The nodes of kubernetes.yaml with TLS, logins and ACLs: kubectl apply -k docs/deployment
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
# The names in cert-manager.yaml have the namespace too.
namespace: default
resources: [kubernetes.yaml, cert-manager.yaml]
patches:
  - path: kubernetes-tls.yaml
    target: { kind: StatefulSet, name: rivven }
