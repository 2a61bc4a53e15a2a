package packaging

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A runner runs the steps of a job as GitHub's runner does, with files for what each tells
// later steps.
type runner struct {
	t    *testing.T
	dir  string
	vars map[string]string // of the environment
}

func newRunner(t *testing.T) *runner {
	t.Helper()
	dir, err := os.MkdirTemp("", "ovnd-act") //nolint:usetesting // sockets have short paths
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	r := &runner{t: t, dir: dir, vars: map[string]string{"RUNNER_TEMP": dir}}
	for _, name := range []string{"GITHUB_PATH", "GITHUB_ENV", "GITHUB_OUTPUT"} {
		r.vars[name] = filepath.Join(dir, name)
	}
	return r
}

// lines reads what the steps wrote to one of their files.
func (r *runner) lines(name string) []string {
	r.t.Helper()
	b, err := os.ReadFile(r.vars[name])
	if err != nil && !os.IsNotExist(err) {
		r.t.Fatal(err)
	}
	return strings.Fields(string(b))
}

func (r *runner) run(script string, env map[string]string) string {
	r.t.Helper()
	cmd := exec.Command("bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", script)
	cmd.Env = append(os.Environ(), "PATH="+strings.Join(append(r.lines("GITHUB_PATH"), os.Getenv("PATH")), ":"))
	cmd.Env = append(cmd.Env, r.lines("GITHUB_ENV")...)
	for _, vars := range []map[string]string{r.vars, env} {
		for k, v := range vars {
			cmd.Env = append(cmd.Env, k+"="+v)
		}
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Fatalf("%v:\n%s\n%s", err, script, out)
	}
	return string(out)
}

// step runs the action's step "main" or "post" with these inputs, and the defaults of the others.
func (r *runner) step(name string, inputs map[string]string) string {
	r.t.Helper()
	action := documents(r.t, "../action.yml")[0]
	env := make(map[string]string)
	for input, spec := range at(action, "inputs").(map[string]any) {
		env["INPUT_"+strings.ToUpper(input)] = cmp.Or(inputs[input], at(spec, "default").(string))
	}
	return r.run("node ../"+at(action, "runs", name).(string), env)
}

// serveReleases replaces curl, which gets the files of dir in place of GitHub's. The page of the
// latest release is at url.
func (r *runner) serveReleases(dir, url string) {
	r.t.Helper()
	script := fmt.Sprintf("#!/bin/bash\ncase $* in */latest) printf %q ;; *github.com*) cp %q/\"${2##*/}\" . ;; *) exec %q \"$@\" ;; esac\n", url, dir, lab.Program(r.t, "curl"))
	tools := r.t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(tools, "curl"), []byte(script), 0o700), os.WriteFile(r.vars["GITHUB_PATH"], []byte(tools+"\n"), 0o600)); err != nil {
		r.t.Fatal(err)
	}
}

// output returns an output of the steps so far.
func (r *runner) output(name string) string {
	r.t.Helper()
	for _, line := range r.lines("GITHUB_OUTPUT") {
		if value, found := strings.CutPrefix(line, name+"="); found {
			return value
		}
	}
	return ""
}

// The action's steps start a node that later steps use. Another job is its guest, and a third joins its
// swarm with the token that the first job's output has, encrypted.
func TestAction(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "node")
	address := func(last int) string {
		return fmt.Sprintf("127.%d.%d.%d", 100+os.Getpid()>>8&63, os.Getpid()&255, last)
	}
	inputs := map[string]string{"network": "app", "passphrase": "between jobs", "args": "--advertise-addr " + address(9)}
	r := newRunner(t)
	r.serveReleases("", "https://github.com/ovnd/ovnd/releases") // there is none
	t.Cleanup(func() { r.step("post", inputs) })
	func() {
		building.Lock()
		defer building.Unlock()
		r.step("main", inputs) // which builds it
	}()
	r.run("ovnd network create -d overlay --attachable app && ovnd service create -q --update-monitor 100ms --network app --name web ovnd/whoami", nil)
	eventually.True(t, "a later step reaches the network by the proxy", func() bool {
		return strings.Contains(r.run(`eval "$(ovnd env)"; curl -sS http://web/ || true`, nil), "service: web\n")
	})
	socket := r.dir + "/ovnd/state/run/ovnd.sock"
	if got := r.output("host"); got != "unix://"+socket {
		t.Errorf("the node is at %s", got)
	}
	r.run(`test -S "$SOCKET"`, map[string]string{"SOCKET": socket})

	token := strings.TrimSpace(r.run("ovnd swarm join-token -q worker", nil))
	sealed := r.output("token")
	if !strings.HasPrefix(sealed, "encrypted:") || strings.Contains(sealed, token) {
		t.Errorf("GitHub drops the output %q, which has the masked token", sealed)
	}
	release := t.TempDir()
	r.run(`cd "$RELEASE"; tar -C "$RUNNER_TEMP/ovnd/bin" -c ovnd | gzip -1 >ovnd_1.2.3_linux_$ARCH.tar.gz; sha256sum *.gz >checksums.txt`,
		map[string]string{"RELEASE": release, "ARCH": runtime.GOARCH})
	testGuestJob(t, r, release)
	testJobWithTest(t, release)
	testJoiningJob(t, r, release, map[string]string{
		"join": address(9) + ":2377", "token": sealed, "passphrase": inputs["passphrase"],
		"args": "--advertise-addr " + address(10) + "\n--hostname other\n",
	})
}

