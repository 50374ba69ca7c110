# The first run on any platform: `docker compose up` builds Revoq from this directory, and starts a replica and a broker node.
# See docs/operations/install.md. deploy/compose has a replicated cluster.
name: revoq-local

services:
  revoq:
    image: revoq:source
    build:
      context: .
      dockerfile: deploy/container/Containerfile.source
      # Without a value, each is passed on only if the shell has it.
      args: [BUILD_IMAGE, RUNTIME_IMAGE]
    pull_policy: build
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ports: ["127.0.0.1:8883:8883"]
    volumes: ["data:/var/lib/revoq"]

volumes:
  data:
