package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// longWorkspace is the name of a workspace of Jenkins, with more bytes than a socket's path may have.
var longWorkspace = strings.Repeat("payments ", 12) + "feature%2FPAY-1234@2"

// job returns the user in a CI job with these variables.
func (n *node) job(env ...string) *node {
	job := n.of(n.t)
	job.env = slices.Concat(n.env, []string{"OVND_STATE_DIR=", "XDG_STATE_HOME="}, env)
	n.t.Cleanup(func() {
		job.exe = ovndPath
		job.run("down")
	})
	return job
}

// jobDirs returns the state directories that the user's CI jobs have got.
func (n *node) jobDirs() []string {
	dirs, _ := filepath.Glob(filepath.Join(n.home(), ".local/state/ovnd/job-*")) // the pattern is valid
	return dirs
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

// killAsGitHub kills the node that has a job's cookie, but not its tasks.
func (n *node) killAsGitHub(cookie string) {
	n.t.Helper()
	pid, _ := strconv.Atoi(n.must("status", "-f", "{{.PID}}"))
	if pid <= 0 || syscall.Kill(pid, syscall.SIGKILL) != nil {
		n.t.Fatalf("cannot kill process %d", pid)
	}
	eventually.True(n.t, "the node has ended", func() bool { return n.run("status").code == 1 && !slices.Contains(processesWith(cookie), pid) })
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
	first.must("up", "--ephemeral", "--join", tokens[0], "--proxy", "1080")
	if pids := processesWith(secret); pids != nil {
		t.Errorf("processes %v keep the job's secret", pids)
	}
	hint := `run: ovnd --state-dir \S+/job-\S+ down`
	n.wantResult(second.run("run", "--", "true"), 125)
	n.wantResult(second.run("up", "--ephemeral", "--join", tokens[1], "--proxy", "1080"), 1, hint)
	second.must("down")
	// The wait begins before the job has a directory, and env removes the runner's variable as tox does.
	n.wantResult(second.shell("ovnd status --wait=3m & sleep 0.5; ovnd up --ephemeral --join "+tokens[1]+"; wait $!; env -u CI_JOB_ID ovnd run -- true; :"), 0, "Networks: prod")
	n.wantResult(second.run("down"), 0, "stopped\\.")
	n.wantResult(second.run("down"), 0, "is running in", hint)
	workspace := filepath.Join(n.home(), longWorkspace)
	own := n.job("CI_JOB_ID=2", "HOME=/", "OVND_STATE_DIR="+workspace)
	n.wantResult(own.run("up", "--ephemeral", "--join", tokens[1]), 0, "Networks: prod")
	own.must("run", "--", "true")
	sockets := filepath.Dir(own.must("status", "--format", "{{.Addresses.API}}"))
	if r := first.run("up", "--ephemeral", "--join", tokens[0]); !strings.Contains(r.stdout, "already up, as a guest") ||
		!strings.Contains(r.stdout, "Networks: staging") || strings.Contains(r.stderr, "Ignored") {
		t.Errorf("the first job's second up: %+v", r)
	}
	n.wantResult(first.run("down"), 0, "stopped\\.")
	if left := n.jobDirs(); left != nil {
		t.Errorf("%q are left", left)
	}

	if err := os.RemoveAll(workspace); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the guest of a deleted workspace has stopped", func() bool { return processesWith("OVND_STATE_DIR="+workspace) == nil })
	if _, err := os.Stat(sockets); err == nil {
		t.Errorf("%s is left", sockets)
	}
}

// A job's processes find its guest with another HOME, and when they have neither its variables nor its ancestors.
func TestJobsFindTheirGuests(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	_, tokens := n.invitations("staging")
	n.env = append(n.env, "XDG_RUNTIME_DIR="+n.home()+"/runtime")
	job, other, person := n.job("CI_JOB_ID=1"), n.job("CI_JOB_ID=2"), n.job()
	const reach = "ovnd status -f '{{.Guest.Networks}}'"
	n.wantResult(job.shell("mkdir -p -m 700 runtime empty work/sub; cd work; ovnd up --ephemeral --join "+tokens[0]), 0)
	for name, script := range map[string]string{
		"another HOME":           "HOME=$PWD/empty " + reach,
		"another XDG_STATE_HOME": "XDG_STATE_HOME=$PWD/empty " + reach,
		"as under tox":           "env -u CI_JOB_ID HOME=$PWD/empty " + reach + "; :",
	} {
		if r := job.shell(script); !strings.Contains(r.stdout, "[staging]") {
			t.Errorf("%s: %+v", name, r)
		}
	}
	const detached = "cd work/sub; setsid -w "
	n.wantResult(person.shell(detached+reach), 0, "staging")
	n.wantResult(person.shell("setsid -w "+reach), 1)
	n.wantResult(person.shell(detached+"env OVND_JOB= "+reach), 1)
	n.wantResult(person.shell(detached+"ovnd down"), 0, "No node is running")
	n.wantResult(other.shell(detached+"env -u CI_JOB_ID "+reach+" || exit 1"), 1)
	n.wantResult(other.shell("HOME=$PWD/empty "+reach), 1)
	n.wantResult(job.shell("HOME=$PWD/empty ovnd down"), 0, "No node is running")
	n.wantResult(job.shell("ovnd down"), 0, "stopped\\.")
	if left, _ := filepath.Glob(n.home() + "/runtime/*job*"); left != nil || n.jobDirs() != nil {
		t.Errorf("%q and %q are left", left, n.jobDirs())
	}
}

// A job that has started the shared node and stored an image there keeps that node. Another job gets its own.
func TestJobsKeepTheNodeOfTheirImages(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	load := "ovnd image load -i " + saveImage(t, "team/app:1", runtime.GOARCH)
	const ownNode = "ovnd up --ephemeral; ovnd down"
	first := n.job("CI_JOB_ID=1")
	n.wantResult(first.shell("ovnd up; "+ownNode), 0, "a node of its own")
	n.wantResult(first.shell(load+"; ovnd up --ephemeral; ovnd image inspect team/app:1"), 0, "Ignored: --ephemeral")
	n.wantResult(n.job("CI_JOB_ID=2").shell("ovnd image tag team/app:1 team/app:2; "+ownNode), 0, "a node of its own")
	n.wantResult(first.shell("ovnd down"), 0, "Node stopped")
}

// Any job may use, replace and stop a lasting guest, but only its own ephemeral one.
func TestJobsShareLastingGuest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	_, tokens := n.invitations("staging", "prod")
	cookie := "RUNNER_TRACKING_ID=" + n.home()
	first, second := n.job("GITHUB_RUN_ID=1", "RUNNER_NAME=a", cookie), n.job("GITHUB_RUN_ID=1", "RUNNER_NAME=b")
	networks := func(job *node) string { return job.must("status", "--format", "{{.Guest.Networks}}") }
	// The shared guest stays in its directory when it restarts. An upgrade needs the guest's user namespace.
	n.wantResult(first.shell("ovnd up --join "+tokens[0]+"; ovnd up --ephemeral --join "+tokens[1]+"; OVND_JOB= ovnd upgrade"), 0)
	if own, shared := networks(first), networks(second); own != "[prod]" || shared != "[staging]" {
		t.Errorf("the first job has %s, and the second %s", own, shared)
	}
	n.wantResult(first.run("up", "--join", tokens[0]), 0, "Stopping the guest", "already up")
	killAsJenkins(t, cookie)
	n.wantResult(second.run("up", "--join", tokens[1]), 0, "Stopping the guest", "Networks: prod")

	// A job whose own guest has failed neither uses nor stops the shared one, until it asks for that.
	failing := []string{"up", "--ephemeral", "--join", tokens[0], "--dns", "192.0.2.1"}
	n.wantResult(first.run(failing...), 1)
	n.wantResult(first.run("run", "--", "true"), 125)
	n.wantResult(first.run("down"), 0, "No node is running")
	n.wantResult(first.run(failing...), 1)
	n.wantResult(first.run("up"), 0, "already up")
	n.wantResult(first.run("down"), 0, "Node stopped")
	n.wantResult(second.run("status"), 1, "Cannot connect")
}

