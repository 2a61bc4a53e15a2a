package e2e

import (
	"archive/tar"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// publicImages are the images of the stacks in packaging/stacks, each with its server's
// port. The test gives their names to a small image.
var publicImages = map[string]int{
	"wordpress:6-apache": 80, "mysql:8.4": 3306,
	"traefik:v3.1": 80, "traefik/whoami": 80,
	"prom/prometheus:v2.54.1": 9090, "prom/node-exporter:v1.8.2": 9100, "gcr.io/cadvisor/cadvisor:v0.49.1": 8080, "grafana/grafana:11.2.0": 3000,
	"docker.elastic.co/elasticsearch/elasticsearch:8.15.0": 9200, "docker.elastic.co/logstash/logstash:8.15.0": 5044, "docker.elastic.co/kibana/kibana:8.15.0": 5601,
	"portainer/agent:2.21.0": 9001, "portainer/portainer-ce:2.21.0": 9000,
	"redis:alpine": 6379, "postgres:15-alpine": 5432,
	"dockersamples/examplevotingapp_vote": 80, "dockersamples/examplevotingapp_result": 80, "dockersamples/examplevotingapp_worker": 80,
	"mariadb:11": 3306, "haproxy:3.0": 3306,
	"rabbitmq:3-management": 15672, "celery:5": 80, "mher/flower:2.0": 5555,
	"registry.example.com/shop/web:blue": 80, "registry.example.com/shop/web:green": 80,
	"nginx:1.27-alpine": 80, "node:20": 3000,
}

// publicServer accepts the arguments of any server, and publicClient those of its
// health check.
const (
	publicServer = "#!/bin/bash\nexec ovnd-whoami\n"
	publicClient = "#!/bin/bash\nexec 3<>/dev/tcp/127.0.0.1/$PORT\n"
)

// savePublicImages writes an archive of publicImages.
func savePublicImages(t *testing.T) (path string) {
	t.Helper()
	l := newLayer(t)
	l.add(&tar.Header{Typeflag: tar.TypeSymlink, Name: "bin", Linkname: "usr/bin", Mode: 0o777}, strings.NewReader(""))
	l.copy("usr/bin/ovnd-whoami", ovndPath)
	l.programs("bash", "sh", "sleep", "timeout")
	l.text("entrypoint", publicServer, 0o755)
	for _, client := range []string{"curl", "mysqladmin", "rabbitmq-diagnostics"} {
		l.text("usr/bin/"+client, publicClient, 0o755)
	}
	images := make(map[string]v1.Config)
	for ref, port := range publicImages {
		images[ref] = v1.Config{Entrypoint: []string{"/entrypoint"}, Env: []string{"PATH=/usr/bin:/bin", fmt.Sprintf("PORT=%d", port), "IMAGE=" + ref}}
	}
	path = filepath.Join(t.TempDir(), "images.tar")
	l.save(path, runtime.GOARCH, images)
	return path
}

// A publicStack is a stack from packaging/stacks with the addresses that must answer:
// published ports, and NAME:PORT on the networks of the service in from.
type publicStack struct {
	file   string
	ports  []int
	from   string
	inside []string
}

var publicStacks = []publicStack{
	{"wordpress.yaml", []int{8000}, "wordpress", []string{"db:3306"}},
	{"traefik.yaml", []int{8080}, "traefik", []string{"whoami:80", "tasks.whoami:80"}},
	{"monitoring.yaml", []int{9090, 3000}, "prometheus", []string{"tasks.node-exporter:9100", "tasks.cadvisor:8080"}},
	{"elk.yaml", []int{5601, 5044}, "kibana", []string{"elasticsearch:9200"}},
	{"portainer.yaml", []int{9000}, "portainer", []string{"tasks.agent:9001"}},
	{"vote.yaml", []int{5000, 5001}, "worker", []string{"redis:6379", "db:5432"}},
	{"galera.yaml", []int{3306}, "galera", []string{"tasks.galera:3306", "galera-2:3306"}},
	{"workers.yaml", []int{15672, 5555}, "worker", []string{"rabbitmq:15672"}},
	{"blue-green.yaml", []int{8090}, "web", []string{"web:80"}},
	{"variables.yaml", []int{8088}, "web", []string{"app:3000"}},
}

// TestPublicStacks deploys typical stack files in parallel, alternately with the stock
// docker CLI and with ovnd.
func TestPublicStacks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := singleNode(t)
	n.must("image", "load", "-i", savePublicImages(t))
	// Before version 26 the stock CLI lacks --detach, and before 23 it refuses a file without a version.
	help, _ := exec.Command("docker", "stack", "deploy", "--help").Output() // the machine may have none
	hasRecentDocker := strings.Contains(string(help), "--detach")
	for round := range rounds(20) {
		t.Run(fmt.Sprint("round ", round+1), func(t *testing.T) {
			for i, s := range publicStacks {
				cli := (*node).run
				if (i+round)%2 == 1 && hasRecentDocker {
					cli = dockerCLI
				}
				t.Run(s.file, func(t *testing.T) {
					t.Parallel()
					s.check(n.of(t), cli)
				})
			}
		})
	}
	for _, kind := range []string{"service", "config", "secret"} {
		n.waitPrints("", kind, "ls", "-q")
	}
	if out := n.must("volume", "ls", "-q"); !strings.Contains(out, "wordpress_db") {
		t.Errorf("volumes: %q", out)
	}
}

func (s publicStack) check(n *node, cli func(*node, ...string) result) {
	n.t.Helper()
	stack := strings.TrimSuffix(s.file, ".yaml")
	file, err := filepath.Abs("../../packaging/stacks/" + s.file)
	if err != nil {
		n.t.Fatal(err)
	}
	if r := cli(n, "stack", "deploy", "--detach", "-c", file, stack); r.code != 0 {
		n.t.Errorf("%s: %+v", s.file, r)
		return
	}
	for _, port := range s.ports {
		if port == 8080 && lab.AsRoot() {
			port = 80 // root needs no fallback port
		}
		eventually.NoError(n.t, fmt.Sprintf("%s: port %d answers", s.file, port), func() error {
			_, err := n.tryGet(fmt.Sprintf("http://%s:%d/", n.addr, port))
			return err
		})
	}
	// One command waits for all of them, because starting one for each check would take
	// most of the time.
	const reach = `for at in "$@"; do until (exec 3<>"/dev/tcp/$at") 2>/dev/null; do sleep 0.1; done; done`
	args := []string{"exec", stack + "_" + s.from + ".1", "timeout", "60", "bash", "-c", reach, "reach"}
	for _, at := range s.inside {
		args = append(args, strings.Replace(at, ":", "/", 1))
	}
	eventually.NoError(n.t, s.file+": services reach each other", func() error {
		_, err := n.try(args...)
		return err
	})
	eventually.NoError(n.t, s.file+" runs whole", func() error {
		out := n.must("stack", "services", "--format", "{{.Name}} {{.Replicas}}", stack)
		for line := range strings.Lines(out) {
			var name string
			var have, want int
			if _, err := fmt.Sscanf(line, "%s %d/%d", &name, &have, &want); err != nil || have != want || want == 0 {
				return errors.New(out + n.must("stack", "ps", "--no-trunc", "--format", "{{.Name}} {{.CurrentState}} {{.Error}}", stack))
			}
		}
		return nil
	})
	if r := cli(n, "stack", "rm", stack); r.code != 0 {
		n.t.Errorf("remove %s: %+v", s.file, r)
	}
}
