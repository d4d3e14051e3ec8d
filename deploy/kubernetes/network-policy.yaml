# Optional: lets only chosen pods reach the controllers of quorate.yaml; see docs/operations/kubernetes.md.
# Label the brokers first, or they lose their connections to the controllers.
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
    # Whoever reaches this port is an administrator. Whoever may create a pod can also give it a label, so only pods of
    # this namespace are admitted.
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
