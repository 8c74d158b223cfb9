# A three-node cluster with replicated queues on one machine. Build the image from this repository and start
# it:
#
#     make image && docker load -i bin/millrace-image.tar
#     export MILLRACE_ADMIN_TOKEN=$(openssl rand -hex 16)
#     docker compose -f deploy/compose.yaml up -d
#
# Clients connect to ports 1883, 1884 and 1885 as the user millrace-client. Print its generated password:
#
#     docker compose -f deploy/compose.yaml run --rm first-user --print
#
# To add users and ACL rules, see docs/security/authentication.md and docs/security/authorization.md. The dashboard
# is at 127.0.0.1:18083 and requires the admin token.
name: millrace

x-node: &node
  image: millrace:dev
  restart: unless-stopped
  depends_on:
    certificates:
      condition: service_completed_successfully
    first-user:
      condition: service_completed_successfully
  stop_grace_period: 30s
  ulimits:
    nofile: 1100000

x-environment: &environment
  MILLRACE_ACCESS__USERS: /credentials/users
  MILLRACE_ADMIN__ADDRESS: ":18083"
  MILLRACE_ADMIN__TOKEN: ${MILLRACE_ADMIN_TOKEN:?set MILLRACE_ADMIN_TOKEN to a secret token for the dashboard and admin API}
  MILLRACE_CLUSTER__ADDRESS: ":7946"
  MILLRACE_CLUSTER__JOIN: millrace1:7946,millrace2:7946,millrace3:7946
  MILLRACE_CLUSTER__TLS__CERT: /certificates/certs/node.pem
  MILLRACE_CLUSTER__TLS__KEY: /certificates/certs/node-key.pem
  MILLRACE_CLUSTER__TLS__CA: /certificates/certs/ca.pem

services:
  certificates: # generates the cluster certificates once and stores them in a separate volume
    image: millrace:dev
    command: [cluster, init, /data/certs]
    volumes: ["certificates:/data"]

  first-user: # generates the user millrace-client once
    image: millrace:dev
    entrypoint: [/millrace, first-user, /data]
    volumes: ["credentials:/data"]

  millrace1:
    <<: *node
    environment:
      <<: *environment
      MILLRACE_NODE__NAME: millrace1
      MILLRACE_CLUSTER__ADVERTISE: millrace1:7946
    ports: ["1883:1883", "127.0.0.1:18083:18083"]
    volumes: ["node1:/data", "certificates:/certificates:ro", "credentials:/credentials:ro"]

  millrace2:
    <<: *node
    environment:
      <<: *environment
      MILLRACE_NODE__NAME: millrace2
      MILLRACE_CLUSTER__ADVERTISE: millrace2:7946
    ports: ["1884:1883", "127.0.0.1:18084:18083"]
    volumes: ["node2:/data", "certificates:/certificates:ro", "credentials:/credentials:ro"]

  millrace3:
    <<: *node
    environment:
      <<: *environment
      MILLRACE_NODE__NAME: millrace3
      MILLRACE_CLUSTER__ADVERTISE: millrace3:7946
    ports: ["1885:1883", "127.0.0.1:18085:18083"]
    volumes: ["node3:/data", "certificates:/certificates:ro", "credentials:/credentials:ro"]

volumes:
  certificates:
  credentials:
  node1:
  node2:
  node3:
