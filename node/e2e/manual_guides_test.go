package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestGuides follows the guides as they are written, each on the machines that it describes.
func TestGuides(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "the default node of each machine would be the same")
	for _, guide := range []struct {
		page     string
		programs []string
		machines func(*testing.T) []*node
		swarm    bool // it begins with the quickstart's two machines
	}{
		{page: "sidecar", programs: []string{"curl", "python3"}, machines: machinesInLAN("manager", "pod1", "pod2")},
		{page: "vxlan-device", programs: []string{"curl", "ping", "ip", "bridge"}, machines: machinesInLAN("n1", "n2", "lab"), swarm: true},
		{page: "encryption", programs: []string{"curl", "tcpdump"}, machines: machinesInLAN("n1", "n2"), swarm: true},
		{page: "behind-nat", programs: []string{"curl", "python3"}, machines: machinesAcrossNAT},
		{page: "benchmark", machines: machinesWithSSH},
	} {
		t.Run(guide.page, func(t *testing.T) {
			t.Parallel()
			for _, program := range guide.programs {
				lab.Program(t, program)
			}
			r := newReader(t, guide.machines(t)...)
			if guide.swarm {
				_, twoMachines := quickstartSteps(t)
				r.follow(twoMachines)
			}
			r.follow(pageSteps(t, "../../docs/guides/"+guide.page+".md"))
		})
	}
}

// quickstartSteps returns the steps of the tour on one machine, and those that start two machines instead.
func quickstartSteps(t *testing.T) (tour, twoMachines []pageStep) {
	t.Helper()
	for _, step := range pageSteps(t, "../../docs/guides/quickstart.md") {
		if step.section == "On two machines" {
			twoMachines = append(twoMachines, step)
		} else {
			tour = append(tour, step)
		}
	}
	return tour, twoMachines
}

// TestQuickstartOnTwoMachines changes the tour as the quickstart's last section says.
func TestQuickstartOnTwoMachines(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "the default node of each machine would be the same")
	lab.Program(t, "curl")
	lab.Program(t, "getent")
	tour, steps := quickstartSteps(t)
	for _, step := range tour {
		if !strings.HasPrefix(step.section, "1. ") {
			step.commands = strings.ReplaceAll(step.commands, "127.0.0.3", "192.168.1.12")
			steps = append(steps, step)
		}
	}
	r := newReader(t, machinesInLAN("n1", "n2")(t)...)
	r.follow(steps)
	r.terminal("n2", false).must("ovnd swarm leave; ovnd down")
}

// machinesInLAN returns a function that makes machines with the addresses 192.168.1.11 and following, on eth0.
func machinesInLAN(names ...string) func(*testing.T) []*node {
	return func(t *testing.T) (machines []*node) {
		l := lab.New(t)
		lan := l.Host("lan")
		for i, name := range names {
			n := newNode(t, l.Host(name), name, fmt.Sprintf("192.168.1.%d", 11+i))
			l.Veth(1500, lab.End{Host: n.host, Name: "eth0", Addrs: []string{n.addr + "/24"}}, lab.End{Host: lan, Name: name})
			n.host.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))
			machines = append(machines, n)
		}
		lan.Bridge("br0", names...)
		lan.Addr("br0", "192.168.1.1/24")
		return machines
	}
}

// machinesAcrossNAT makes a server with the address 198.51.100.1, and a laptop behind a router.
func machinesAcrossNAT(t *testing.T) []*node {
	sites := newInternet(t, "198.51.100", site{name: "server"}, site{name: "laptop", lan: "192.168.1"}).machines
	sites["server"].host.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("198.51.100.254")) // `ovnd up` takes this route's address
	return []*node{newNode(t, sites["server"].host, "server", ""), newNode(t, sites["laptop"].host, "laptop", "")}
}

// machinesWithSSH makes two machines, of which the first may log in to the second as "me".
func machinesWithSSH(t *testing.T) []*node {
	machines := machinesInLAN("n1", "n2")(t)
	serveSSH(t, machines[1], machines[0])
	return machines
}

func TestSamplesMatchOnlyTheirOutput(t *testing.T) {
	const sample = "web.1   10.0.1.5   3/3   vzzmunrrg8ne7jsga1mjl4gts …\n…\n0\n12 packets\n12 packets\n"
	const row, rest = "web.1 10.0.2.17 3/3 72yqlxizdvi37s9l7l0556h2c up\n", "7 packets\n0\n130 packets\n"
	for output, want := range map[string]bool{
		row + rest: true,
		rest + row: true,
		rest:       false,
		"web.1 10.0.1.5 1/3 72yqlxizdvi37s9l7l0556h2c up\n" + rest: false,
		row + "7 packets\n10\n130 packets\n":                       false,
		row + "7 packets\n0\n0 packets\n":                          false,
	} {
		if err := matchSample(sample, output); (err == nil) != want {
			t.Errorf("%q: %v", output, err)
		}
	}
}
