package e2e

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// cleanUpScript has the usual last lines of Makefiles. Each has a container to work on.
const cleanUpScript = `set -e; start() { docker run -d --init "$@" --entrypoint sleep team/app:1 600 >/dev/null; }
echo "at first: [$(docker ps -aq)] $(docker info -f '{{.Containers}}') $(docker network inspect -f '{{range .Containers}}{{.Name}} {{end}}' test_default)"
start; docker stop $(docker ps -q) >/dev/null
start; docker kill $(docker ps -q) >/dev/null
start; docker rm -f $(docker ps -aq) >/dev/null
docker rm -f test 2>/dev/null; if docker inspect --type container test || docker swarm leave --force; then exit 1; fi
start --name test --network test_default
[ "$(docker exec test getent hosts test | cut -d' ' -f1)" = "$(docker inspect -f '{{.NetworkSettings.Networks.test_default.IPAddress}}' test)" ]
start --name other --network test_default --add-host job:host-gateway
[ "$(docker exec other getent hosts test | wc -l) $(docker exec other getent hosts test | cut -d' ' -f1)" = "1 $(docker inspect -f '{{.NetworkSettings.Networks.test_default.IPAddress}}' test)" ]
[ "$(docker exec other getent hosts job | cut -d' ' -f1)" = "$(getent hosts command.ovnd | cut -d' ' -f1)" ]
docker rm -f test >/dev/null
ovnd fault test other --cut -- true; ovnd check test other:80 >/dev/null || ovnd flows | grep 'container:test .*container:other'
docker rm -f other >/dev/null; docker system prune -af --volumes >/dev/null; echo "at last: [$(docker ps -aq)]"`

func TestScriptsDoNotSeeTheTestCommand(t *testing.T) {
	t.Parallel()
	n := testUser(t)
	n.env = append(n.env, "PATH="+n.linkDocker()+":"+os.Getenv("PATH"))
	r := n.run("test", "--load", saveImage(t, "team/app:1", runtime.GOARCH), "--", lab.Program(t, "bash"), "-c", cleanUpScript)
	n.wantTest(r, 0, `^at first: \[\] 0 (test_default-endpoint )?$`, `^at last: \[\]$`, "stays in its swarm")
}

// linkDocker returns a directory in which docker is a link to ovnd.
func (n *node) linkDocker() (dir string) {
	dir = filepath.Dir(n.writeFile("own/.keep", "", 0o600))
	if err := os.Symlink(ovndPath, filepath.Join(dir, "docker")); err != nil {
		n.t.Fatal(err)
	}
	return dir
}

func TestTestWithTheMachinesDocker(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	cli, sh := lab.Program(t, "docker"), lab.Program(t, "sh")
	const warning = "does not use the test's swarm"
	for _, tc := range []struct {
		name, compose, other string // what the machine's docker does
		want                 string
		warns                bool
	}{
		{"bare", "exit 1", `echo machine; exec ` + cli + ` "$@"`, "Docker Compose version .*\nmachine\nlinux\n", false},
		{"complete", "echo plugin; exit", `echo machine; exec ` + cli + ` "$@"`, "plugin\nmachine\nlinux\n", false},
		{"other engine", "echo plugin; exit", "echo other", "plugin\nother\n", true},
	} {
		script := "#!" + sh + "\ncase $* in *compose*) " + tc.compose + ";; esac\n" + tc.other
		n.env = append(n.env, "PATH="+filepath.Dir(n.writeFile(tc.name+"/docker", script, 0o700))+":"+os.Getenv("PATH"))
		r := n.run("test", "--", sh, "-ec", "docker --log-level error compose version; docker info -f '{{.OSType}}'")
		n.wantTest(r, 0, `\A`+tc.want)
		if strings.Contains(r.stderr, warning) != tc.warns {
			t.Errorf("%s: %s", tc.name, r.stderr)
		}
	}
}
