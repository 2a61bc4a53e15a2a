package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A fileForm is one way to write a stack. Both programs have to deploy it with the same specs.
// All forms stay deployed, so each has ports of its own.
type fileForm struct {
	keys  string   // of the service a, in YAML's flow style
	top   string   // further keys of the file
	later string   // the keys of a in a second file, if there is one
	files []string // names and contents of other files

	refusal string // the error of both programs, if they refuse the file
}

// TestStackFilesOfRelease deploys each form with the previous release, and then again with this program.
func TestStackFilesOfRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	program := newestRelease(t)
	n := nodeWithImage(t)
	n.env = []string{"STAGE=prod", "EMPTY=", "NUMBER=2"}
	n.must("node", "update", "--availability", "drain", n.must("node", "ls", "-q")) // specs need no tasks
	for _, external := range []string{"vv", "outer"} {
		n.must("volume", "create", external)
	}
	for i, form := range fileForms {
		t.Run(fmt.Sprint(i), func(t *testing.T) { form.compare(n.of(t), program, fmt.Sprint("s", i)) })
	}
}

// TestStackFileAfterDocker deploys a file over the values that the docker CLI reads from it.
func TestStackFileAfterDocker(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := singleNode(t)
	n.env = []string{"STAGE=prod"}
	const file = `services: {a: {image: ovnd/whoami, deploy: {replicas: 0}, environment: ["A=%s"]}}`
	n.wantResult(n.deployFile("s", fmt.Sprintf(file, "prod"), "--detach"), 0)
	n.wantResult(n.deployFile("s", fmt.Sprintf(file, "$STAGE-db"), "--detach"), 0, "this value changes in service s_a")
}

// networkWarning matches what `stack deploy` says of a network that the file now describes in another way.
var networkWarning = regexp.MustCompile(`network \S+ exists and cannot be changed.*`)

func (f fileForm) compare(n *node, program, stack string) {
	args := append(f.write(n, stack), stack)
	deploy := func(exe string) (specs any, said string) {
		with := *n
		with.exe = exe
		r := with.run(args...)
		if r.code != 0 {
			return "refused", r.stderr
		}
		return n.specsOf(stack), r.stderr
	}
	before, saidBefore := deploy(program)
	after, said := deploy(ovndPath)

	if (f.refusal != "") != (after == "refused") || !strings.Contains(said, f.refusal) {
		n.t.Errorf("%+v: this program says %q", f, said)
	}
	if diff := cmp.Diff(before, after) + networkWarning.FindString(said); diff != "" {
		n.t.Errorf("%+v: a difference, -release +this:\n%s\n%s%s", f, diff, saidBefore, said)
	}
}

// specsOf returns the specs of a stack's services as JSON values, by name.
func (n *node) specsOf(stack string) (specs map[string]any) {
	docker, err := client.New(client.WithHost("unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")))
	if err != nil {
		n.t.Fatal(err)
	}
	defer docker.Close()
	list, err := docker.ServiceList(n.t.Context(), client.ServiceListOptions{Filters: make(client.Filters).Add("label", "com.docker.stack.namespace="+stack)})
	byName := make(map[string]swarm.ServiceSpec)
	for _, s := range list.Items {
		byName[s.Spec.Name] = s.Spec
	}
	text, _ := json.Marshal(byName)
	if err := errors.Join(err, json.Unmarshal(text, &specs)); err != nil {
		n.t.Fatal(err)
	}
	return specs
}

// write writes the form's files, and returns the command that deploys them.
func (f fileForm) write(n *node, stack string) (args []string) {
	dir := filepath.Join(filepath.Dir(n.stateDir), stack)
	first := fmt.Sprintf("services:\n  a: {image: IMAGE, %s}\n%s\n", f.keys, f.top)
	files := append([]string{"a.yaml", first}, f.files...)
	if f.later != "" {
		files = append(files, "b.yaml", "services: {a: {"+f.later+"}}\n")
	}
	args = []string{"stack", "deploy", "--detach"}
	for pair := range slices.Chunk(files, 2) {
		path := filepath.Join(dir, pair[0])
		err := os.MkdirAll(filepath.Dir(path), 0o755)
		if err == nil {
			err = os.WriteFile(path, []byte(strings.ReplaceAll(pair[1], "IMAGE", "team/app:1")), 0o644)
		}
		if err != nil {
			n.t.Fatal(err)
		}
		if pair[0] == "a.yaml" || pair[0] == "b.yaml" {
			args = append(args, "-c", path)
		}
	}
	return args
}
