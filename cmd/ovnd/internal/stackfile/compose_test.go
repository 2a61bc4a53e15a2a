//go:build linux

package stackfile

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const testStack = "s"

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func convertFiles(o Options) (s *Stack, warnings []string, err error) {
	o.Warn = func(list []string) { warnings = append(warnings, list...) }
	p, err := Load(o)
	if err == nil {
		s, err = p.Stack(testStack)
	}
	return s, warnings, err
}

// A fileCase converts a.yaml, and b.yaml if there is one. Files whose names begin with "given" are those of --env-file.
type fileCase struct {
	name    string
	dialect Dialect
	files   []string // names and contents
	// want are parts of the stack's JSON, of the warnings or of the error. A leading "!" says that one is absent.
	want []string
}

func (c fileCase) run(t *testing.T) {
	t.Chdir(t.TempDir())
	o := Options{Dialect: c.dialect}
	for i := 0; i < len(c.files); i += 2 {
		name := c.files[i]
		check(t, os.MkdirAll(filepath.Dir(name), 0o700))
		check(t, os.WriteFile(name, []byte(c.files[i+1]), 0o600))
		if name == "a.yaml" || name == "b.yaml" {
			o.Files = append(o.Files, name)
		}
		if strings.HasPrefix(name, "given") {
			o.EnvFiles = append(o.EnvFiles, name)
		}
	}
	s, warnings, err := convertFiles(o)
	text, _ := json.Marshal(s)
	got := string(text) + "\n" + strings.Join(warnings, "\n")
	if err != nil {
		got = "error: " + err.Error()
	}
	if err != nil && !strings.HasPrefix(c.want[0], "error: ") {
		t.Fatal(err)
	}
	for _, want := range c.want {
		part, isAbsent := strings.CutPrefix(want, "!")
		if strings.Contains(got, part) == isAbsent {
			t.Errorf("want %s in %s", want, got)
		}
	}
}

// web returns a file with one service.
func web(keys string) []string {
	return []string{"a.yaml", "services: {web: {image: x, " + keys + "}}\n"}
}

func TestConversion(t *testing.T) {
	t.Setenv("OWN", "own")
	for _, c := range []fileCase{
		{"ports with addresses", Swarm, web(`ports: ["127.0.0.1:90:80", "[::1]:90:80", {host_ip: 10.0.0.1, published: "53", target: 53, protocol: udp}]`), []string{
			`"ovnd.host-ip.90":"127.0.0.1,::1"`, `"ovnd.host-ip.53/udp":"10.0.0.1"`, "engine.labels.ovnd.host-ip==true", "!ingress",
		}},
		{"a test has all ports at localhost", Compose, web(`ports: ["127.0.0.1:90:80"]`), []string{"ingress", "!host-ip"}},
		{"start-first", Swarm, web(`ports: ["127.0.0.1:90:80"], deploy: {update_config: {order: start-first}}`), []string{`"Order":"stop-first"`, "start-first becomes"}},
		{"an override opens a port", Swarm, append(web(`ports: ["127.0.0.1:90:80"]`), "b.yaml", `services: {web: {ports: ["90:80"]}}`), []string{"ingress", "!host-ip"}},
		{"an override moves a port", Swarm, append(web(`ports: ["10.0.0.1:90:80"]`), "b.yaml", `services: {web: {ports: ["127.0.0.1:90:80"]}}`), []string{"127.0.0.1", "!10.0.0.1"}},
		{"a merge keeps ports", Swarm, append(web(`ports: ["53:53/udp", "81", "82"]`), "b.yaml", `services: {web: {ports: ["53:53", "83"]}}`), []string{
			`"udp"`, `"TargetPort":81`, `"TargetPort":82`, `"TargetPort":83`,
		}},
		{"reset", Swarm, append(web(`ports: ["5432:80"]`), "b.yaml", "services:\n  web:\n    ports: !reset []"), []string{"!5432"}},
		{"override", Swarm, append(web(`ports: ["5432:80"]`), "b.yaml", "services:\n  web:\n    ports: !override [\"1:80\"]"), []string{"!5432", `"PublishedPort":1,`}},
		{"nested variables", Swarm, web(`environment: {A: "${OWN:-${UNSET}}", B: "${UNSET:-${OWN}}", C: $OWN-x}`), []string{`"A=own","B=own","C=own-x"`, "!is not set"}},
		{"respelled values", Swarm, web(`environment: {A: 1.10, B: 12, C: "007"}`), []string{"value of A for a number", "!value of B", "!value of C"}},
		{"tmpfs", Swarm, web(`tmpfs: ["/run:size=1k,mode=700,noexec"]`), []string{`"Type":"tmpfs"`, `"SizeBytes":1024,"Mode":448,"Options":[["noexec"]]`}},
		{"one-shot", Swarm, web(`restart: "no"`), []string{`"Condition":"none"`}},
		{"awaited to its end", Swarm, web(`depends_on: {m: {condition: service_completed_successfully}}}, m: {image: x`), []string{`"Condition":"none"`, `"Service":"s_m"`}},
		{"Compose runs once", Compose, web(""), []string{`"Condition":"none"`, `"Name":"web"`, `"Attachable":true`}},
		{"limits", Swarm, web("mem_limit: 1k, cpus: 0.3, scale: 2"), []string{`"NanoCPUs":300000000,"MemoryBytes":1024`, `"Replicas":2`}},
		{"ignored keys", Swarm, web("privileged: true, x-a: 1, networks: {default: {ipv6_address: 'fd00::2'}}, volumes: ['/a:/a:z']}, db: {image: x, privileged: true"), []string{
			"services db, web: privileged has no effect", "service web: networks.ipv6_address has no effect", "volumes.bind.selinux", "!x-a",
		}},
		{"bridge", Swarm, []string{"a.yaml", "\ufeffservices: {web: {image: x}}\r\nnetworks:\r\n  default: {driver: bridge, enable_ipv6: true}\r\n---\r\n"}, []string{
			`"Driver":"overlay"`, "network default: enable_ipv6 has no effect", "!is ignored",
		}},
		{"rules as YAML", Swarm, web("command: [\"\\n  a\\n\"], deploy: {labels: {ovnd.allow: {80: [a, b]}, ovnd.allow.81: [c]}}"), []string{
			`"ovnd.allow.80":"a, b"`, `"ovnd.allow.81":"c"`, `["\n  a\n"]`,
		}},
		{"a repeated rule", Swarm, web("deploy: {labels: [ovnd.allow.80=a, ovnd.allow.80=b]}"), []string{"error: a.yaml:1: label ovnd.allow.80 appears twice"}},
		{".env", Compose, append(web("user: $FROM_FILE, env_file: e}, off: {image: x, profiles: [a]}, on: {image: x, profiles: [b]"), ".env", "FROM_FILE=1\nCOMPOSE_PROFILES=b", "e", `Q="a b" # c`), []string{
			`"User":"1"`, `"Q=a b"`, `"Name":"on"`, `"Inactive":["off"]`,
		}},
		{"include and extends", Compose, []string{
			"a.yaml", "include: [sub/i.yaml]\nservices: {web: {extends: {file: sub/i.yaml, service: db}, user: u}}", "sub/i.yaml", "services: {db: {image: x, volumes: ['./d:/d']}}",
		}, []string{`"Name":"db"`, `"User":"u"`, `/sub/d"]`}},
		{"other names", Compose, web("container_name: cc, hostname: h}, db: {image: x, links: ['web:l']"), []string{`"Aliases":["cc","h","l"]`, `"Service":"web"`}},
		{"build", Compose, []string{"a.yaml", "name: shop\nservices: {web: {build: .}}"}, []string{`"Image":"shop-web"`, `"Build":{"context":`}},
		{"contents", Compose, []string{"a.yaml", "services: {web: {image: x, secrets: [a], configs: [b]}}\nsecrets: {a: {environment: OWN}, unused: {file: none}}\nconfigs: {b: {content: hi}}"}, []string{
			`"Data":"b3du"`, `"Data":"aGk="`,
		}},
		{"a shell's words", Compose, web("command: a && b"), []string{`"Args":["a"]`, "command ends at its first"}},
		{"a dependency elsewhere", Swarm, web("depends_on: [db]"), []string{"depends_on.db has no effect"}},

		{"cycle", Swarm, web("depends_on: [db]}, db: {image: x, depends_on: [web]"), []string{"error: depends_on has a cycle: db -> web -> db"}},
		{"unknown dependency", Compose, web("depends_on: [wbe]"), []string{`error: service web: it depends on the undefined service "wbe"`, "Did you mean web?"}},
		{"inactive dependency", Compose, web("depends_on: [db]}, db: {image: x, profiles: [p]"), []string{"error: ", "--profile p"}},
		{"undefined", Swarm, web("networks: [a], volumes: ['bb:/b'], secrets: [c]"), []string{"error: ", `network "a"`, `volume "bb"`, `secret "c": add it to "secrets:"`}},
		{"no image", Swarm, []string{"a.yaml", "services: {web: {user: u}}"}, []string{"error: service web: it has no image"}},
		{"restart", Swarm, web("restart: never"), []string{`error: service web: restart "never"`}},
		{"wrong type", Swarm, web("secrets: [{source: a, target: 1}]"), []string{"error: a.yaml: "}},
	} {
		t.Run(c.name, c.run)
	}
}

// TestOldFiles has the forms that Docker's stacks and compose-go read differently, with what the user is told.
func TestOldFiles(t *testing.T) {
	t.Setenv("STAGE", "prod")
	later := func(first, second string) []string {
		return append(web(first), "b.yaml", "services: {web: {"+second+"}}")
	}
	const kept = "so the value of the earlier file stays"
	for _, c := range []fileCase{
		{"an empty value", Swarm, later("user: app, read_only: true", `user: "${UNSET:-}", read_only: false`), []string{
			`"User":"app"`, `"ReadOnly":true`, "b.yaml: services.web.user is empty", "b.yaml: services.web.read_only is empty",
		}},
		{"an empty variable", Swarm, later("environment: [A=a, B=b]", "environment: [A, B=, C=]"), []string{`["A=a","B=b","C="]`, "variable A is empty", "!variable C"}},
		{"emptied on purpose", Swarm, later("user: app, environment: [A=a, B=b]", `user: !override "", environment: {A: !override "", B: !reset null}`), []string{
			`"Env":["A="]`, "!app", "!" + kept,
		}},
		{"Compose empties", Compose, later("user: app, environment: [A=a]", `user: "", environment: [A=]`), []string{`"Env":["A="]`, "!app", "!" + kept}},
		{"names with x-", Compose, []string{"a.yaml", "services: {web: {image: x, x-own: 1, environment: {x-a: b}, labels: {x-c: d}, networks: [x-n]}}\nnetworks: {x-n: }"}, []string{
			`"x-a=b"`, `"x-c":"d"`, `"Target":"s_x-n"`, "!extensions", "!x-own",
		}},
		{"a left-over restart", Swarm, web(`restart: "no"`), []string{`service web: with restart "no" it stays down`}},
		{"a migration", Swarm, web(`depends_on: {m: {condition: service_completed_successfully}}}, m: {image: x, restart: "no"`), []string{"!stays down"}},
		{"what Docker ignores", Swarm, web(`cgroupns_mode: host, devices: ["a:b:c:d"], build: {a: b}, extra_hosts: [a], tmpfs: ["/t:mpol=local"], environment: ["A = 1"]`), []string{
			"cgroupns_mode has no effect", "devices has no effect", "build has no effect", "extra_hosts a has no effect", "mpol=local has no effect", `"A " has a blank`, `"Target":"/t"`,
		}},
		{"unset where Docker allows it", Swarm, web(`container_name: $UNSET, shm_size: $UNSET, deploy: {resources: {limits: {cpus: $UNSET}}}`), []string{"a.yaml:1: variable UNSET is not set"}},
		{"another reading", Swarm, web(`command: "a $STAGE-b c", user: "${STAGE}-b"`), []string{`"Rereadings":[{"Place":"a.yaml:1","Docker":"prod","Own":"prod-b"}]`}},
		{"a decimal mode", Swarm, web("volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 1777}}]"), []string{"error: a.yaml:1: mode 1777 is a decimal number, and means 03361"}},
		{"modes that are meant", Swarm, web("volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 1023}}, {type: tmpfs, target: /c, tmpfs: {mode: 1016}}, {type: tmpfs, target: /b, tmpfs: {mode: 0700}}]"), []string{"!decimal"}},
		{"a dollar sign in env files", Compose, append(web("env_file: e"), ".env", "A=pa$word", "e", "# $other\nB=a$other\nC='$quoted'\nD=${UNSET:-d}\nE=$B"), []string{
			".env:1: variable word is not set", "e:2: variable other is not set", "!e:1", "!e:3", "!e:4", "!e:5", `"E=a"`,
		}},
		{"an included file like any other", Compose, []string{"a.yaml", "include: [i.yaml]", "i.yaml", "\ufeffservices:\r  web: {image: x, user: $UNSET, labels: {ovnd.allow: {80: [a]}}}"}, []string{
			"i.yaml:2: variable UNSET", `"ovnd.allow.80":"a"`,
		}},
		{"an empty included file", Swarm, []string{"a.yaml", "include: [/dev/null, i]\nservices: {web: {image: x}}", "i", "# later"}, []string{"s_web"}},
		{"an empty extended file", Swarm, web("extends: {file: /dev/null, service: a}"), []string{"error: ", `/dev/null has no service "a"`}},
		{"UTF-16 in .env", Compose, append(web(""), ".env", "\xff\xfeA\x00=\x00"), []string{"error: .env is not UTF-8"}},
		{"CR in an env file", Compose, append(web("env_file: e"), "e", "A=1\rB=2\r"), []string{"error: ", "e: its lines end in CR alone"}},
		{"Latin-1 in a label file", Compose, append(web("label_file: l"), "l", "a=\xe4"), []string{"error: ", "l:1: this is not UTF-8"}},
		{"a broken .env that does not count", Swarm, append(web(""), ".env", "\xff\xfeA\x00=\x00"), []string{"!UTF"}},
	} {
		t.Run(c.name, c.run)
	}
}

