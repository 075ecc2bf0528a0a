# A three-member cluster on one host, for development and tests. It has no TLS, so its client ports
# are published only on 127.0.0.1. See "Docker Compose" in docs/guides/install.md.
#
# After the first `docker compose up`, create the cluster with `docker compose exec etcd1 etcd init`.
# No service runs that command, because it would then create an empty cluster if the volumes were lost.
name: quorate

x-member: &member
  image: ${QUORATE_IMAGE:?set QUORATE_IMAGE to the name of the Quorate image}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [join-secret]
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
    timeout: 10s
    start_period: 1m

x-environment: &environment
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_AUTO_JOIN: "true"
  ETCD_AUTO_JOIN_SECRET_FILE: /run/secrets/join-secret
  ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380

services:
  etcd1:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["etcd1:/var/lib/etcd"]
  etcd2:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["etcd2:/var/lib/etcd"]
  etcd3:
    <<: *member
    environment:
      <<: *environment
      ETCD_NAME: etcd3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["etcd3:/var/lib/etcd"]

volumes:
  etcd1:
  etcd2:
  etcd3:

secrets:
  join-secret:
    file: ./join-secret