// testJobWithTest runs a job whose command has a swarm of its own.
func testJobWithTest(t *testing.T, release string) {
	file := t.TempDir() + "/my stack.yml"
	if err := os.WriteFile(file, []byte("services: {web: {image: ovnd/whoami}}"), 0o600); err != nil {
		t.Fatal(err)
	}
	const command = `echo "seen=$(ovnd node ls -q | wc -l),$(ovnd service ls --format '{{.Name}}'),$(docker --version | grep -o ovnd)" >>"$GITHUB_OUTPUT"`
	job := startJob(t, release, map[string]string{"test": command, "files": file + "\n", "args": "--nodes 2", "docker": "true"})
	if got := job.output("seen"); got != "2,web,ovnd" {
		t.Errorf("the command saw %q, want 2 nodes, the service web, and ovnd as docker", got)
	}
}

// startJob runs the main step of a job that downloads the program from a release.
func startJob(t *testing.T, release string, inputs map[string]string) *runner {
	t.Helper()
	job := newRunner(t)
	job.serveReleases(release, "https://github.com/ovnd/ovnd/releases/tag/v1.2.3")
	t.Cleanup(func() { job.step("post", inputs) })
	job.step("main", inputs)
	return job
}

func TestActionRefusesEmptySecret(t *testing.T) {
	for _, input := range []string{"INPUT_INVITATION", "INPUT_TOKEN"} {
		out := newRunner(t).run("! bash action/action.sh main", map[string]string{input: "", "INPUT_VERSION": "source"})
		if !strings.Contains(out, "is empty") {
			t.Errorf("%s: %q", input, out)
		}
	}
}

// testGuestJob runs a job that uses the first one's network by an invitation, and leaves at its end.
func testGuestJob(t *testing.T, first *runner, release string) {
	invitation := strings.TrimSpace(first.run("ovnd invite create -q --network app ci", nil))
	inputs := map[string]string{"invitation": invitation, "network": "app"}
	job := startJob(t, release, inputs)
	if page := job.run(`eval "$(ovnd env)"; curl -sS http://web/`, nil); !strings.Contains(page, "service: web\n") {
		t.Errorf("the guest's first request got %q", page)
	}
	job.step("post", inputs)
	eventually.True(t, "the job's access has ended", func() bool {
		return strings.Contains(first.run(`curl -sS --unix-socket "$OVND_STATE_DIR/run/ovnd.sock" http://node/ovnd/guests`, nil), `"State":"ended"`)
	})
}

// testJoiningJob runs a job that joins the first one's swarm, and leaves at its end.
func testJoiningJob(t *testing.T, first *runner, release string, inputs map[string]string) {
	other := startJob(t, release, inputs)
	nodes := func() string { return first.run("ovnd node ls --format '{{.Hostname}} {{.Status}}'", nil) }
	if !strings.Contains(nodes(), "other Ready") {
		t.Errorf("the swarm's nodes are:\n%s", nodes())
	}
	if out := other.step("post", inputs); !strings.Contains(out, "Node stopped.") {
		t.Errorf("the post step says %q", out)
	}
	eventually.True(t, "the job's node has left", func() bool { return !strings.Contains(nodes(), "other Ready") })
}
