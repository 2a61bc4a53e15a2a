package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestJobCommands has the calls that CI jobs make beside Compose's. No node runs at first.
func TestJobCommands(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	n.env = append(n.env, "DOCKER_HOST=", "DOCKER_CONTEXT=", "DOCKER_CONFIG=")
	writeContext(t, n.home(), map[string]string{"app/Dockerfile": "FROM scratch\nARG WHO\nLABEL who=$WHO\nCOPY Dockerfile /"})
	t.Cleanup(func() { n.run("down") })
	n.runSubtests(
		subtest{"push", testPush}, subtest{"questions", testQuestions}, subtest{"archives", testImageOutputs},
		subtest{"spellings", testBuildSpellings}, subtest{"refusals", testJobRefusals},
		subtest{"bake", testBake}, subtest{"daily use", testDailyUse},
	)
}

// debianRegistry runs docker-registry on loopback, for the user "me" with the password "secret".
func debianRegistry(t *testing.T, n *node) (addr string) {
	dir, addr := t.TempDir(), "127.0.0.1:5000"
	hash, _ := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	writeContext(t, dir, map[string]string{"users": "me:" + string(hash), "config": fmt.Sprintf(
		"{version: 0.1, log: {level: error}, storage: {inmemory: {}}, http: {addr: %q}, auth: {htpasswd: {realm: test, path: %s/users}}}", addr, dir)})
	n.host.Start(exec.Command(lab.Program(t, "docker-registry"), "serve", dir+"/config"))
	n.waitURL(addr+"/v2/", "UNAUTHORIZED")
	return addr
}

func testPush(t *testing.T, n *node) {
	addr := debianRegistry(t, n)
	for _, c := range []struct {
		password string
		code     int
	}{{"wrong", 1}, {"secret", 0}} {
		n.wantResult(n.runWith(strings.NewReader(c.password), "login", "-u", "me", "--password-stdin", addr), c.code)
	}
	n.must("down")
	n.wantResult(n.run("build", "--push", "-t", addr+"/app", "--metadata-file", "built.json", "--cache-to", "type=gha", "app"), 0, "Started a node", "--cache-to has no effect")
	var built map[string]string
	if err := jsonfile.Load(filepath.Join(n.home(), "built.json"), &built); err != nil {
		t.Fatal(err)
	}
	n.must("system", "prune", "-af")
	n.wantResult(n.run("image", "inspect", built["containerimage.config.digest"]), 1)
	n.must("image", "pull", addr+"/app@"+built["containerimage.digest"])
	n.must("image", "inspect", built["containerimage.config.digest"])
	n.wantResult(n.as("docker").runWith(strings.NewReader(`{"target": {"default": {"context": "app", "tags": ["`+addr+`/baked"]}}}`), "bake", "-f", "-", "--push"), 0)
	n.must("image", "pull", addr+"/baked")
	n.must("logout", addr)
	n.wantResult(n.run("build", "-o", "type=registry,name="+addr+"/app:2", "app"), 1, "^push "+addr)
	n.wantResult(n.run("build", "--push", "app"), 1, "needs a tag")
}

func testQuestions(_ *testing.T, n *node) {
	docker := n.as("docker")
	for question, answer := range map[string]string{
		"context show": "^default$", "context use default": "^default$", "context ls --format json": `"Current":true.*"unix://`,
		"context inspect -f {{.Endpoints.docker.Host}}": "^unix://.*ovnd.sock$",
		"version -f {{.Server.Version}}":                `^\d\d\.\d+\.\d+\+ovnd$`, "info -f {{.ServerVersion}}": `^\d\d\.\d+\.\d+\+ovnd$`,
		"buildx version": `buildx v\d+\.\d+\.\d+ `, "buildx --builder default ls": `^default\* +docker$`, "buildx inspect --bootstrap": "^Driver: docker$",
	} {
		n.wantResult(docker.run(strings.Fields(question)...), 0, answer)
	}
	n.wantResult(docker.run("context", "create", "other"), 1, "set DOCKER_HOST")
	n.wantResult(n.run("version", "-f", "{{.Server.Version}}"), 0, `^0\.`)
}

