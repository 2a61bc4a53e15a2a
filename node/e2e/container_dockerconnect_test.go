package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// changedContainers has the networks that each container has after changeNetworks.
var changedContainers = map[string][]string{
	"joined":   {"first", "second", "net"},
	"moved":    {"second"},
	"returned": {"net"},
	"orphan":   {"second"},
	"heir":     {"first"},
}

// TestNetworkChangesSurvive connects and disconnects networks of running containers, and then
// restarts their node. The containers go on with the same devices and addresses.
func TestNetworkChangesSurvive(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	withAndWithoutTUN(t, func(t *testing.T, n *node) {
		startChangedContainers(n)
		changeNetworks(n)
		before := describeChanged(n, addressesOf)
		for range 2 { // the second run reads the records that the first has written
			n.upgrade()
			checkChangedNetworks(n)
			n.waitAsBefore(before, func() string { return describeChanged(n, addressesOf) })
		}
		n.mustDocker("network", "disconnect", "net", "joined")
		n.waitAddressFree("net", "10.9.0.77")
	})
}

// TestUpgradeChangedNetworks upgrades a node whose containers have changed their networks. The
// records of tasks that 0.2 has started lack such changes, so the test undoes them there.
func TestUpgradeChangedNetworks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier)
	startChangedContainers(n)
	writeBack := keepFiles(t, filepath.Join(n.stateDir, "sandboxes", "*.json"))
	changeNetworks(n)
	writeBack()
	before := describeChanged(n, processOf)
	n.upgrade()
	checkChangedNetworks(n)
	n.waitAsBefore(before, func() string { return describeChanged(n, processOf) })
	n.expectDocker("10.9.0.77", "inspect", "-f", "{{.NetworkSettings.Networks.net.IPAddress}}", "joined")
}

// TestConnectToOutside: a running container reaches the outside as long as one of its networks
// is not internal.
func TestConnectToOutside(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	withAndWithoutTUN(t, func(t *testing.T, n *node) {
		ask := append([]string{"exec", "client", "curl"}, httpStatusOf(serveOutside(t, n.host))...)
		expectCutOff := func(when string) {
			t.Helper()
			const noConnection = 7 // curl's exit code
			if r := dockerCLI(n, ask...); r.code != noConnection {
				t.Errorf("the outside %s: %+v", when, r)
			}
		}
		n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
		n.mustDocker("network", "create", "--internal", "closed")
		n.mustDocker("network", "create", "open")
		n.runServer("client", "-p", "127.0.0.2:8077:80")
		n.waitDocker("200", ask...)

		n.mustDocker("network", "disconnect", "bridge", "client")
		expectCutOff("without a network")
		now := strconv.FormatInt(time.Now().Unix()+1, 10)
		n.expectDocker("bridge", "events", "--since", "1", "--until", now, "--filter", "event=disconnect", "--format", "{{.Actor.Attributes.name}}")
		n.mustDocker("network", "connect", "closed", "client")
		expectCutOff("on an internal network")

		n.mustDocker("network", "connect", "open", "client")
		n.waitDocker("200", ask...)
		n.upgrade()
		n.waitDocker("200", ask...)
		n.waitAnswer("http://127.0.0.2:8077/")

		n.mustDocker("network", "disconnect", "open", "client")
		expectCutOff("after leaving the open network")
		n.upgrade()
		n.waitDocker("200", append([]string{"exec", "client", "curl"}, httpStatusOf("client.closed")...)...)
		expectCutOff("after a restart of the node")

		n.mustDocker("network", "disconnect", "closed", "client")
		n.mustDocker("restart", "-t", "0", "client")
		expectCutOff("after a start without a network")
		n.mustDocker("network", "connect", "open", "client")
		n.waitDocker("200", ask...)
		n.waitAnswer("http://127.0.0.2:8077/")
	})
}

// withAndWithoutTUN runs a test on a new node with each kind of device. The node runs in the
// background, so that an upgrade can restart it.
func withAndWithoutTUN(t *testing.T, test func(t *testing.T, n *node)) {
	lab.Program(t, "docker")
	lab.Program(t, "curl")
	for _, tun := range []string{"auto", "never"} {
		t.Run("tun "+tun, func(t *testing.T) {
			hosts, addrs := oneMachine(t)
			test(t, newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath, "--tun", tun))
		})
	}
}

