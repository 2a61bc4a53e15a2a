//go:build linux

package lifecycle

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/diagnose/doctor"
)

func TestDoctorFlags(t *testing.T) {
	for _, tc := range []struct{ args, want string }{
		{"--tun maybe", `--tun: "maybe" is not "auto", "require" or "never"`},
		{"--peer 192.0.2.1:x", `--peer: "192.0.2.1:x": "x" is not a port`},
		{"--peer 192.0.2.1:0", `--peer: "192.0.2.1:0": "0" is not a port`},
		{"--advertise-addr x.y", "--advertise-addr: "},
		{"more", "ovnd: 'ovnd doctor' accepts no arguments"},
	} {
		r := ovndCommand(t, append([]string{"doctor"}, strings.Fields(tc.args)...)...)
		if r.code != 1 || r.out != "" || !strings.HasPrefix(r.err, tc.want) {
			t.Errorf("%s: %+v", tc.args, r)
		}
	}
	for s, want := range map[string]doctor.Peer{
		"192.0.2.1":            {Addr: netip.MustParseAddr("192.0.2.1")},
		"192.0.2.1:2378":       {Addr: netip.MustParseAddr("192.0.2.1"), Control: 2378},
		"2001:db8::1":          {Addr: netip.MustParseAddr("2001:db8::1")},
		"[2001:db8::1]:2377":   {Addr: netip.MustParseAddr("2001:db8::1"), Control: 2377},
		"[::ffff:192.0.2.1]:1": {Addr: netip.MustParseAddr("192.0.2.1"), Control: 1},
	} {
		if got, err := parsePeer(s); err != nil || got != want {
			t.Errorf("%s: %+v, %v", s, got, err)
		}
	}
}

// A running node provides its ports, peers and managers for the examination.
func TestDoctorKnowsTheNode(t *testing.T) {
	addr, port := netip.MustParseAddr, netip.MustParseAddrPort
	s := types.Status{
		PID: 42, StateDir: "/s", Managers: []string{"192.0.2.1:2378", "192.0.2.2:2377", "192.0.2.3:2377"},
		Addresses: types.Addresses{Advertise: addr("192.0.2.1"), Control: port("192.0.2.1:2378"), Gossip: port("192.0.2.1:7947"), DataPath: port("192.0.2.1:4790")},
		Peers:     []types.PeerState{{Name: "n2", IP: addr("192.0.2.2")}},
	}
	got := withNode(doctor.Config{Mode: doctor.Auto, StateDir: "/elsewhere"}, s)
	want := doctor.Config{
		Health: startup.HealthFindings(nil),
		Mode:   doctor.Auto, Addr: addr("192.0.2.1"), Control: 2378, Gossip: 7947, DataPath: 4790, StateDir: "/s", NodePID: 42,
		Peers: []doctor.Peer{
			{Name: "n2", Addr: addr("192.0.2.2"), Control: 2377, Node: true},
			{Addr: addr("192.0.2.3"), Control: 2377, Node: true},
		},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v\nwant\n%+v", got, want)
	}
	// A peer that the user named is examined once.
	got = withNode(doctor.Config{Peers: []doctor.Peer{{Addr: addr("192.0.2.2")}}}, s)
	if !reflect.DeepEqual(got.Peers, want.Peers) {
		t.Errorf("with --peer: %+v\nwant\n%+v", got.Peers, want.Peers)
	}
}
