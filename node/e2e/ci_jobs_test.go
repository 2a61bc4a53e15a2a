package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/lab"
)

// longWorkspace is the name of a workspace of Jenkins, with more bytes than a socket's path may have.
var longWorkspace = strings.Repeat("payments ", 12) + "feature%2FPAY-1234@2"

// job returns the user in a CI job with these variables.
func (n *node) job(env ...string) *node {
	job := n.of(n.t)
	job.env = slices.Concat(n.env, []string{"OVND_STATE_DIR=", "XDG_STATE_HOME="}, env)
	n.t.Cleanup(func() {
		job.env, job.exe = append(job.env, "OVND_JOB="), ovndPath
		job.run("down")
	})
	return job
}

// shell runs a script as one step of a job.
func (n *node) shell(script string) result {
	n.t.Helper()
	step := n.of(n.t)
	step.exe = lab.Program(n.t, "sh")
	return step.run("-ec", script)
}

// invitations starts a swarm on the user's machine, and returns an invitation to each of its networks.
func (n *node) invitations(networks ...string) (manager *node, tokens []string) {
	manager = newNode(n.t, n.host, "m", "127.0.0.20").up()
	for _, name := range networks {
		manager.must("network", "create", name)
		tokens = append(tokens, manager.must("invite", "create", "-q", "--network", name, name))
	}
	return manager, tokens
}

// processesWith returns the processes that have a variable, which must be unique to the test.
func processesWith(variable string) (pids []int) {
	dirs, _ := filepath.Glob("/proc/[0-9]*") // the pattern is valid
	for _, dir := range dirs {
		if env, _ := os.ReadFile(dir + "/environ"); slices.Contains(strings.Split(string(env), "\x00"), variable) {
			pid, _ := strconv.Atoi(filepath.Base(dir))
			pids = append(pids, pid)
		}
	}
	return pids
}

// killAsJenkins ends the processes that have a job's cookie, and their descendants.
func killAsJenkins(t *testing.T, cookie string) {
	t.Helper()
	for pids := processesWith(cookie); len(pids) > 0; pids = pids[1:] {
		files, _ := filepath.Glob("/proc/[0-9]*/status") // the pattern is valid
		for _, file := range files {
			if status, _ := os.ReadFile(file); strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", pids[0])) {
				child, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
				pids = append(pids, child)
			}
		}
		_ = syscall.Kill(pids[0], syscall.SIGTERM) // it may have ended
	}
	eventually.True(t, "the job's processes have ended", func() bool { return processesWith(cookie) == nil })
}

func TestJobsKeepTheirGuests(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	testJobsKeepTheirGuests(t, ovndPath)
}

func TestJobsKeepTheirSmallGuests(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	testJobsKeepTheirGuests(t, smallProgram(t))
}

func testJobsKeepTheirGuests(t *testing.T, program string) {
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	n.exe = program
	_, tokens := n.invitations("staging", "prod")
	secret := "DEPLOY_KEY=" + n.home()
	first, second := n.job("CI_JOB_ID=1", secret), n.job("CI_JOB_ID=2")
	first.must("up", "--ephemeral", "--join", tokens[0])
	if pids := processesWith(secret); pids != nil {
		t.Errorf("processes %v keep the job's secret", pids)
	}
	for args, code := range map[string]int{
		"up --ephemeral --join " + tokens[0]: 1, "up --join " + tokens[1]: 1, "run -- true": 125, "swarm leave": 1, "down": 0,
	} {
		n.wantResult(second.run(strings.Fields(args)...), code, `another CI job \(CI_JOB_ID=1\): set OVND_STATE_DIR`)
	}
	workspace := filepath.Join(n.home(), longWorkspace)
	own := n.job("CI_JOB_ID=2", "HOME=/", "OVND_STATE_DIR="+workspace)
	n.wantResult(own.run("up", "--ephemeral", "--join", tokens[1]), 0, "Networks: prod")
	own.must("run", "--", "true")
	sockets := filepath.Dir(own.must("status", "--format", "{{.Addresses.API}}"))
	if r := first.run("up", "--ephemeral", "--join", tokens[0]); !strings.Contains(r.stdout, "already up") || strings.Contains(r.stderr, "Ignored") {
		t.Errorf("the first job's second up: %+v", r)
	}
	n.wantResult(first.run("down"), 0, "stopped\\.")

	if err := os.RemoveAll(workspace); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the guest of a deleted workspace has stopped", func() bool { return processesWith("OVND_STATE_DIR="+workspace) == nil })
	if _, err := os.Stat(sockets); err == nil {
		t.Errorf("%s is left", sockets)
	}
}

// Jobs may share a lasting guest, but none takes it from the others. A person still can.
func TestJobsShareLastingGuest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	_, tokens := n.invitations("staging", "prod")
	first, second := n.job("GITHUB_RUN_ID=1", "RUNNER_NAME=a"), n.job("GITHUB_RUN_ID=1", "RUNNER_NAME=b")
	n.wantResult(first.shell("ovnd up --join "+tokens[0]+"; ovnd upgrade"), 0)
	n.wantResult(second.run("up", "--join", tokens[1]), 1, "RUNNER_NAME=a")
	n.wantResult(second.run("uninstall", "--force"), 1, "RUNNER_NAME=a")
	n.wantResult(second.run("up", "--join", tokens[0]), 0, "already up")
	n.wantResult(first.run("down"), 0, "used by other CI jobs")
	n.wantResult(n.job().run("up", "--ephemeral", "--join", tokens[1]), 0, "Networks: prod")
	n.wantResult(n.job().run("up", "--ephemeral", "--join", tokens[0]), 0, "Networks: staging")
}

