# What Docker's stack commands and Compose merge differently.
version: "3.13"
services:
  short:
    command: [other]
    env_file: second.env
    environment: {A: "2"}
    ports: ["8080:81"]
    volumes: ["./a:/a", "./other:/html"]
    secrets: [{source: password, target: moved}]
  long:
    networks: {back: {aliases: [only]}}
    configs: [{source: page, target: /moved.html}]
    deploy: {replicas: 0, placement: {constraints: [node.labels.a == b]}}
  more: {image: more}
networks:
  front: &front {labels: {c: d}, internal: true, driver_opts: {encrypted: ""}}
  back: *front
volumes:
  data:
  named: {external: true}
secrets:
  password: {external: true}
