package e2e

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// These tests open data that releases have stored. tools/fixtures/scenes.sh says what each scene has put into its
// fixtures, and docs/contributing/stored-data.md has the table of formats.

const (
	fixtureDir = "testdata/stored"
	// fixturesEnv names another directory with fixtures.
	fixturesEnv = "OVND_FIXTURES"
	// storedPrefix has the first three bytes of the scenes' addresses. The lab has no way out to their owner.
	storedPrefix = "5.0.0"
)

// scenes has the test of each scene.
var scenes = map[string]func(*testing.T, *fixture){
	"swarm":      openSwarm,
	"managers":   openManagers,
	"nat":        openNAT,
	"containers": openContainers,
	"cache":      openTestCache,
	"bench":      openReport,
}

var fixtureName = regexp.MustCompile(`^([a-z]+)-0\.([0-9]+)\.tar\.gz$`)

func TestStoredData(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	openFixtures(t, cmp.Or(os.Getenv(fixturesEnv), fixtureDir), 0)
}

// TestStoredDataLasts opens the fixtures shortly before their first root certificate expires.
func TestStoredDataLasts(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsClock(t)
	late := time.Date(2046, time.December, 1, 0, 0, 0, 0, time.UTC)
	openFixtures(t, cmp.Or(os.Getenv(fixturesEnv), fixtureDir), int(time.Until(late).Hours()/24))
}

// TestFixturesAreListed compares the table of formats with the fixtures.
func TestFixturesAreListed(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/contributing/stored-data.md")
	if err != nil {
		t.Fatal(err)
	}
	listed := make(map[string]bool)
	for _, match := range regexp.MustCompile("`([a-z]+-0\\.[0-9]+)`").FindAllStringSubmatch(string(page), -1) {
		listed[match[1]] = true
	}
	present, unused := make(map[string]bool), maps.Clone(scenes)
	for _, f := range listFixtures(t, fixtureDir) {
		present[f.name()] = true
		delete(unused, f.scene)
	}
	if !maps.Equal(listed, present) {
		t.Errorf("the table names %q, but the fixtures are %q", slices.Sorted(maps.Keys(listed)), slices.Sorted(maps.Keys(present)))
	}
	if len(unused) > 0 {
		t.Errorf("the scenes %q have no fixture", slices.Sorted(maps.Keys(unused)))
	}
}

// A fixture is the result of one scene with one release.
type fixture struct {
	archive string
	scene   string
	release int               // 12 for 0.12
	days    int               // by which the clock of its nodes is ahead
	dir     string            // has the unpacked archive
	facts   map[string]string // the scene's IDs, tokens and addresses
}

func (f *fixture) name() string { return fmt.Sprintf("%s-0.%d", f.scene, f.release) }

// listFixtures ends the test if a file of the directory would not be opened.
func listFixtures(t *testing.T, dir string) (list []*fixture) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil || len(files) == 0 {
		t.Fatalf("no fixtures in %s: %v", dir, err)
	}
	for _, file := range files {
		match := fixtureName.FindStringSubmatch(file.Name())
		if match == nil || scenes[match[1]] == nil {
			t.Fatalf("no test opens %s", file.Name())
		}
		release, _ := strconv.Atoi(match[2])
		list = append(list, &fixture{archive: filepath.Join(dir, file.Name()), scene: match[1], release: release})
	}
	return list
}

func openFixtures(t *testing.T, dir string, days int) {
	if runtime.GOARCH != "amd64" {
		t.Skip("the fixtures' images and services are for amd64")
	}
	needsOrdinaryUser(t, "an ordinary user has written the fixtures")
	for _, f := range listFixtures(t, dir) {
		t.Run(f.name(), func(t *testing.T) {
			t.Parallel()
			f.days = days
			f.unpack(t)
			scenes[f.scene](t, f)
		})
	}
}

func (f *fixture) unpack(t *testing.T) {
	t.Helper()
	f.dir, f.facts = t.TempDir(), make(map[string]string)
	tar := exec.Command("tar", "-xpf", f.archive, "-C", f.dir, "--no-same-owner", "--xattrs", "--xattrs-include=user.*", "--warning=no-timestamp")
	if out, err := tar.CombinedOutput(); err != nil || len(out) > 0 {
		t.Fatalf("unpack %s: %v: %s", f.archive, err, out)
	}
	facts, _ := os.ReadFile(filepath.Join(f.dir, "facts")) // a scene may have none
	for line := range strings.Lines(string(facts)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		f.facts[name] = value
	}
}

// newNode returns a node without stored data, which has the fixture's clock.
func (f *fixture) newNode(t *testing.T, host *lab.Host, name, addr string) *node {
	t.Helper()
	n := newNode(t, host, name, addr)
	n.env = []string{"XDG_CONFIG_HOME=", "XDG_CACHE_HOME=", "XDG_STATE_HOME=", "TMPDIR=" + n.home()}
	if f.days != 0 {
		setClock(f.days, n)
	}
	return n
}

// node returns a stopped node that has a copy of a machine's home directory.
func (f *fixture) node(t *testing.T, net *internet, name string) *node {
	t.Helper()
	n := f.newNode(t, net.machines[name].host, name, net.machines[name].public)
	if out, err := exec.Command("cp", "-a", filepath.Join(f.dir, name)+"/.", n.home()).CombinedOutput(); err != nil {
		t.Fatalf("copy the files of %s: %v: %s", name, err, out)
	}
	return n
}

// read returns a file of the fixture.
func (f *fixture) read(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(f.dir, path))
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// publicMachines returns the machines of a scene, whose addresses end in 1, 2 and so on.
func publicMachines(t *testing.T, names ...string) *internet {
	t.Helper()
	var sites []site
	for _, name := range names {
		sites = append(sites, site{name: name})
	}
	return newInternet(t, storedPrefix, sites...)
}

// upAsStored starts nodes without any option, and waits until they answer.
func upAsStored(nodes ...*node) {
	for _, n := range nodes {
		n.start("up", "--foreground")
	}
	for _, n := range nodes {
		n.waitReady()
	}
}

// waitStatusIs waits until a value of the node's status is the wanted one.
func waitStatusIs[T comparable](n *node, what string, want T, value func(types.Status) T) {
	n.t.Helper()
	eventually.NoError(n.t, fmt.Sprintf("%s of %s is %v", what, n.name, want), func() error {
		status, err := n.tryStatus()
		if err == nil && value(status) != want {
			err = fmt.Errorf("it is %v", value(status))
		}
		return err
	})
}

// checkIdentity checks the host name, and that IPv6 stays off for nodes from before 0.6.
func (f *fixture) checkIdentity(n *node, name string) {
	n.t.Helper()
	waitStatusIs(n, "the state", "active", func(s types.Status) string { return s.State })
	status := n.status()
	if status.Hostname != name || name == "manager" && status.NodeID != f.facts["manager"] {
		n.t.Errorf("%s has become %s with the ID %s", name, status.Hostname, status.NodeID)
	}
	if want := f.release >= 6; *status.IPv6 != want {
		n.t.Errorf("IPv6 of %s is %v, want %v", name, *status.IPv6, want)
	}
}

// wantOutput runs a command once, and compares its output.
func (n *node) wantOutput(want string, args ...string) {
	n.t.Helper()
	if got := n.must(args...); got != want {
		n.t.Errorf("ovnd %s prints %q, want %q", strings.Join(args, " "), got, want)
	}
}