// The node of Compose survives the job that has started it, also if that is cancelled while Compose runs.
func TestJobsShareComposeNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t, "compose.yml", `services: {web: {image: "team/app:1"}}`)
	n.env = append(n.env, "HOME=/proc") // the lab's user may own /
	cookie, login := "JENKINS_NODE_COOKIE="+n.home(), "DOCKER_CONFIG="+n.home()
	first, second := n.job(cookie, login), n.job("JENKINS_NODE_COOKIE=second")
	first.attend(first.command(t.Context(), "compose", "events")).waitOutput("HOME is not a writable directory")
	second.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	second.must("compose", "up", "-d")
	n.wantResult(first.run("down"), 0, "Nothing was stopped")
	killAsJenkins(t, cookie)
	second.must("compose", "exec", "-T", "web", "id")
	if pids := processesWith(login); pids != nil {
		t.Errorf("processes %v keep the first job's logins", pids)
	}
}

// Jobs start their own nodes at once, with the state in the context of their builds.
func TestJobsWithOwnNodes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t, "compose.yml", `services: {web: {build: ., ports: ["8080:80"], volumes: ["/var/run/docker.sock:/var/run/docker.sock"]}}`,
		"Dockerfile", "FROM team/app:1\nCOPY . /src\n", ".dockerignore", "other*\n*-nodes")
	dirs := []string{longWorkspace, n.home() + "/other%2Fb", "other c@2"}
	jobs := make([]*node, len(dirs))
	cookie := func(i int) string { return fmt.Sprint("JENKINS_NODE_COOKIE=", n.home(), i) }
	var starts sync.WaitGroup
	for i, dir := range dirs {
		jobs[i] = n.job(cookie(i), "OVND_STATE_DIR="+dir, "HOME=")
		starts.Go(func() { n.wantResult(jobs[i].run("compose", "ps"), 0, "Started a node") })
	}
	starts.Wait()
	for _, job := range jobs[:2] {
		job.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	}
	jobs[0].must("compose", "up", "-d")
	n.wantResult(jobs[1].run("container", "run", "-d", "-p", "8080:80", "team/app:1"), 125, "8080")
	killAsJenkins(t, cookie(2))
	n.wantResult(jobs[2].run("ps"), 1, "Cannot connect")

	n.wantResult(jobs[0].shell("ovnd down; ovnd compose up -d; ovnd upgrade"), 0) // which needs the node's user namespace
	n.waitAnswer("http://127.0.0.1:8080/")
	n.wantResult(jobs[0].run("compose", "exec", "-T", "web", "sh", "-c", "echo /src/*; ovnd -H unix:///var/run/docker.sock ps"), 0, "^/src/Dockerfile /src/compose.yml$", "web-1")
	for i, end := range [][]string{{"uninstall", "--force"}, {"down"}} {
		socket := jobs[i].must("status", "--format", "{{.Addresses.API}}")
		n.wantResult(n.program(nil, "docker", "-H", "unix://"+socket, "image", "ls"), 0, "team/app")
		jobs[i].must(end...)
		if left, err := os.ReadDir(filepath.Dir(socket)); err == nil {
			t.Errorf("%s has left %v beside %s", end, left, socket)
		}
	}
}

// registryLogin has the password of privateRegistry.
const registryLogin = `{"auths":{"127.0.0.9:5001":{"auth":"bWU6c2VjcmV0"}}}`

func TestEveryPullFindsTheLogins(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t, "compose.yml", "services: {web: {image: $REF}}", "config.json", registryLogin)
	ref, _ := privateRegistry(t, n.host, saveImage(t, "team/app:1", runtime.GOARCH))
	for i, login := range []string{"DOCKER_AUTH_CONFIG=" + registryLogin, "DOCKER_CONFIG=" + n.home()} {
		state := fmt.Sprint("OVND_STATE_DIR=", n.stateDir, i)
		n.wantResult(n.job(state, "REF="+ref).run("compose", "pull"), 1) // so the node has no login
		job := n.job(state, "REF="+ref, login, fmt.Sprint("XDG_CACHE_HOME=", n.home(), "/cache", i))
		for _, script := range []string{
			"ovnd image pull $REF; ovnd image push $REF", "ovnd container run --rm --pull always $REF id", "ovnd compose pull",
			"echo FROM $REF | ovnd build --pull --push -t $REF-built -", "ovnd test -c compose.yml -- ovnd service create -d $REF-built",
		} {
			if r := job.shell(script); r.code != 0 {
				t.Errorf("%s, with %s: %+v", script, login, r)
			}
		}
	}
}

func TestDockerNamesItsVariable(t *testing.T) {
	t.Parallel()
	n := testUser(t)
	for _, args := range []string{"ps", "run app", "compose ls", "build ."} {
		r := n.shell(`ln -sf "$(command -v ovnd)" docker; DOCKER_HOST=tcp://127.0.0.1:2375 ./docker ` + args)
		if r.code == 0 || !strings.Contains(r.stderr, "unset DOCKER_HOST") {
			t.Errorf("docker %s: %+v", args, r)
		}
	}
}