// The node that a failed job has left behind blocks no later job, and ends.
func TestJobsLeaveNodesBehind(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	n.host = machinesInLAN("runner")(t)[0].host
	inSlot := func(job, slot string) *node {
		return n.job("CI_JOB_ID="+job, "CI_SERVER_URL=https://gitlab.example", "CI_RUNNER_ID=7", "CI_CONCURRENT_ID="+slot)
	}
	const deploy = "ovnd up --ephemeral; ovnd service create -q --name web -p %d:80 ovnd/whoami"
	failed, beside, retry := inSlot("1", "0"), inSlot("2", "1"), inSlot("3", "0")
	n.wantResult(failed.shell(fmt.Sprintf(deploy, 8080)), 0)
	n.wantResult(beside.shell(fmt.Sprintf(deploy, 8081)), 0, "listens on loopback alone")
	n.waitAnswer("http://127.0.0.1:8081/")
	failed.must("service", "inspect", "web")
	n.wantResult(retry.shell(fmt.Sprintf(deploy, 8080)), 0)
	n.wantResult(failed.run("status"), 1, "Cannot connect")
	n.wantResult(retry.shell("ovnd service inspect web; ovnd uninstall --force"), 0, "stays, because another CI job uses it")

	dir := beside.must("status", "--format", "{{.StateDir}}")
	if left := n.jobDirs(); !slices.Equal(left, []string{dir}) {
		t.Errorf("%q are left, want %s", left, dir)
	}
	letDayPass := func() {
		if err := os.Chtimes(filepath.Join(dir, "lock"), time.Time{}, time.Now().Add(-25*time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	letDayPass()
	eventually.True(t, "the unused node has stopped", func() bool { return processesWith("OVND_STATE_DIR="+dir) == nil })
	letDayPass()
	n.job("CI_JOB_ID=4").must("up", "--ephemeral")
	if slices.Contains(n.jobDirs(), dir) {
		t.Errorf("%s is left", dir)
	}
	if r := n.job().run("uninstall", "--force"); r.code != 0 || strings.Contains(r.stdout, "files of yours") || n.jobDirs() != nil {
		t.Errorf("a person's uninstall leaves %q: %+v", n.jobDirs(), r)
	}
}

// GitHub's runner kills the node of a failed job, but cannot read the variables of its tasks. The next job ends them.
func TestJobsEndTheTasksOfKilledNodes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	for i, next := range []string{"ovnd down", "ovnd up --ephemeral; ovnd down", "ovnd up; ovnd down"} {
		cookie, task := fmt.Sprint("RUNNER_TRACKING_ID=", n.home(), i), fmt.Sprint("TASK=", n.home(), i)
		killed := n.job(cookie)
		n.wantResult(killed.shell("ovnd up --ephemeral; ovnd service create -q -p 8080:80 --env "+task+" ovnd/whoami"), 0)
		killed.killAsGitHub(cookie)
		if processesWith(task) == nil {
			t.Fatal("the task has ended with its node")
		}
		n.wantResult(n.job("RUNNER_TRACKING_ID=next").shell(next), 0)
		if pids := processesWith(task); pids != nil {
			t.Errorf("%s leaves the processes %v", next, pids)
		}
		if dirs := n.jobDirs(); len(dirs) != i+1 { // or the killed job's commands would reach the shared node
			t.Errorf("%s leaves the directories %q", next, dirs)
		}
	}
}

// A job without a name has its ephemeral node in the default directory. A lasting node there takes its
// tasks over when it starts again, so they stay.
func TestJobsEndOnlyEphemeralTasksOfTheDefaultNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	for i, isEphemeral := range []bool{true, false} {
		task := fmt.Sprint("TASK=", n.home(), i)
		cookie := fmt.Sprint("OVND_COOKIE=", n.home(), i)
		killed := n.job("CI=true", cookie)
		n.wantResult(killed.shell(fmt.Sprint("ovnd up --ephemeral=", isEphemeral, "; ovnd service create -q --env ", task, " ovnd/whoami")), 0)
		killed.killAsGitHub(cookie)
		n.wantResult(n.job("RUNNER_TRACKING_ID=next").shell("ovnd up --ephemeral; ovnd down"), 0)
		if hasEnded := processesWith(task) == nil; hasEnded != isEphemeral {
			t.Errorf("--ephemeral=%v: the task has ended: %v", isEphemeral, hasEnded)
		}
	}
}

// Each job's node has another directory below --image-dir, so no later start would remove that of a killed one.
func TestJobsRemoveTheImagesOfKilledNodes(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	cookie := "RUNNER_TRACKING_ID=" + n.home()
	imageDirs := func() []string {
		dirs, _ := filepath.Glob(filepath.Join(n.home(), "images/*")) // the pattern is valid
		return dirs
	}
	n.wantResult(n.job().shell("ovnd up --image-dir images; ovnd down"), 0)
	lasting := imageDirs()
	killed := n.job(cookie)
	killed.must("up", "--ephemeral")
	killed.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	killed.killAsGitHub(cookie)
	if dirs := imageDirs(); len(dirs) != 2 {
		t.Fatalf("the lasting and the killed node have %q", dirs)
	}
	n.wantResult(n.job("RUNNER_TRACKING_ID=next").shell("ovnd up --ephemeral; ovnd down"), 0)
	if dirs := imageDirs(); !slices.Equal(dirs, lasting) {
		t.Errorf("%q are left, want %q", dirs, lasting)
	}
}

// A job's node has the name and the remembered options that it would have in the default directory, and leaves its log there.
func TestJobsNodeReplacesTheDefaultOne(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t)
	const name = "ovnd status -f '<{{.Hostname}}>'"
	host, _ := os.Hostname() // the node fails without one
	want := "^<" + regexp.QuoteMeta(host) + ">$"
	first, person, second := n.job("CI_JOB_ID=1"), n.job(), n.job("CI_JOB_ID=2")
	n.wantResult(first.shell("ovnd up --ephemeral --advertise-addr 127.0.0.31; "+name), 0, want)
	n.wantResult(person.shell("ovnd up --advertise-addr 127.0.0.32 --no-flow-log --dns 127.0.0.32; "+name), 0, want)
	n.wantResult(second.shell("ovnd up --ephemeral --advertise-addr 127.0.0.33; "+name), 0, want)
	n.wantResult(second.run("flows"), 0, "its flow log is off")

	id := second.must("status", "-f", "{{.NodeID}}")
	person.must("down")
	second.must("down")
	if log, err := os.ReadFile(filepath.Join(n.home(), ".local/state/ovnd/ovnd.log")); !strings.Contains(string(log), id) {
		t.Errorf("the log lacks node %s (%v):\n%s", id, err, log)
	}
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
	killAsJenkins(t, cookie)
	second.must("compose", "exec", "-T", "web", "id")
	if pids := processesWith(login); pids != nil {
		t.Errorf("processes %v keep the first job's logins", pids)
	}
	n.wantResult(n.job("CI_JOB_ID=3").shell("ovnd up --ephemeral; ovnd down"), 0, "without the images and services of the node that was running")
	n.wantResult(second.shell("ovnd up --ephemeral; ovnd compose exec -T web id"), 0, "Ignored: --ephemeral")
	n.wantResult(second.shell("ovnd compose down; ovnd down"), 0, "Node stopped")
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

// cloudHelper is a credential helper that needs a variable of the job.
const cloudHelper = `#!/bin/sh
[ "$1" = get ] && [ "$CLOUD_KEY" ] || { echo credentials not found in native keychain; exit 1; }
echo '{"Username":"me","Secret":"'$CLOUD_KEY'"}'`

// A shared node and its worker run the images of a job that has a login, and the next job cannot use that login.
func TestDeployPullsWithItsLogins(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root has one default node")
	n := testUser(t, "compose.yml", `services: {web: {image: $REF, deploy: {mode: global}}}`, "docker-credential-cloud", cloudHelper)
	ref, _ := privateRegistry(t, n.host, saveImage(t, "team/app:1", runtime.GOARCH))
	n.env = append(n.env, "REF="+ref, "PATH="+n.home()+":"+filepath.Dir(ovndPath)+":"+os.Getenv("PATH"))
	first, without := n.job("CI_JOB_ID=1", "CLOUD_KEY=secret"), n.job("CI_JOB_ID=2")
	worker := n.job("CI_JOB_ID=1", "OVND_STATE_DIR="+n.stateDir)
	n.wantResult(first.shell(`chmod +x docker-credential-cloud; mkdir .docker; echo '{"credHelpers":{"127.0.0.9:5001":"cloud"}}' >.docker/config.json
		ovnd up --advertise-addr 127.0.0.2`), 0)
	worker.must("up", "--advertise-addr", "127.0.0.3", "--join", first.must("swarm", "join-token", "-q", "worker"), "127.0.0.2:2377")
	for script, job := range map[string]*node{
		"ovnd stack deploy --detach=false -c compose.yml app":                                            first,
		"ovnd service create -q --name app_web $REF":                                                     n.job("CI_JOB_ID=3", "DOCKER_AUTH_CONFIG="+registryLogin),
		"ovnd service create -q --name app_web ovnd/whoami; ovnd service update -q --image $REF app_web": first,
	} {
		n.wantResult(job.shell(script), 0, "with your login")
		n.wantResult(without.run("service", "update", "-d", "--image", ref+"-other", "app_web"), 1, "(?i)unauthorized|login")
		job.must("service", "rm", "app_web")
		for _, holder := range []*node{job, worker} {
			eventually.True(t, "the image is removed", func() bool { return holder.shell(`ovnd image prune -af; test -z "$(ovnd image ls -aq)"`).code == 0 })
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