func testImageOutputs(_ *testing.T, n *node) {
	for kind, index := range map[string]string{"docker": "manifest.json", "oci": "index.json"} {
		n.must("build", "-t", "saved", "-o", "type="+kind+",dest=app.tar", "app")
		n.wantResult(n.program(nil, "busybox", "tar", "-xOf", filepath.Join(n.home(), "app.tar"), index), 0, "saved:latest")
		n.must("image", "rm", "saved")
		n.wantResult(n.run("image", "load", "-i", "app.tar"), 0, "saved:latest")
	}
	n.wantResult(n.runWith(strings.NewReader(n.run("build", "-o", "type=oci", "app").stdout), "image", "load"), 0, "^Loaded image")
	n.wantResult(n.run("build", "-o", "type=oci,dest=dir,tar=false", "app"), 1, "leave tar out")
}

// Actions and Makefiles write buildx's options in these forms too.
func testBuildSpellings(_ *testing.T, n *node) {
	for _, args := range []string{
		"--attest type=provenance,disabled=true --attest type=sbom,disabled=1", "--provenance=0 --sbom=False",
		"--platform local --platform linux/" + runtime.GOARCH, "--progress none --debug --call build",
		"-o type=docker,dest=new/image.tar -o type=tar,dest=newer/files.tar", "--cache-to type=local,dest=cache-new,mode=max",
	} {
		n.as("docker").must(strings.Fields("buildx b app " + args)...)
	}
	for _, name := range []string{"new/image.tar", "newer/files.tar", "cache-new"} {
		if _, err := os.Stat(filepath.Join(n.home(), name)); err != nil {
			n.t.Error(err)
		}
	}
}

func testJobRefusals(_ *testing.T, n *node) {
	for args, remedy := range map[string]string{
		"build app --platform linux/amd64 --platform linux/arm64":             "one build for each platform",
		"build app --attest type=sbom --attest type=provenance,disabled=true": "--attest: .*leave it out",
		"build app --annotation a=b":                                          "use --label",
		"build app --check":                                                   "a build prints the same warnings",
		"buildx imagetools create -t a b":                                     "imagetools.*Docker's own CLI",
		"manifest inspect -v a":                                               "manifest.*Docker's own CLI",
		"plugin ls":                                                           "plugins.*driver local",
		"buildx du":                                                           "system df",
	} {
		n.wantResult(n.as("docker").run(strings.Fields(args)...), 1, remedy)
	}
}

