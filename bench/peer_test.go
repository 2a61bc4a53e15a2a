package bench

import (
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

func TestLoginScriptWithoutNewline(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	agent, err := startAgent(&Peer{Command: func(args ...string) (*exec.Cmd, error) {
		return exec.Command("sh", append([]string{"-c", `printf Welcome; exec "$0" "$@"`, self}, args...)...), nil
	}}, true)
	if err != nil {
		t.Fatal(err)
	}
	agent.end()
}

func TestProbeOfSecondAddress(t *testing.T) {
	l := lab.New(t)
	hosts := []*lab.Host{l.Host("near"), l.Host("far")}
	l.Veth(1500, lab.End{Host: hosts[0], Name: "eth0", Addrs: []string{"192.0.2.1/24", "2001:db8::1/64"}},
		lab.End{Host: hosts[1], Name: "eth0", Addrs: []string{"192.0.2.2/24", "192.0.2.99/24", "2001:db8::2/64", "2001:db8::99/64"}})
	for _, text := range []string{"192.0.2.99:5201", "[2001:db8::99]:5201"} {
		to := netip.MustParseAddrPort(text)
		var probers [2]*prober
		for i, h := range hosts {
			probers[i] = startProber(t, h, listenSpec{Token: "token", IPv6: to.Addr().Is6(), UDP: []uint16{to.Port()}})
		}
		seen := probers[0].probe(probeSpec{to.Port(), to, leastProbe, 5 * time.Second})
		if reached := probers[1].reached.Load(); !seen.IsValid() || reached != to.Addr() {
			t.Errorf("a probe to %v came from %v and reached %v", to, seen, reached)
		}
	}
}

// A busy peer answers no probe for a while. That says nothing about the MTU, or about NAT on the way back.
func TestMTUAfterPauseOfPeer(t *testing.T) {
	l := lab.New(t)
	near, far := l.Host("near"), l.Host("far")
	l.Veth(1400, lab.End{Host: near, Name: "eth0", Addrs: []string{"192.0.2.1/24"}}, lab.End{Host: far, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	spec := listenSpec{Token: "token", UDP: []uint16{sinkPort}}
	link, p := &realLink{peer: netip.MustParseAddr("192.0.2.2"), port: sinkPort}, startProber(t, near, spec)
	const wait = 100 * time.Millisecond
	found := make(chan error)
	go func() { found <- link.findMTU(p, 1500, wait) }()
	seen, back := make(chan netip.AddrPort), startProber(t, near, listenSpec{Token: "token", UDP: []uint16{sinkPort + 1}})
	go func() {
		seen <- back.probe(probeSpec{sinkPort + 1, netip.AddrPortFrom(link.peer, sinkPort), leastProbe, wait})
	}() // as checkWayBack's
	time.Sleep(2 * probeTries * wait) // the pause
	startProber(t, far, spec)
	if err := <-found; err != nil || link.mtu != 1400 {
		t.Errorf("the MTU is %d: %v", link.mtu, err)
	}
	if !(<-seen).IsValid() {
		t.Error("a small probe got no answer")
	}
}

func startProber(t *testing.T, h *lab.Host, spec listenSpec) (p *prober) {
	if err := h.Do(func() (err error) { p, err = listenForProbes(spec); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.close)
	return p
}

func TestSameProgram(t *testing.T) {
	const commit, installed, number = "0123456789abcdef0123", "v0.0.0-20260101000000-0123456789ab", "0.10.0-dev+0123456"
	for builds, want := range map[[4]string]bool{
		{commit, number, installed, number}:              true,
		{commit, "0.10.0", "v0.10.0", "0.10.0"}:          true,
		{commit + "-dirty", number, installed, number}:   false,
		{commit, number, "fedcba", "0.10.0-dev+fedcba9"}: false,
		{commit, "0.10.0-dev", "fedcba", "0.10.0-dev"}:   false,
	} {
		a, b := description{Version: builds[0], Number: builds[1]}, description{Version: builds[2], Number: builds[3]}
		if a.isSameProgram(&b) != want || b.isSameProgram(&a) != want {
			t.Errorf("%q: want %t", builds, want)
		}
	}
}
