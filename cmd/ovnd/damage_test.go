//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// damages are the ways in which TestDamagedFiles damages a file.
var damages = []struct {
	name  string
	apply func(path string, size int64) error
}{
	{"emptied", func(path string, _ int64) error { return os.Truncate(path, 0) }},
	{"shortened", func(path string, size int64) error { return os.Truncate(path, size/3) }},
	{"removed", func(path string, _ int64) error { return os.Remove(path) }},
}

// A loss is what goes with a file that a node cannot make again. Any other file has to cost nothing.
type loss struct {
	file   string // a regular expression
	facts  string // which may differ afterwards
	remedy string // a part of the advice of up and doctor; empty: the command that needs the file says it
	fatal  bool   // the node does not start before the user has followed it
}

var losses = []loss{
	{`^identity.json`, "name", "--hostname", false},
	{`^options.json`, "", "remove it", true},
	{`^state-version.json`, "", "remove it", true},
	{`^localnetworks.json`, "bridge", "network create", false},
	{`^images/references.json`, "image container", "image tag", false},
	{`^images/(blobs|layers|recipes)`, "image container", "", false},
	{`^stored/`, "container", "Create the container again", false},
	{`^volumes/kept/labels.json`, "label", "volume create kept", false},
	{`^volumes/bound/options.json`, "options", "volume create bound", false},
	{`^swarm/ovnd-node.json`, "", "remove it", true},
	{`^swarm/(certificates/swarm-node.key|raft/.*\.wal)`, "id secret task", "swarm leave --force", true},
}

// TestDamagedFiles empties, shortens or removes each file of a used state directory in turn. The node starts with all that it
// had, or up and doctor name the file and a remedy that works. The data of volumes always stays.
func TestDamagedFiles(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	for i, damage := range damages {
		t.Run(damage.name, func(t *testing.T) {
			if i > 0 {
				tier.Full(t)
			}
			onSmallMachine(t, false, func(t *testing.T, n *realNode) {
				d := newDamageTest(n)
				for _, file := range d.files() {
					d.restore()
					info, err := os.Stat(filepath.Join(n.state, file))
					noError(t, cmp.Or(err, damage.apply(filepath.Join(n.state, file), info.Size())))
					t.Log(file)
					d.check(file, damage.name == "removed")
				}
			})
		})
	}
}

type damageTest struct {
	*realNode
	image []byte
	want  facts
}

func newDamageTest(n *realNode) *damageTest {
	d := &damageTest{realNode: n, image: newTestImages(n.t).base}
	n.end(syscall.SIGTERM)
	if r := d.apart("up --hostname named --no-remote-access"); r.code != 0 {
		n.t.Fatal(r)
	}
	n.load(d.image)
	n.run(strings.NewReader("text"), "secret", "create", "password", "-")
	n.run(strings.NewReader("FROM base:1\nRUN echo >/built"), "build", "-")
	for _, line := range []string{
		"network create -d bridge local", "network create -d overlay --opt encrypted net", "volume create --label l=1 kept", d.createBound(),
		"service create -q --update-monitor 10ms --restart-delay 10ms --stop-grace-period 10ms --name web --network net --label ovnd.allow.80=web ovnd/whoami",
		"container run --name old -v kept:/conf base:1 cat /conf/setting",
	} {
		n.must(strings.Fields(line)...)
	}
	d.want = d.read()
	if _, foreign := statedir.Root.Split(n.state); len(foreign) > 0 || slices.Contains(slices.Collect(maps.Values(d.want)), "") {
		n.t.Fatalf("the layout lacks %q; the node has %q", foreign, d.want)
	}
	n.must("down")
	d.copy(n.state, n.state+".good")
	return d
}

func (d *damageTest) createBound() string {
	return "volume create -o type=none -o o=bind,ro -o device=/usr bound"
}

// apart runs a command in its own process. All its output is in out.
func (d *damageTest) apart(line string) result {
	cmd := exec.Command("/proc/self/exe", append([]string{"--state-dir", d.state}, strings.Fields(line)...)...)
	cmd.Args[0] = "ovnd-node"
	out, _ := cmd.CombinedOutput()
	return result{out: string(out), code: cmd.ProcessState.ExitCode()}
}

func (d *damageTest) copy(from, to string) {
	if out, err := exec.Command("sh", "-ec", `chmod -R u+rX "$0"; cp -a "$0" "$1"`, from, to).CombinedOutput(); err != nil {
		d.t.Fatalf("%v: %s", err, out)
	}
}

func (d *damageTest) restore() {
	noError(d.t, image.RemoveTree(d.state))
	d.copy(d.state+".good", d.state)
}

// files returns the files of the node, without those of its containers and without the empty ones.
func (d *damageTest) files() (files []string) {
	noError(d.t, fs.WalkDir(os.DirFS(d.state), ".", func(path string, e fs.DirEntry, err error) error {
		if e.Name() == "_data" && e.IsDir() || e.Name() == "upper" {
			return fs.SkipDir
		}
		if info, _ := e.Info(); e.Type().IsRegular() && (info.Size() > 0 || path == "lock") {
			files = append(files, path)
		}
		return err
	}))
	return files
}

