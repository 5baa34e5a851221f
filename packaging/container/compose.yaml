# Three nodes on one host, with Redis ports 7379 to 7381 and admin ports 7479 to 7481:
#
#   SQUALL_PASSWORD=... docker compose -f packaging/container/compose.yaml up --wait
x-node: &node
  image: ${SQUALL_IMAGE:-squall}
  # The image is built locally. A registry's image of this name is not this project's.
  pull_policy: never
  environment:
    SQUALL_NODES: node1,node2,node3
    SQUALL_PASSWORD: ${SQUALL_PASSWORD:?choose a password}
  restart: unless-stopped
  stop_grace_period: 1m
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

services:
  node1:
    <<: *node
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:7479:7479"]
    volumes: ["node1:/var/lib/squall"]
  node2:
    <<: *node
    ports: ["127.0.0.1:7380:7379", "127.0.0.1:7480:7479"]
    volumes: ["node2:/var/lib/squall"]
  node3:
    <<: *node
    ports: ["127.0.0.1:7381:7379", "127.0.0.1:7481:7479"]
    volumes: ["node3:/var/lib/squall"]

volumes:
  node1:
  node2:
  node3:
