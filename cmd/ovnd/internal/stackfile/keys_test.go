//go:build linux

package stackfile

import (
	"encoding/json"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/schema"
)

// A schemaWalker finds the keys of the Compose specification whose parents are applied.
type schemaWalker struct {
	definitions mapping
	keys        map[string][]string // by the path of their mapping
}

func (w *schemaWalker) walk(at string, node mapping) {
	below := func(key string) string { return strings.TrimPrefix(at+"."+key, ".") }
	if ref, ok := node["$ref"].(string); ok {
		w.walk(at, mappingAt(w.definitions, path.Base(ref)))
	}
	for _, part := range slices.Concat(mappingsOf(node["oneOf"]), mappingsOf(node["anyOf"]), mappingsOf(node["allOf"])) {
		w.walk(at, part)
	}
	for _, kind := range []string{"items", "additionalProperties"} {
		if entry := mappingAt(node, kind); entry != nil {
			w.walk(below("*"), entry)
		}
	}
	for _, entry := range entriesOf(node, "patternProperties") {
		w.walk(below("*"), entry)
	}
	for key, value := range entriesOf(node, "properties") {
		w.keys[at] = append(w.keys[at], key)
		if hasWord(keyVerdicts[at].applied, key) {
			w.walk(below(key), value)
		}
	}
}

// confiningSamples has a value of each checked key that confines a service.
var confiningSamples = map[string][]string{
	"services.*.blkio_config":             web("blkio_config: {device_write_bps: [{path: /dev/sda, rate: 1m}]}"),
	"services.*.cgroup":                   program("cgroup: private"),
	"services.*.cgroup_parent":            web("cgroup_parent: small.slice"),
	"services.*.cpuset":                   web("cpuset: '0'"),
	"services.*.ipc":                      web("ipc: none"),
	"services.*.pid":                      program("pid: 'container:a'"),
	"services.*.post_start":               web("post_start: [{command: firewall, privileged: true}]"),
	"services.*.runtime":                  web("runtime: runsc"),
	"services.*.storage_opt":              web("storage_opt: {size: 1G}"),
	"services.*.umask":                    web("umask: 0077"),
	"services.*.userns_mode":              web("userns_mode: auto"),
	"services.*.volumes_from":             web("volumes_from: [a]"),
	"services.*.volumes.*.image":          web("volumes: [{type: image, source: x, target: /a, image: {subpath: a}}]"),
	"services.*.volumes.*.bind.recursive": web("volumes: [{type: bind, source: /, target: /a, bind: {recursive: disabled}}]"),
	"networks.*.enable_ipv4":              onNetwork("", "enable_ipv4: false"),
}

// Each key of the specification has one verdict. If a newer compose-go adds a key, this test fails until somebody
// decides whether a service is more open without it.
func TestEveryKey(t *testing.T) {
	var root mapping
	check(t, json.Unmarshal([]byte(schema.Schema), &root))
	w := schemaWalker{mappingAt(root, "$defs"), make(map[string][]string)}
	w.walk("", root)
	for at := range keyVerdicts {
		if len(w.keys[at]) == 0 {
			t.Errorf("the specification has no mapping %q", at)
		}
	}
	for at, keys := range w.keys {
		v := keyVerdicts[at]
		for _, key := range keys {
			lists := slices.DeleteFunc([]string{v.applied, v.checked, v.harmless, v.unused}, func(list string) bool { return !hasWord(list, key) })
			if len(lists) != 1 {
				t.Errorf("%s.%s has %d verdicts in keys.go", at, key, len(lists))
			}
			if hasWord(v.checked, key) {
				bothDialects(t, fileCase{name: key, files: confiningSamples[at+"."+key], want: []string{"error: ", key, "is not supported"}})
			}
		}
	}
}

func bothDialects(t *testing.T, c fileCase) {
	for _, c.dialect = range []Dialect{Swarm, Compose} {
		t.Run(c.name, c.run)
	}
}

// program returns a file with one service that runs a program of the machine.
func program(keys string) []string {
	return []string{"a.yaml", "services: {web: {image: host/x, " + keys + "}}\n"}
}

// onNetwork returns a file with one service, and settings for its network.
func onNetwork(keys, network string) []string {
	return []string{"a.yaml", web(keys)[1] + "networks: {default: {" + network + "}}\n"}
}

func TestConfinement(t *testing.T) {
	bridge := func(option string) string { return "driver_opts: {com.docker.network.bridge." + option + "}" }
	for _, c := range []fileCase{
		{name: "no network", files: web("network_mode: none, ports: ['80:80']"), want: []string{`"Target":"s_web_none"`, `"Internal":true,"Attachable":false`, "!s_default", "!ingress"}},
		{name: "no network, twice", files: web("network_mode: none, scale: 2"), want: []string{"error: ", "several tasks"}},
		{name: "another's network", files: web("network_mode: 'service:vpn'"), want: []string{"error: ", "network_mode: service:vpn is not supported"}},
		{name: "no new privileges", files: web("security_opt: ['no-new-privileges:true']"), want: []string{`"NoNewPrivileges":true`}},
		{name: "seccomp", files: append(web("security_opt: ['seccomp:p']"), "p", "{ }\r\n"), want: []string{`"Mode":"custom","Profile":"e30="`}},
		{name: "a missing profile", files: web("security_opt: [seccomp=p]"), want: []string{"error: ", "security_opt seccomp=p"}},
		{name: "AppArmor", files: web("security_opt: [apparmor=strict]"), want: []string{"error: ", "security_opt apparmor=strict"}},
		{name: "SELinux", files: web("security_opt: ['label:level:s0:c1']"), want: []string{"error: ", "SELinux"}},
		{name: "limits", files: web("cpu_quota: 50000, mem_limit: 1k, memswap_limit: 1k, shm_size: 1k"), want: []string{`"NanoCPUs":500000000`, `"SwapBytes":0`, "/dev/shm"}},
		{name: "a tmpfs's default size", files: web("tmpfs: ['/t:size=50%']"), want: []string{"size=50% has no effect"}},
		{name: "a tmpfs's size", files: web("tmpfs: ['/t:size=5%']"), want: []string{"error: ", "size=5%"}},
		{name: "a program's tmpfs", files: program("tmpfs: [/tmp]"), want: []string{"error: ", "tmpfs is not supported"}},
		{name: "a misplaced key", files: web("volumes: [{type: bind, source: /, target: /a, bind: {read_only: true}}]"), want: []string{"error: ", "read_only"}},
		{name: "a name server", files: web("dns: [filter]"), want: []string{"error: ", `dns "filter"`}},
		{name: "a local image", files: web("pull_policy: never"), want: []string{`"NeverPull":true`, "!no effect"}},
		{name: "no ICC", files: onNetwork("", "driver: bridge, "+bridge("enable_icc: 'false'")), want: []string{"error: ", "enable_icc=false"}},
		{name: "no NAT", files: onNetwork("", bridge("enable_ip_masquerade: 0")), want: []string{"error: ", "enable_ip_masquerade=0"}},
		{name: "no NAT inside", files: onNetwork("", "internal: true, "+bridge("enable_ip_masquerade: 0")), want: []string{"!masquerade"}},
		{
			name: "what only widens",
			files: web(`security_opt: [apparmor=unconfined, 'label:disable', seccomp=unconfined], network_mode: host, pid: host, ipc: host, ` +
				`userns_mode: host, cgroup: host, runtime: runc, umask: 0002, privileged: true, cpu_shares: 2, blkio_config: {weight: 10}, post_start: [{command: a}]`),
			want: []string{"network_mode has no effect", "ipc has no effect"},
		},
	} {
		bothDialects(t, c)
	}
	local := "driver: bridge, " + bridge("host_binding_ipv4: 127.0.0.1")
	for _, c := range []fileCase{
		{"a network's address for ports", Swarm, onNetwork("ports: ['81:80', '0.0.0.0:82:80']", local), []string{`"ovnd.host-ip.81":"127.0.0.1"`, "!host-ip.82", "!host_binding"}},
		{"a wrong address for ports", Swarm, onNetwork("", bridge("host_binding_ipv4: localhost")), []string{"error: ", "want an IP address"}},
		{"a later network", Swarm, append(onNetwork("", "internal: true, labels: [a=b], driver_opts: {encrypted: ''}"), "b.yaml", "networks: {default: {attachable: true}}"), []string{
			`"Internal":true,"Attachable":true`, `"encrypted"`, `!"a":"b"`,
		}},
		{"a later network opens", Swarm, append(onNetwork("", "internal: true"), "b.yaml", "networks: {default: {internal: false}}"), []string{`"Internal":false`}},
		{"an external network", Swarm, onNetwork("", "external: true, name: n, internal: true"), []string{`{"Name":"n","Internal":true`}},
		{"an unset address", Swarm, web(`ports: ["${UNSET}:81:80"]`), []string{"error: a.yaml:1: variable UNSET is not set, and an empty value"}},
		{"an unset user", Swarm, web(`user: "$UNSET:$UNSET"`), []string{"error: a.yaml:1: variable UNSET"}},
		{"an empty address on purpose", Swarm, web(`ports: ["${UNSET:-}:81:80"]`), []string{"ingress"}},
	} {
		t.Run(c.name, c.run)
	}
}

