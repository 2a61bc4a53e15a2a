package shim

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
)

// The host name resolves to addresses on the application's networks, in any order of
// the networks.
func TestHostNameAddresses(t *testing.T) {
	ingress, own, other, gateway := testInterface("eth0", "10.0.0.7/24"), testInterface("eth1", "10.50.0.5/24"),
		testInterface("eth2", "10.51.0.5/24"), testInterface("eth3", "172.18.0.3/16")
	ingress.Ingress, gateway.Gateway = true, netip.MustParseAddr("172.18.0.1")
	for _, c := range []struct {
		ifs  []model.Interface
		want string
	}{
		{[]model.Interface{ingress, own, other, gateway}, "[10.50.0.5 10.51.0.5]"},
		{[]model.Interface{ingress, gateway}, "[10.0.0.7]"},
		{[]model.Interface{gateway}, "[172.18.0.3]"},
	} {
		var got []string
		for line := range strings.Lines(string(hostsFile(&model.Spec{Hostname: "www", Interfaces: c.ifs}))) {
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
	for want, s := range map[string]model.Spec{
		"www":                     {Hostname: "www", Name: "www"},
		"www box":                 {Hostname: "www", Name: "box"},
		"www.example.com www box": {Hostname: "www", Domain: "example.com", Name: "box"},
		"www.example.org www":     {Hostname: "www.example.org"},
	} {
		s.Interfaces = []model.Interface{testInterface("eth0", "10.50.0.5/24")}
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
	s := model.Spec{Hostname: "www", HostNetwork: true, Hosts: []model.HostEntry{{Addr: netip.MustParseAddr("192.0.2.1"), Names: []string{"more"}}}}
	if got, want := string(hostsFile(&s)), strings.TrimSuffix(string(machine), "\n")+"\n192.0.2.1\tmore\n"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// After a change of the interfaces the host name leads to the present addresses, and
// lines that the sandbox has written stay.
func TestUpdateHosts(t *testing.T) {
	before := model.Spec{Hostname: "www", Name: "box", Interfaces: []model.Interface{testInterface("eth0", "10.50.0.5/24")}}
	after := before
	after.Interfaces = []model.Interface{testInterface("eth1", "10.51.0.5/24"), testInterface("eth2", "10.52.0.5/24")}
	got := string(after.UpdateHosts(append(hostsFile(&before), "192.0.2.1\tother www"...)))
	want := strings.Replace(string(hostsFile(&before)), "10.50.0.5\twww box\n", "", 1) +
		"192.0.2.1\tother www\n10.51.0.5\twww box\n10.52.0.5\twww box\n"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func testInterface(name string, addrs ...string) model.Interface {
	in := model.Interface{Name: name, NetworkName: "net-" + name, MTU: 1450, Queues: 1}
	for _, a := range addrs {
		in.Addrs = append(in.Addrs, netip.MustParsePrefix(a))
	}
	if len(addrs) > 0 {
		in.MAC = encap.EndpointMAC(in.Addrs[0].Addr())
	}
	return in
}
