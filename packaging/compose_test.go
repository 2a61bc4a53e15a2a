package packaging

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// compose returns a shell function that makes "docker compose" work where only
// docker-compose is installed.
func compose(t *testing.T) string {
	t.Helper()
	if exec.Command("docker", "compose", "version").Run() == nil {
		return ""
	}
	if _, err := exec.LookPath("docker-compose"); err != nil {
		lab.Lacking(t, "neither docker compose nor docker-compose on this machine")
	}
	return `docker() { if [ "$1" = compose ]; then shift; command docker-compose "$@"; else command docker "$@"; fi; }` + "\n"
}

// written returns the commands in the comment at the head of a file, without those that
// build the image or change the directory.
func written(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var script strings.Builder
	for line := range strings.Lines(string(b)) {
		if !strings.HasPrefix(line, "#") {
			break
		}
		command, found := strings.CutPrefix(line, "#   ")
		if found && !strings.HasPrefix(command, "packaging/image.sh") && !strings.HasPrefix(command, "cd ") {
			script.WriteString(command)
		}
	}
	return script.String()
}

// A project runs the commands of an example with names and ports of its own.
type project struct {
	t    *testing.T
	shim string
	port int
	env  []string
}

// newProject makes a project. Each in this package has another number.
func newProject(t *testing.T, number int, env ...string) *project {
	t.Helper()
	img, seed := image(t), os.Getpid()+100*number
	p := &project{t: t, shim: compose(t), port: 20000 + seed%10000}
	p.env = append(append(os.Environ(), "OVND_IMAGE="+img, fmt.Sprintf("OVND_PORT=%d", p.port),
		fmt.Sprintf("COMPOSE_PROJECT_NAME=ovnd-test-%d-%d", number, os.Getpid())), env...)
	// Clean up if the commands failed before their last one.
	t.Cleanup(func() { _, _ = p.run("docker compose down -v -t 1 --remove-orphans") })
	return p
}

func (p *project) run(script string) (string, error) {
	script = strings.NewReplacer(":8080/", fmt.Sprintf(":%d/", p.port), "status --wait\n", "status "+waits+"\n").Replace(script)
	cmd := exec.Command("bash", "-euc", "set -o pipefail\n"+p.shim+script)
	cmd.Dir, cmd.Env = "compose", p.env
	out, err := cmd.CombinedOutput()
	if err != nil {
		logs := exec.Command("bash", "-c", p.shim+"docker compose logs --no-color --tail 20")
		logs.Dir, logs.Env = cmd.Dir, cmd.Env
		more, _ := logs.CombinedOutput() // as far as there are any
		out = append(out, more...)
	}
	return string(out), err
}

// The commands of the example with three nodes work as written.
func TestCompose(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	p := newProject(t, 1)
	script := written(t, "compose/compose.yaml")
	if strings.Count(script, "\n") != 9 {
		t.Fatalf("the file says:\n%s", script)
	}
	const status = "docker compose exec -T manager ovnd status\n"
	if !strings.Contains(script, status) {
		t.Fatalf("the file asks for no status:\n%s", script)
	}
	// Wait until the last packets have been forwarded.
	script = strings.Replace(script, status, `for _ in {1..60}; do
	status=$(`+strings.TrimSpace(status)+`)
	[[ $status == *"being forwarded"* ]] || break
	sleep 1
done
echo "$status"
`, 1)
	out, err := p.run(script)
	if err != nil || !strings.Contains(out, "service: web\n") || strings.Contains(out, "being forwarded") {
		t.Errorf("%v:\n%s\n%s", err, script, out)
	}
}

// The commands of the example with sidecars work as written, with three replicas of an
// ordinary application, and also where sidecars may add devices.
func TestComposeSidecars(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	apps := programs(t)
	script := written(t, "compose/sidecars.yaml")
	if strings.Count(script, "\n") != 12 {
		t.Fatalf("the file says:\n%s", script)
	}
	for i, files := range []string{"compose.yaml:sidecars.yaml", "compose.yaml:sidecars.yaml:sidecars-tun.yaml"} {
		t.Run(files, func(t *testing.T) {
			t.Parallel()
			p := newProject(t, 2+i, "WEB_IMAGE="+apps, "CLIENT_IMAGE="+apps, "COMPOSE_FILE="+files)
			all := strings.Replace(script, "COMPOSE_FILE=compose.yaml:sidecars.yaml\n", "COMPOSE_FILE="+files+"\n", 1)
			if len(all) != len(script)+len(files)-len("compose.yaml:sidecars.yaml") {
				t.Fatalf("the file does not say which files it is of:\n%s", script)
			}
			if strings.HasSuffix(files, "tun.yaml") {
				const up = "docker compose up -d --scale"
				all = strings.Replace(all, up, written(t, "compose/sidecars-tun.yaml")+up, 1)
			}
			out, err := p.run(all)
			if err != nil || strings.Count(out, "nginx on web") != 2 {
				t.Errorf("%v:\n%s\n%s", err, all, out)
			}
		})
	}
}

// The file of the guide's step for Compose works as written, beside the manager of the example.
func TestComposeOfTheGuide(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	guide, err := os.ReadFile("../docs/guides/sidecar.md")
	_, file, found := strings.Cut(string(guide), "```yaml\n")
	if file, _, _ = strings.Cut(file, "```"); !found {
		t.Fatal("the guide has no file for Compose: ", err)
	}
	path := filepath.Join(t.TempDir(), "guide.yaml")
	file = strings.NewReplacer("ovnd-guest:latest", guestImage(t), "nginx:alpine", programs(t)).Replace(file)
	if err := os.WriteFile(path, []byte(file), 0o644); err != nil {
		t.Fatal(err)
	}
	out, err := newProject(t, 4, "TOKEN=", "COMPOSE_FILE=compose.yaml:"+path).run(`docker compose up -d manager
manager() { docker compose exec -T manager ovnd "$@"; }
manager status --wait
manager network create --attachable app
manager service create --quiet --name db --network app --env PORT=5432 ovnd/whoami
manager service create -d --sidecar --name web --network app --publish 8080:80
export TOKEN=$(manager invite create -q pods --network app --service web)
docker compose up -d web
docker compose exec -T web curl -sS http://localhost:5432/
curl -sS --retry 9 --retry-all-errors http://127.0.0.1:8080/
`)
	if err != nil || !strings.Contains(out, "service: db") || !strings.Contains(out, "nginx on ") {
		t.Errorf("%v:\n%s", err, out)
	}
}