// FuzzFile: no file causes a panic.
func FuzzFile(f *testing.F) {
	all, err := os.ReadFile("testdata/all.yaml")
	if err != nil {
		f.Fatal(err)
	}
	for _, seed := range []string{string(all), "services: {a: {image: $A, command: ${A} $B-c $$}}\n---\na: b", "a: &a [*a]", "\xff\xfea\x00:\x00\n\x00\t\x00b\x00", "services: {a: }", "---\n", "[]"} {
		f.Add(seed, true)
		f.Add(seed, false)
	}
	f.Fuzz(func(t *testing.T, text string, isCompose bool) {
		if strings.Contains(text, "/dev/") || strings.Contains(text, "/proc/") {
			t.Skip("the fuzzer's own pipes would be read")
		}
		o := Options{Files: []string{"-"}, Stdin: strings.NewReader(text)}
		if isCompose {
			o.Dialect = Compose
		}
		_, _, _ = convertFiles(o)
	})
}

func TestDockerIgnoresPlainStartOrder(t *testing.T) {
	const text = "services: {a: {image: x, depends_on: [b]}, b: {image: x, depends_on: {a: {condition: service_healthy}}}}"
	s, _, err := convertFiles(Options{Files: []string{"-"}, Stdin: strings.NewReader(text), AsDocker: true})
	if err != nil || len(s.Services[0].DependsOn) != 0 || len(s.Services[1].DependsOn) != 1 {
		t.Errorf("%+v, %v", s, err)
	}
}

func TestDockerGetsPortsAsNumbers(t *testing.T) {
	p, err := Load(Options{Files: []string{"-"}, Stdin: strings.NewReader("services: {a: {image: x, ports: ['8080:80', 81]}}"), AsDocker: true, Warn: func([]string) {}})
	if err != nil {
		t.Fatal(err)
	}
	if text, err := p.YAML(); err != nil || !strings.Contains(string(text), "published: 8080\n") {
		t.Errorf("%s, %v", text, err)
	}
}
