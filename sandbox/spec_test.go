package sandbox

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
)

func TestFitQueues(t *testing.T) {
	for _, c := range []struct{ devices, queues, want int }{
		{2, 4, 4}, {16, 32, 15}, {maxDevices, 128, 3}, {1, 1000, maxQueues}, {maxDevices, 1, 1},
	} {
		ifs := make([]Interface, c.devices)
		for i := range ifs {
			ifs[i].Queues = c.queues
		}
		total := 0
		for _, in := range fitQueues(ifs) {
			total += in.Queues
			if in.Queues < c.want {
				t.Errorf("%d devices of %d queues: one has %d left, want %d", c.devices, c.queues, in.Queues, c.want)
			}
		}
		if total > maxQueues || ifs[0].Queues != c.queues {
			t.Errorf("%d devices of %d queues: %d queues in all", c.devices, c.queues, total)
		}
	}
}

// The host name resolves to addresses on the application's networks, in any order of
// the networks.
func TestHostNameAddresses(t *testing.T) {
	ingress, own, other, gateway := testInterface("eth0", "10.0.0.7/24"), testInterface("eth1", "10.50.0.5/24"),
		testInterface("eth2", "10.51.0.5/24"), testInterface("eth3", "172.18.0.3/16")
	ingress.Ingress, gateway.Gateway = true, netip.MustParseAddr("172.18.0.1")
	for _, c := range []struct {
		ifs  []Interface
		want string
	}{
		{[]Interface{ingress, own, other, gateway}, "[10.50.0.5 10.51.0.5]"},
		{[]Interface{ingress, gateway}, "[10.0.0.7]"},
		{[]Interface{gateway}, "[172.18.0.3]"},
	} {
		var got []string
		for line := range strings.Lines(string(hostsFile(&Spec{Hostname: "www", Interfaces: c.ifs}))) {
			if f := strings.Fields(line); slices.Contains(f[1:], "www") {
				got = append(got, f[0])
			}
		}
		if fmt.Sprint(got) != c.want {
			t.Errorf("www leads to %s, want %s", got, c.want)
		}
	}
}

// A host name with a domain also leads to the sandbox by its first label, as in Docker.
func TestHostNameWithDomain(t *testing.T) {
	for want, s := range map[string]Spec{
		"www":                     {Hostname: "www", Name: "www"},
		"www box":                 {Hostname: "www", Name: "box"},
		"www.example.com www box": {Hostname: "www", Domain: "example.com", Name: "box"},
		"www.example.org www":     {Hostname: "www.example.org"},
	} {
		s.Interfaces = []Interface{testInterface("eth0", "10.50.0.5/24")}
		if got := string(hostsFile(&s)); !strings.HasSuffix(got, "\n10.50.0.5\t"+want+"\n") {
			t.Errorf("got\n%s\nwant %s", got, want)
		}
	}
}

// On the machine's network its host name and other names mean the same as outside.
func TestHostsOnMachineNetwork(t *testing.T) {
	machine, err := os.ReadFile("/etc/hosts")
	if err != nil {
		t.Skip(err)
	}
	s := Spec{Hostname: "www", HostNetwork: true, Hosts: []HostEntry{{Addr: netip.MustParseAddr("192.0.2.1"), Names: []string{"more"}}}}
	if got, want := string(hostsFile(&s)), strings.TrimSuffix(string(machine), "\n")+"\n192.0.2.1\tmore\n"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// After a change of the interfaces the host name leads to the present addresses, and
// lines that the sandbox has written stay.
func TestUpdateHosts(t *testing.T) {
	before := Spec{Hostname: "www", Name: "box", Interfaces: []Interface{testInterface("eth0", "10.50.0.5/24")}}
	after := before
	after.Interfaces = []Interface{testInterface("eth1", "10.51.0.5/24"), testInterface("eth2", "10.52.0.5/24")}
	got := string(after.UpdateHosts(append(hostsFile(&before), "192.0.2.1\tother www"...)))
	want := strings.Replace(string(hostsFile(&before)), "10.50.0.5\twww box\n", "", 1) +
		"192.0.2.1\tother www\n10.51.0.5\twww box\n10.52.0.5\twww box\n"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// A sandbox does not inherit the machine's proxies, but gets those of the command line.
func TestProxyVariables(t *testing.T) {
	for _, name := range []string{"http_proxy", "HTTPS_PROXY", "All_Proxy", "NO_PROXY", "REVERSE_PROXY", "PROXY"} {
		t.Setenv(name, "outside")
	}
	env := environment(&Spec{Hostname: "www"}, []string{"http_proxy=own"})
	for name, want := range map[string]bool{
		"http_proxy=own": true, "http_proxy=outside": false, "HTTPS_PROXY=outside": false, "All_Proxy=outside": false,
		"NO_PROXY=outside": false, "REVERSE_PROXY=outside": true, "PROXY=outside": true,
	} {
		if got := slices.Contains(env, name); got != want {
			t.Errorf("%s is there: %t, want %t", name, got, want)
		}
	}
}

func TestIncludedSSHConfigs(t *testing.T) {
	config := "# Include no\nHost *\n  include \"a.conf\" /etc/b/*.conf\nINCLUDE=c\nIncludes d\n"
	if got, want := fmt.Sprint(included([]byte(config))), "[a.conf /etc/b/*.conf c]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
