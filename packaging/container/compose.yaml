# Three nodes on one host, with Redis ports from 7379, admin ports from 7479, cluster ports from
# 7579 and Sentinel ports from 26379:
#
#   SQUALL_PASSWORD=... docker compose -f packaging/container/compose.yaml up --wait
x-node: &node
  image: ${SQUALL_IMAGE:-squall}
  # The image is built locally. A registry's image of this name is not this project's.
  pull_policy: never
  environment:
    SQUALL_NODES: node1,node2,node3
    SQUALL_PASSWORD: ${SQUALL_PASSWORD:?choose a password}
    # The addresses for clients on the host. Remove these lines for clients in other services.
    SQUALL_SETTINGS: |
      node0announceip=127.0.0.1
      node0announceredisport=7379
      node0announceclusterport=7579
      node0announcesentinelport=26379
      node1announceip=127.0.0.1
      node1announceredisport=7380
      node1announceclusterport=7580
      node1announcesentinelport=26380
      node2announceip=127.0.0.1
      node2announceredisport=7381
      node2announceclusterport=7581
      node2announcesentinelport=26381
  restart: unless-stopped
  stop_grace_period: 1m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  node1:
    <<: *node
    ports:
      - "127.0.0.1:7379:7379"
      - "127.0.0.1:7479:7479"
      - "127.0.0.1:7579:7579"
      - "127.0.0.1:26379:26379"
    volumes: ["node1:/var/lib/squall"]
  node2:
    <<: *node
    ports:
      - "127.0.0.1:7380:7379"
      - "127.0.0.1:7480:7479"
      - "127.0.0.1:7580:7579"
      - "127.0.0.1:26380:26379"
    volumes: ["node2:/var/lib/squall"]
  node3:
    <<: *node
    ports:
      - "127.0.0.1:7381:7379"
      - "127.0.0.1:7481:7479"
      - "127.0.0.1:7581:7579"
      - "127.0.0.1:26381:26379"
    volumes: ["node3:/var/lib/squall"]

volumes:
  node1:
  node2:
  node3:
