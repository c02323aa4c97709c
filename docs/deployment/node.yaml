# The same file serves every host. Put your hosts' names into `seeds`.
cluster:
  node_id: ${HOSTNAME}
  data_dir: /var/lib/rivven/data
  client_addr: 0.0.0.0:9092
  cluster_addr: 0.0.0.0:9093
  advertised_client_addr: ${HOSTNAME}:9092
  advertised_cluster_addr: ${HOSTNAME}:9093
  admin_addr: 127.0.0.1:9094
  seeds: ["node-1:9093", "node-2:9093", "node-3:9093"]
  security:
    mode: shared_secret
    secret_file: /etc/rivven/secret
