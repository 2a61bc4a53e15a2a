package e2e

import "slices"

var fileForms = slices.Concat(plainForms, variableForms, overrideForms, toleratedForms, composeForms)

var (
	secretFile = []string{"pw", "secret"}
	secretTop  = "secrets: {pw: {file: pw}}\nconfigs: {c: {file: pw}}"
)

var plainForms = []fileForm{
	{keys: `command: "a 'b c' \"d\" # e; f", entrypoint: [g, ""], user: "1:2", working_dir: /w, hostname: "{{.Task.Slot}}"`},
	{keys: `command: "", entrypoint: [], tty: true, stdin_open: true, init: true, read_only: true, stop_signal: SIGINT, stop_grace_period: 1m2s`},
	{keys: `environment: {A: 1.10, B: 010, C: 0x1f, E: yes, F: null, G: "", H: 1e3, I: 2020-01-02, J: 1_000, STAGE: "", NUMBER: null, K: 12:30}`},
	{keys: `environment: [A=1, A2==, B, C=, STAGE, NUMBER=, "D=a\nb"], labels: [a, b=, c=d=e]`},
	{keys: `env_file: [e, f], environment: [A=own]`, files: []string{"e", "\ufeffA=1\r\nB=\"q\" # c\nSTAGE\nUNSET\nNUMBER=\n C=$A\n", "f", "B=2"}},
	{keys: `env_file: /dev/null`},
	{keys: `ports: [80, "8001:81", "8002-8003:82-83/udp", "8004-8005:84", {target: 85, published: "8006", mode: host}]`},
	{keys: `ports: ["127.0.0.1:8007:80"]`},
	{keys: `volumes: [/anonymous, "vv:/v:ro", "ww:/w/:nocopy", "./:/here", {type: tmpfs, target: /t, tmpfs: {size: 1000}}]`, top: "volumes: {vv: , ww: {name: w, labels: [a=b]}}"},
	{keys: `volumes: ["vv:/v"]`, top: "volumes: {vv: {external: {name: outer}}}"},
	{keys: `networks: {n: {aliases: [x, y]}, m: }`, top: "networks: {n: {internal: true, ipam: {config: [{subnet: 10.77.0.0/24}]}}, m: {attachable: true}, unused: }"},
	{keys: `secrets: [pw, {source: pw, target: b, mode: 0400, uid: "1"}], configs: [c, {source: c, target: /d, mode: 292}]`, top: secretTop, files: secretFile},
	{keys: `healthcheck: {test: "a || b", interval: 1s, retries: 2, start_period: 1m}, ulimits: {nofile: {soft: 10, hard: 20}, nproc: 30}`},
	{keys: `healthcheck: {disable: true}, cap_add: [net_admin, CAP_CHOWN], cap_drop: [ALL], sysctls: [net.core.somaxconn=9]`},
	{keys: `extra_hosts: ["b:10.0.0.2", "a=10.0.0.1", "c:::1"], dns: 10.0.0.3, dns_search: [a.example, b.example], logging: {driver: json-file, options: {max-file: 2}}`},
	{keys: `deploy: {mode: global, endpoint_mode: dnsrr, resources: {limits: {cpus: 0.3, memory: 1.5g, pids: 9}, reservations: {cpus: "0.001"}}}`},
	{keys: `deploy: {replicas: "2", update_config: {delay: 1s}, rollback_config: {parallelism: 0}, restart_policy: {condition: on-failure, max_attempts: 2}}`},
	{keys: `x-1: &x {user: x, tty: true}, x-2: &y {<<: *x, tty: false, hostname: y}, <<: [*x, *y], user: own, labels: &l {a: b}, environment: *l`},
	{keys: `x-own: {a: b}, privileged: true, container_name: own, expose: [80], links: [b], network_mode: bridge`, top: "version: '3.8'\nx-top: 1"},
	{keys: `depends_on: [elsewhere]`},

	{keys: `environment: {x-api-key: k}, labels: {x-a: b}, deploy: {labels: {x-team: shop}}`},
	{keys: `networks: {x-net: }, volumes: ["x-v:/v"]`, top: "networks: {x-net: }\nvolumes: {x-v: {labels: {x-a: b}}}"},
	{keys: `networks: {n: {ipv4_address: 10.78.0.9}}`, top: "networks: {n: {ipam: {config: [{subnet: 10.78.0.0/24}]}}}"},
	{keys: `restart: always`},
	{keys: `restart: "no"`},
	{keys: `restart: "on-failure:3"`},
	{keys: `tmpfs: ["/t:size=1m,noexec,uid=1"]`},
	{keys: `oom_score_adj: 5`},
	{keys: `secrets: [{source: pw, mode: "0440"}]`, top: secretTop, files: secretFile},
	{keys: `depends_on: [b]`, top: "  b: {image: IMAGE, depends_on: [a]}", refusal: "depends_on has a cycle"},
}

var variableForms = []fileForm{
	{keys: `environment: {A: "$STAGE/${STAGE}$UNSET", B: "${EMPTY:-a}${EMPTY-b}${UNSET-c}", C: "$$a $${b}", D: "${STAGE:?x}", E: "${UNSET:-a:b-c}"}`},
	{keys: `deploy: {replicas: $NUMBER}, ports: ["801$NUMBER:80"], ulimits: {nproc: $NUMBER}, read_only: "${UNSET:-true}"`},
	{keys: `user: "${UNSET:-}", hostname: "$UNSET", working_dir: "$UNSET", restart: "$UNSET", stop_signal: "$UNSET", command: "$UNSET"`},
	{keys: `environment: [A=$STAGE]`, files: []string{".env", "STAGE=dev\nIN_FILE=1"}},
	{keys: `environment: {A: "${UNSET:-a\nb}"}`},
	{keys: `volumes: ["vv:/v"]`, top: "volumes: {vv: {name: $STAGE-data}}"},
	{keys: `environment: ["A=${UNSET:-a$$b}"]`},
	{keys: `environment: ["A=${UNSET:-${STAGE}}"]`},
	{keys: `command: "run --name $STAGE-db now"`},
	{keys: `environment: ["A=${STAGE:+on}", "B=5$"]`},
}

var overrideForms = []fileForm{
	{keys: `user: a, command: [a], environment: {A: a, B: b}, labels: [a=a, b=b]`, later: `user: b, command: b c, environment: [B=c, C], labels: {b: "", c: c}`},
	{keys: `ports: ["8020:80", "8021:81"], volumes: ["/a", "vv:/v"]`, top: "volumes: {vv: , ww: }", later: `ports: [{published: 8020, target: 82}], volumes: ["ww:/v"]`},
	{keys: `secrets: [pw], configs: [c]`, top: secretTop, files: secretFile, later: `secrets: [{source: pw, target: b}], configs: [{source: c, target: /d}]`},
	{keys: `environment: [A=a, B=b]`, later: `env_file: e`, files: []string{"e", "A=file"}},
	{keys: `deploy: {replicas: 2, update_config: {parallelism: 2}}, healthcheck: {retries: 2}`, later: `deploy: {replicas: 0, update_config: {parallelism: 0}}, healthcheck: {retries: 0}`},
	{keys: `networks: {default: {aliases: [a]}}, logging: {driver: json-file, options: {max-file: 2}}`, later: `networks: {default: {aliases: [b]}}, logging: {driver: local}`},
	{keys: `ulimits: {nofile: {soft: 1, hard: 2}}, cap_add: [CHOWN], extra_hosts: ["a:10.0.0.1"]`, later: `ulimits: {nofile: 3}, cap_add: [KILL], extra_hosts: ["b:10.0.0.2"]`},
	{keys: `volumes: ["vv:/v"]`, top: "volumes: {vv: {name: first}}", files: []string{"b.yaml", "volumes: {vv: {labels: [a=b]}}"}},

	{keys: `user: app, working_dir: /w, hostname: h, stop_signal: SIGINT`, later: `user: "${UNSET:-}", working_dir: "", hostname: "", stop_signal: ""`},
	{keys: `environment: [A=a, B=b, C=c]`, later: `environment: [A, B=]`},
	{keys: `env_file: e`, later: `env_file: f, environment: {B: ""}`, files: []string{"e", "A=a\nB=b", "f", "A="}},
	{keys: `command: [a], entrypoint: b`, later: `command: [], entrypoint: ""`},
	{keys: `read_only: true, tty: true, init: true, stop_grace_period: 3s`, later: `read_only: false, tty: false, init: false, stop_grace_period: 0s`},
	{keys: `healthcheck: {test: a, interval: 1s}`, later: `healthcheck: {test: [], interval: 0s}`},
	{keys: `healthcheck: {disable: true}`, later: `healthcheck: {disable: false}`},
	{
		keys:  `deploy: {endpoint_mode: dnsrr, placement: {max_replicas_per_node: 1}, resources: {limits: {memory: 9m}}, update_config: {order: start-first, delay: 1s}}`,
		later: `deploy: {endpoint_mode: "", placement: {max_replicas_per_node: 0}, resources: {limits: {memory: "0"}}, update_config: {delay: 0s}}`,
	},
	{keys: `tty: true`, later: `image: "$UNSET"`},

	{keys: `healthcheck: {test: [CMD, a]}`, later: `healthcheck: {test: [CMD, b]}`},
	{keys: `dns: [10.0.0.1], deploy: {placement: {constraints: [node.role==manager]}}`, later: `dns: [10.0.0.1], deploy: {placement: {constraints: [node.role==manager]}}`},
	{keys: `ports: ["8022:53/udp"]`, later: `ports: ["8022:53"]`},
	{keys: `networks: {default: {aliases: [a]}}`, later: `networks: {default: {}}`},
}

