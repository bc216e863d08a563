# A root and workers on one machine, or on a swarm. First the root, then a token for the workers:
#
#   docker compose up -d root
#   docker compose exec root mesh token create --ephemeral --uses 100 --address root:7421 -q > token
#   docker compose up -d --scale worker=3 worker
services:
  root:
    image: mesh
    hostname: root
    command: [--role, 'root,store', --listen, ':7421', --http, ':7420']
    ports: ['7420:7420', '7421:7421']
    volumes: ['root:/var/lib/mesh']
    # Ends what `docker compose exec` leaves behind, and a node that has just begun to start.
    init: true
    restart: unless-stopped
    stop_grace_period: 1m

  worker:
    image: mesh
    command: [--join-token-file, /run/secrets/token, --drain-deadline, 10m]
    # Where members send jobs and fetch blobs.
    environment: { MESH_LISTEN: ':7421', MESH_HTTP: ':7420' }
    secrets: [token]
    # The walls of sealed builds are namespaces and mounts. With these rights root in the container, as whom unsealed
    # builds run, can become root of the machine. Where every user may make user namespaces, this avoids it:
    # `user: '1000:1000'`, and `systempaths=unconfined` among the options in the place of `cap_add`.
    # SYS_PTRACE lets the worker pause compilers.
    cap_add: [SYS_ADMIN, NET_ADMIN, SYS_PTRACE]
    security_opt: ['seccomp=unconfined', 'apparmor=unconfined']
    init: true
    restart: unless-stopped
    # Running builds may end before the container does.
    stop_grace_period: 11m

secrets:
  token:
    file: ./token

volumes:
  root: {}