func (d *damageTest) read() facts {
	found := facts{}
	for fact, line := range map[string]string{
		"name": "info -f {{.Name}}", "id": "info -f {{.Swarm.NodeID}}", "secret": "secret ls -q", "bridge": "network inspect -f {{.Id}} local",
		"label": "volume inspect -f {{.Labels}} kept", "options": "volume inspect -f {{.Options}} bound", "task": "service ls --format {{.Replicas}}",
		"container": "container start -a old", "image": "container run --rm --pull never base:1 cat /conf/setting",
	} {
		found[fact] = strings.TrimSpace(d.run(nil, strings.Fields(line)...).out)
	}
	return found
}

func (d *damageTest) check(file string, isRemoved bool) {
	var l loss
	if i := slices.IndexFunc(losses, func(l loss) bool { return regexp.MustCompile(l.file).MatchString(file) }); i >= 0 {
		l = losses[i]
	}
	var doctor result
	if l.remedy != "" {
		doctor = d.apart("doctor --tun never --advertise-addr " + d.addr)
	}
	up := d.apart("up --advertise-addr " + d.addr)
	// A missing file looks like one that the node never had, and the end of the raft log is unused.
	if mayNotNotice := isRemoved || strings.HasSuffix(file, ".wal"); l.remedy != "" && (up.code != 0 || !mayNotNotice) {
		for _, r := range []result{doctor, up} {
			name, _, _ := strings.Cut(file, "/0000")
			if !strings.Contains(r.out, name) || !strings.Contains(r.out, l.remedy) || l.fatal && r.code == 0 {
				d.t.Errorf("want the file and %q: %+v", l.remedy, r)
			}
		}
	}
	switch {
	case up.code == 0 && l.fatal:
		l.facts = ""
	case l.fatal && l.remedy == "remove it":
		noError(d.t, os.Remove(filepath.Join(d.state, file)))
	case l.fatal:
		d.must(strings.Fields(l.remedy)...)
	}
	if l.fatal {
		up = d.apart("up --advertise-addr " + d.addr)
	}
	if up.code != 0 {
		d.t.Fatal(up.out)
	}
	d.wantFacts(strings.Fields(l.facts))
	if l.facts != "" && !isRemoved {
		d.repair(file)
	}
	if text, err := os.ReadFile(filepath.Join(d.state, "volumes/kept/_data/setting")); string(text) != "image" {
		d.t.Errorf("the volume has %q: %v", text, err)
	}
	d.must("down")
}

func (d *damageTest) wantFacts(except []string) {
	eventually.Within(time.Minute).NoError(d.t, "the node has what it had", func() error {
		for fact, got := range d.read() {
			if got != d.want[fact] && !slices.Contains(except, fact) {
				return fmt.Errorf("%s is %q, want %q", fact, got, d.want[fact])
			}
		}
		return nil
	})
}

// repair follows the advice for volumes and images, which has to bring everything back.
func (d *damageTest) repair(file string) {
	switch {
	case strings.HasPrefix(file, "volumes/"):
		if r := d.run(nil, strings.Fields("container run --rm -v bound:/v base:1 sh")...); (r.code != 0) != strings.Contains(file, "bound") {
			d.t.Errorf("a mount of the volume with options: %+v", r)
		}
		d.must(strings.Fields(d.createBound())...)
		d.must("volume", "create", "--label", "l=1", "kept")
	case file == "images/references.json":
		d.must("image", "tag", d.must("container", "inspect", "-f", "{{.Image}}", "old"), "base:1")
		noError(d.t, os.Remove(filepath.Join(d.state, file+statedir.DamagedSuffix)))
	case strings.HasPrefix(file, "images/"):
		d.load(d.image)
	default:
		return
	}
	d.wantFacts(nil)
	if status := d.must("status"); strings.Contains(status, "is damaged") {
		d.t.Error(status)
	}
}

// TestRepairAfterOldPowerCut starts with the files that a power cut has left empty under 0.10, all at once.
func TestRepairAfterOldPowerCut(t *testing.T) {
	tier.CI(t)
	onSmallMachine(t, false, func(t *testing.T, n *realNode) {
		d := newDamageTest(n)
		empty := func(files string) {
			for file := range strings.FieldsSeq(files) {
				noError(t, os.WriteFile(filepath.Join(n.state, file), nil, 0o600))
			}
		}
		up := func() {
			if r := d.apart("up --hostname named --advertise-addr " + d.addr); r.code != 0 {
				t.Fatal(r.out)
			}
		}
		const caKey = "swarm/certificates/swarm-root-ca.key"
		empty(caKey + " id machine.json identity.json localnetworks.json proxy.json bridge.json swarm/state.json swarm/raft/wal-v3-encrypted/0.wal.broken " +
			"volumes/kept/labels.json volumes/kept/_data/setting")
		up()
		// The command of docs/reference/versions.md.
		n.must("container", "run", "--rm", "-v", "kept:/volume", "-w", "/volume", "base:1", "busybox", "find", ".", "-type", "f", "-size", "0", "-exec", "cp", "-p", "/conf/{}", "{}", ";")
		d.wantFacts([]string{"bridge", "label"})
		n.must("container", "rm", "old")
		n.must("volume", "prune", "-af", "--filter", "label!=l")
		n.must("volume", "inspect", "kept")

		n.must("down")
		empty(caKey) // in the middle of the first start
		noError(t, os.RemoveAll(filepath.Join(n.state, "swarm/raft")))
		up()
		n.must("swarm", "join-token", "worker")
	})
}
