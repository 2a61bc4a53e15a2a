package e2e

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A pageJob is a job of docs/guides/ci.md, as scripts. $WORK is its workspace, and $RUN counts its runs.
type pageJob struct {
	setup string   // begins each step
	steps []string // each has its own shell
}

// TestCIPage runs each job of docs/guides/ci.md twice. The second run finds its image in the cache.
func TestCIPage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, program := range []string{"curl", "make", "python3", "git"} {
		lab.Program(t, program)
	}
	page, err := os.ReadFile("../../docs/guides/ci.md")
	if err != nil {
		t.Fatal(err)
	}
	for heading, read := range map[string]func(*testing.T, []byte) pageJob{"GitHub Actions": gitHubJob, "GitLab": gitLabJob, "Jenkins": jenkinsJob} {
		t.Run(heading, func(t *testing.T) {
			t.Parallel()
			runPageJob(t, read(t, regexp.MustCompile("(?s)\n## " + heading + "\n.*?```\\w+\n(.*?)```").FindSubmatch(page)[1]))
		})
	}
}

func runPageJob(t *testing.T, job pageJob) {
	n := testUser(t, "compose.yml", "services: {db: {image: $REF, ports: ['80:80']}}", "Makefile", "integration:\n\tcurl -fsS http://db/ && echo tested\n")
	manager, tokens := n.invitations("staging")
	manager.serve("web", "--network", "staging", "ovnd/whoami")
	ref, sent := privateRegistry(t, n.host, saveImage(t, "team/app:1", runtime.GOARCH))
	cookie := "JENKINS_NODE_COOKIE=" + n.home() // with every runner, to find what a job has left
	for run := range 2 {
		user := n.job("REF="+ref, "DOCKER_AUTH_CONFIG="+registryLogin, "INVITATION="+tokens[0], fmt.Sprint("RUN=", run), "WORK="+filepath.Join(n.home(), longWorkspace, "app"), cookie)
		n.wantResult(user.shell(`mkdir -p "$WORK"; cp compose.yml Makefile "$WORK"; cd "$WORK"; git init -q; git add compose.yml Makefile`), 0)
		var all result
		for _, step := range job.steps {
			r := user.shell(`cd "$WORK"; ` + job.setup + "\n" + step)
			if all.stdout += r.stdout; r.code != 0 {
				t.Errorf("run %d: %s: %+v", run, step, r)
			}
		}
		n.wantResult(all, 0, "^tested", "^service: web")
		if left := processesWith(cookie); left != nil {
			t.Errorf("the job has left the processes %v", left)
		}
		killAsJenkins(t, cookie)
		eventually.True(t, "the job's access has ended", func() bool { return manager.must("guest", "ls", "-q") == "" })
	}
	if sent.Load() != 1 {
		t.Errorf("the registry has sent a layer %d times", sent.Load())
	}
}

func jenkinsJob(_ *testing.T, text []byte) pageJob {
	job := pageJob{setup: `export HOME=/proc WORKSPACE_TMP="$WORK@tmp" BUILD_NUMBER=$RUN BUILD_TAG=jenkins-app-$RUN EXECUTOR_NUMBER=0`} // the lab's user may own /
	for _, m := range regexp.MustCompile(`(\w+) = (".*")`).FindAllSubmatch(text, -1) {
		job.setup += fmt.Sprintf("\nexport %s=%s", m[1], m[2])
	}
	for _, m := range regexp.MustCompile(`sh '(.*)'`).FindAllSubmatch(text, -1) {
		job.steps = append(job.steps, string(m[1]))
	}
	job.steps = append(job.steps, `test ! -e "$OVND_STATE_DIR"`)
	return job
}

func gitLabJob(t *testing.T, text []byte) pageJob {
	var file struct {
		Test struct {
			Variables map[string]string
			Cache     struct{ Paths []string }
			Script    []string
			After     []string `yaml:"after_script"`
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	job := pageJob{setup: `export CI=true CI_JOB_ID=$RUN CI_PROJECT_DIR="$WORK" CI_BUILDS_DIR="${WORK%/*}"`}
	for name, value := range file.Test.Variables {
		job.setup += fmt.Sprintf("\nexport %s=%q", name, value)
	}
	cache := file.Test.Cache.Paths[0]
	job.steps = []string{
		"git clean -ffdxq; [ $RUN = 0 ] || python3 -m zipfile -e ~/cache.zip " + filepath.Dir(cache),
		strings.Join(file.Test.Script, "\n"), strings.Join(file.Test.After, "\n"),
		`test ! -e "$OVND_STATE_DIR"; python3 -m zipfile -c ~/cache.zip ` + cache,
	}
	return job
}

// gitHubSetup replaces the go with which the action builds ovnd, and the sudo with which it would change the machine.
const gitHubSetup = `export CI=true GITHUB_RUN_ID=$RUN RUNNER_TEMP="$WORK.temp$RUN" INPUT_VERSION=source
export GITHUB_ENV="$RUNNER_TEMP/env" GITHUB_PATH=/dev/null GITHUB_OUTPUT=/dev/null BASH_ENV="$RUNNER_TEMP/functions"
mkdir -p "$RUNNER_TEMP"; touch "$GITHUB_ENV"
echo "sudo() { :; }; go() { ln -sf $(command -v ovnd) \"\${@: -2:1}\"; }" >"$BASH_ENV"
while read -r variable; do export "$variable"; done <"$GITHUB_ENV"`

func actionScript(t *testing.T) string {
	path, err := filepath.Abs("../../packaging/action/action.sh")
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("bash %q ", path)
}

func gitHubJob(t *testing.T, text []byte) pageJob {
	var file struct {
		Jobs map[string]struct {
			Steps []struct {
				Uses, Run string
				With      map[string]string
			}
		}
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	var steps, posts []string
	for _, step := range file.Jobs["test"].Steps {
		main, post := cmp.Or(step.Run, ":"), ":"
		switch action, _, _ := strings.Cut(step.Uses, "@"); action {
		case "actions/cache":
			main, post = "[ $RUN = 0 ] || tar -xPf ~/cache.tar", fmt.Sprintf("tar -cPf ~/cache.tar %s; rm -rf %[1]s", step.With["path"])
		case "ovnd/ovnd":
			command := actionScript(t)
			for name, value := range step.With {
				command = fmt.Sprintf("INPUT_%s=%q %s", strings.ToUpper(name), strings.ReplaceAll(value, "${{ secrets.INVITATION }}", "$INVITATION"), command)
			}
			main, post = command+"main", command+"post"
		}
		steps, posts = append(steps, main), append([]string{post}, posts...)
	}
	return pageJob{gitHubSetup, append(steps, posts...)}
}

// Two jobs of one machine get a node each from the action.
func TestActionOnSharedRunner(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t)
	n.host = machinesInLAN("runner")(t)[0].host
	step := func(run int, script string) result {
		return n.shell(fmt.Sprintf("WORK=$HOME/work RUN=%d\n%s\n%s", run, gitHubSetup, script))
	}
	n.wantResult(step(1, actionScript(t)+"main"), 0)
	n.wantResult(step(2, actionScript(t)+"main"), 0, "listens only on loopback")
	n.wantResult(step(1, actionScript(t)+"post"), 0, "Node stopped")
	n.wantResult(step(2, actionScript(t)+"post"), 0, "Node stopped")
}