var toleratedForms = []fileForm{
	{keys: `environment: ["MODE = prod"]`},
	{keys: `deploy: {resources: {limits: {cpus: "$UNSET"}, reservations: {cpus: "$UNSET"}}}`},
	{keys: `container_name: "$UNSET", shm_size: "$UNSET", extra_hosts: ["$UNSET"], tmpfs: "$UNSET", depends_on: ["$UNSET"], devices: ["$UNSET"]`},
	{keys: `container_name: a, shm_size: much, devices: ["a:b:c:d"], cgroupns_mode: host`},
	{keys: `extra_hosts: [name, "a:10.0.0.1"]`},
	{keys: `extra_hosts: {name: , a: 10.0.0.1}`},
	{keys: `build: {context: ., args: ["A = 1"]}`},
	{keys: `build: {context: ., env_file: x}`},
	{keys: `tmpfs: [relative]`},
	{keys: `tmpfs: ["/t:mpol=local"]`},
	{keys: `volumes: ["vv:/v"]`, top: `volumes: {vv: {external: true, driver: "$UNSET"}}`},
}

var composeForms = []fileForm{
	{keys: `mem_limit: 9m, cpus: 0.5, scale: 2, group_add: ["1"], label_file: l`, files: []string{"l", "a=1\nb=${a}2"}},
	{keys: `env_file: [{path: missing, required: false}], profiles: []`, top: "  b: {image: IMAGE, profiles: [p], env_file: missing}"},
	{keys: `secrets: [s], configs: [c]`, top: "secrets: {s: {environment: STAGE}}\nconfigs: {c: {content: $STAGE}}"},
	{keys: `deploy: {labels: {ovnd.allow: {80: [a, any]}, ovnd.allow.81: [a]}}`},
	{keys: `user: a, ports: ["8030:80"], environment: {A: a, B: b}`, later: `user: !reset null, ports: !override ["8031:80"], environment: {A: !reset null, B: !override ""}`},
	{keys: `extends: b, environment: [A=a], dns: !reset []`, top: "  b: {image: IMAGE, user: b, environment: {A: b, B: b}, dns: [10.0.0.1]}"},
	{
		keys: `extends: {file: sub/x.yaml, service: x}, volumes: [/own]`,
		files: []string{
			"sub/x.yaml", "services: {x: {extends: {file: deep/y.yaml, service: y}, env_file: e, user: $STAGE}, unused: {extends: missing}}", "sub/e", "A=a",
			"sub/deep/y.yaml", "services: {y: {extends: z, volumes: ['./:/y']}, z: {tty: '${UNSET:-true}'}}",
		},
	},
	{
		keys: `user: own`, top: "include: [sub/i.yaml, {path: [sub/j.yaml, sub/k.yaml], project_directory: ., env_file: sub/e}]",
		files: []string{
			"sub/i.yaml", "include: [l.yaml]\nservices: {a: {user: i, hostname: $H}, i: {image: IMAGE, environment: [H, STAGE], volumes: ['./:/i']}}", "sub/.env", "H=h\nSTAGE=dev",
			"sub/j.yaml", "services: {j: {image: IMAGE, user: $U, volumes: ['./:/j']}}", "sub/k.yaml", "services: {j: {hostname: k}}", "sub/e", "U=u",
			"sub/l.yaml", "services: {l: {image: IMAGE, user: $H}}",
		},
	},
}