func TestDotEnv(t *testing.T) {
	t.Setenv("OWN", "own")
	const refused, dotEnv = "variable PW is not set, but .env sets it\nTo use that file, add --env-file .env", "# OTHER=1\r\nexport PW=hunter2\r\nOWN=file\r\n"
	with := func(files []string, more ...string) []string {
		return slices.Concat(files, []string{".env", dotEnv}, more)
	}
	usesPW := web(`environment: ["A=${PW:-changeme}", B=$OWN]`)
	for _, c := range []fileCase{
		{name: "a default", files: with(usesPW), want: []string{"error: a.yaml:1: " + refused, "!hunter2", "!OWN"}},
		{name: "a required variable", files: with(web(`command: "${PW:?}"`)), want: []string{"error: ", refused}},
		{name: "a name alone", files: with(web("environment: [PW]")), want: []string{"error: service web: " + refused}},
		{name: "a name in an env_file", files: with(web("env_file: e"), "e", "PW"), want: []string{"error: ", refused}},
		{name: "a secret", files: with([]string{"a.yaml", "services: {}\nsecrets: {s: {environment: PW}}"}), want: []string{"error: secret s: " + refused}},
		{name: "an included file", files: with([]string{"a.yaml", "include: [d/i]", "d/i", usesPW[1]}), want: []string{"error: d/i:1: " + refused}},
		{name: "beside an extended file", files: append(web("extends: {file: d/i, service: web}"), "d/i", usesPW[1], "d/.env", dotEnv), want: []string{"error: ", "--env-file d/.env"}},
		{name: "UTF-16", files: append(usesPW, ".env", "\xff\xfeP\x00W\x00=\x001\x00"), want: []string{"error: ", refused}},
		{name: "another file lacks it", files: with(usesPW, "given", "OTHER=1"), want: []string{"error: ", refused}},
		{name: "given", files: with(usesPW, "given1", "PW=first\nOWN=file", "given2", "PW='a b' # c"), want: []string{`["A=a b","B=own"]`}},
		{name: "not needed", files: with(web(`env_file: e, command: "${OTHER:-a} $$PW"`), "e", "PW=1"), want: []string{"!is not set"}},
	} {
		t.Run(c.name, c.run)
	}

	t.Chdir(t.TempDir())
	check(t, os.Mkdir("d", 0o700))
	for name, content := range map[string]string{"a.yaml": web("")[1], "d/b.yaml": usesPW[1], "d/.env": dotEnv} {
		check(t, os.WriteFile(name, []byte(content), 0o600))
	}
	for envFile, isRefused := range map[string]bool{"": true, "./d/.env": false, os.DevNull: false} {
		_, _, err := convertFiles(Options{Files: []string{"a.yaml", "d/b.yaml"}, EnvFiles: strings.Fields(envFile)})
		if (err != nil) != isRefused {
			t.Errorf("a .env beside the second file, with --env-file %q: %v", envFile, err)
		}
	}
	t.Chdir("d")
	if _, _, err := convertFiles(Options{Files: []string{"-"}, Stdin: strings.NewReader(usesPW[1])}); err == nil {
		t.Error("the standard input does not get the .env of the working directory")
	}
}
