# The replicas of `bft cluster init DIR --replicas 4` on this machine, each in a container with its own limits:
#   BFT_CLUSTER=/path/to/DIR BFT_USER=$(id -u):$(id -g) docker compose --file deploy/compose.yaml up --wait
# A member of several runs only the replica that it has, here DIR/replica-2:
#   BFT_REPLICA=2 BFT_CLUSTER=/path/to/DIR BFT_USER=$(id -u):$(id -g) docker compose --file deploy/compose.yaml up --detach own
# The containers use the host's network, so that DIR works unchanged for clients on this machine.  docs/operating/deploy.md, Containers

x-replica: &replica
  image: bft
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  network_mode: host
  user: ${BFT_USER:?name the owner of the directory, as in BFT_USER=1000:1000}
  restart: unless-stopped
  stop_grace_period: 20s
  cpus: 1.0
  mem_limit: 6g  # with the page cache: docs/operating/disks.md
  pids_limit: 256
  healthcheck:  # healthy: the replica votes, has caught up, and hears a quorum
    test: [CMD, bft, replica, ready, /replica]
    interval: 10s
    timeout: 10s
    retries: 2
    start_period: 30m  # a large state takes long to load
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  replica-0:
    <<: *replica
    volumes: ["${BFT_CLUSTER:?name the directory that holds the replicas}/replica-0:/replica"]
  replica-1:
    <<: *replica
    volumes: ["${BFT_CLUSTER}/replica-1:/replica"]
  replica-2:
    <<: *replica
    volumes: ["${BFT_CLUSTER}/replica-2:/replica"]
  replica-3:
    <<: *replica
    volumes: ["${BFT_CLUSTER}/replica-3:/replica"]
  own:
    <<: *replica
    profiles: [member]  # starts only when it is named
    volumes:
      - type: bind
        source: ${BFT_CLUSTER}/replica-${BFT_REPLICA:-0}
        target: /replica
        bind: {create_host_path: false}