// serveOutside starts an HTTP server on a machine, and returns its address and port.
func serveOutside(t *testing.T, machine *lab.Host) string {
	t.Helper()
	machine.Addr("lo", "192.0.2.50/32")
	return serveHTTP(t, machine, "192.0.2.50:0", http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
}

// keepFiles reads the files that match a pattern, and returns a function that writes them back.
func keepFiles(t *testing.T, pattern string) (writeBack func()) {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if len(paths) == 0 {
		t.Fatalf("no file matches %s: %v", pattern, err)
	}
	kept := make(map[string][]byte)
	for _, path := range paths {
		if kept[path], err = os.ReadFile(path); err != nil {
			t.Fatal(err)
		}
	}
	return func() {
		for path, content := range kept {
			if err := os.WriteFile(path, content, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// runServer starts a container of team/app:1 that answers at port 80.
func (n *node) runServer(name string, args ...string) {
	n.t.Helper()
	n.mustDocker(slices.Concat([]string{"run", "-d", "--name", name}, args, []string{"--entrypoint", "ovnd-whoami", "team/app:1"})...)
}

// startChangedContainers starts the containers for changeNetworks.
func startChangedContainers(n *node) {
	n.t.Helper()
	lab.Program(n.t, "docker")
	lab.Program(n.t, "curl")
	n.must("image", "load", "-i", saveImage(n.t, "team/app:1", runtime.GOARCH))
	n.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.9.0.0/24", "net")
	n.mustDocker("network", "create", "--subnet", "10.8.0.0/24", "first")
	n.mustDocker("network", "create", "second")
	n.mustDocker("network", "create", "gone")
	n.runServer("moved", "--network", "first", "--ip", "10.8.0.77")
	n.runServer("joined", "--network", "first")
	n.runServer("returned", "--network", "net")
	n.runServer("orphan", "--network", "gone")
}

func changeNetworks(n *node) {
	n.t.Helper()
	for _, command := range []string{
		"connect second joined", "connect --ip 10.9.0.77 net joined",
		"connect second moved", "disconnect first moved",
		"disconnect net returned", "connect net returned", // with the first device's name
		"connect second orphan", "disconnect gone orphan", "rm gone",
	} {
		n.mustDocker(strings.Fields("network " + command)...)
	}
	n.runServer("heir", "--network", "first", "--ip", "10.8.0.77")
}

// checkChangedNetworks waits until the changedContainers answer on each of their networks, and
// checks that they have no others.
func checkChangedNetworks(n *node) {
	n.t.Helper()
	for name, networks := range changedContainers {
		for _, network := range networks {
			n.waitDocker("200", append([]string{"exec", "joined", "curl"}, httpStatusOf(name+"."+network)...)...)
		}
		n.expectDocker(strconv.Itoa(len(networks)), "inspect", "-f", "{{len .NetworkSettings.Networks}}", name)
	}
}

// describeChanged returns one line about each of the changedContainers.
func describeChanged(n *node, describe func(n *node, name string) string) string {
	n.t.Helper()
	var lines []string
	for name := range changedContainers {
		lines = append(lines, name+" "+describe(n, name))
	}
	return sortLines(strings.Join(lines, "\n"))
}

func processOf(n *node, name string) string {
	n.t.Helper()
	return n.mustDocker("inspect", "-f", "pid={{.State.Pid}}", name)
}

// addressesOf returns a container's process, addresses and routes.
func addressesOf(n *node, name string) string {
	n.t.Helper()
	const format = `pid={{.State.Pid}}{{range $name, $n := .NetworkSettings.Networks}} {{$name}}={{$n.IPAddress}},{{$n.MacAddress}}{{end}}`
	routes := strings.Fields(sortLines(n.mustDocker("exec", name, "cat", "/proc/net/route")))
	return fmt.Sprint(n.mustDocker("inspect", "-f", format, name), " ", routes)
}