func testBake(t *testing.T, n *node) {
	writeContext(t, n.home(), map[string]string{
		"compose.yml": "{name: dev, services: {web: {image: web, build: {context: app, args: {WHO: compose}}}, unnamed: {build: app}}}",
		"docker-bake.json": `{"variable": {"TAG": {"default": "1"}, "WHO": {}}, "group": {"all": {"targets": ["default", "child", "user"]}}, "target": {
			"base": {"context": "app", "dockerfile": "Dockerfile", "args": {"WHO": "${WHO}"}},
			"child": {"inherits": ["base"], "tags": ["child:${TAG}"], "args": {"MORE": 1}, "cache-to": [{"type": "gha"}]},
			"user": {"context": "app", "dockerfile-inline": "FROM lib", "contexts": {"lib": "target:base"}, "tags": ["replaced"]},
			"many": {"matrix": {"os": ["a", "b"]}}}}`,
		"a.hcl": `target "default" {}`, "loop.json": `{"target": {"a": {"inherits": ["a"]}}}`, "call.json": `{"target": {"a": {"tags": ["${lower(A)}"]}}}`,
	})
	docker := n.as("docker")
	docker.env = append(docker.env, `WHO=a"b`)
	n.wantResult(docker.run("buildx", "bake", "all", "--set", "u?er.tags=one", "--set", "user.tags=two"), 0, "cache-to has no effect")
	n.wantResult(n.run("image", "inspect", "-f", "{{.Config.Labels.who}}", "web", "child:1", "one", "two"), 0, `^compose(\na"b){3}$`)
	if r := docker.run("buildx", "bake", "--print", "ch*"); r.code != 0 || !strings.Contains(r.stdout, `"child:1"`) || r.stderr != "" {
		t.Errorf("bake --print: %+v", r)
	}
	docker.must("bake", "child", "--provenance=False", "--set", "*.output=type=registry", "--set", "*.push=false", "--set", "*.load=true", "--set", "*.tags=127.0.0.1:1/kept")
	n.must("image", "inspect", "127.0.0.1:1/kept")
	for args, want := range map[string]string{
		"-f a.hcl": "HCL is not supported", "-f loop.json": "inherits from itself", "-f call.json": "expressions are not supported", "many": `does not know \{"matrix"`,
		"typo": `no target or group "typo"`, "--set typo.tags=a": "no target matches", "--push unnamed": "needs a tag",
		"child --set *.network=host": "--allow network.host", "unnamed --set *.push=true": "needs a tag",
	} {
		n.wantResult(docker.run(strings.Fields("buildx bake "+args)...), 1, want)
	}
}

const dailyProject = `name: dev
services:
  web: &server
    image: ` + buildImage + `
    command: [sh, -c, "hostname >/srv/index.html; exec httpd -f -h /srv"]
    hostname: web
    ports: ["80:80"]
    volumes: ["memory:/memory"]
    stop_grace_period: 0s
    restart: always
    ulimits: {nofile: -1}
  admin: {<<: *server, hostname: admin, ports: ["8080:80"], networks: {default: {aliases: [admin.localhost]}}}
volumes: {memory: {driver_opts: {type: tmpfs, device: tmpfs}}}
`

func testDailyUse(t *testing.T, n *node) {
	needsOrdinaryUser(t, "root may open port 80")
	writeContext(t, n.home(), map[string]string{"compose.yml": dailyProject})
	n.must("down")
	n.byOwner(ovndPath, "compose", "ps")
	n.must("image", "load", "-i", buildBase(t, buildImage))
	answerWhereShown := func() {
		t.Helper()
		n.wantResult(n.run("compose", "port", "admin", "80"), 0, "^127.0.0.1:8080$")
		for _, service := range []string{"web", "admin"} {
			n.waitURL(n.must("compose", "port", service, "80"), "^"+service)
		}
	}
	n.wantResult(n.run("compose", "--progress", "tty", "up", "-d", "web"), 0, "dev-web-1: --ulimit nofile.*a higher limit$", "dev-web-1: .*ip_unprivileged_port_start")
	n.must("compose", "exec", "web", "touch", "/memory/early")
	n.must("compose", "up", "-d")
	answerWhereShown()
	n.upgrade()
	answerWhereShown()
	n.must("compose", "restart", "web")
	n.must("compose", "run", "--rm", "web", "ls", "/memory/early")

	n.must("down")
	n.must("compose", "exec", "web", "touch", "/memory/file") // it starts the node, which starts the containers
	n.must("compose", "restart", "web")
	n.must("compose", "exec", "admin", "ls", "/memory/file")
	n.must("compose", "stop")
	n.must("compose", "start")
	n.wantResult(n.run("compose", "exec", "admin", "ls", "/memory/file"), 1, "No such file")
	n.wantResult(n.run("compose", "exec", "web", "nslookup", "-type=a", "admin.localhost."), 0, `^Address: 172\.`)
	n.wantResult(n.run("compose", "exec", "web", "nslookup", "-type=a", "other.localhost."), 0, `^Address: 127.0.0.1$`)
}
