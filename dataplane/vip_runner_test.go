package dataplane

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/netem"
)

// An orderedBalancer tries its backends in order.
type orderedBalancer struct {
	r        *rig
	backends []string
}

func (b orderedBalancer) Begin(uint8, netip.AddrPort, netip.AddrPort) vip.Attempt { return &b }
func (b orderedBalancer) HasVIP(addr netip.Addr) bool                             { return addr == webBackend.VIP }
func (b orderedBalancer) Exhausted()                                              {}

func (orderedBalancer) BackendOf(uint8, netip.AddrPort, netip.AddrPort, bool) netip.Addr {
	return netip.Addr{}
}

func (b orderedBalancer) Resume(_, backend netip.Addr) vip.Backend {
	b.r.note("resumed", backend)
	return fixedBackend(backend.String())
}

func (b *orderedBalancer) Next() (next vip.Backend, own bool) {
	if len(b.backends) > 0 {
		next, b.backends = fixedBackend(b.backends[0]), b.backends[1:]
	}
	return next, false
}

type fixedBackend string

func (b fixedBackend) Addr() netip.Addr   { return ipOf(string(b)) }
func (b fixedBackend) EndpointID() string { return string(b) }
func (fixedBackend) Opened()              {}
func (fixedBackend) Closed()              {}
func (fixedBackend) Failed(bool)          {}
func (fixedBackend) Releases(bool) bool   { return false }
func (fixedBackend) Serving() bool        { return true }

// balance adds backends of 10.0.0.100 on n2, of which only the first is called "far", and a load balancer.
func (r *rig) balance(backends ...string) *Port {
	ep := webBackend
	for _, addr := range backends {
		r.announce(addr, ep)
		ep.Name = "other"
	}
	return r.stack("lb", "10.0.0.99", StackPortConfig{VIPs: true, Balancer: orderedBalancer{r, backends}})
}

const synToVIP, synToFirst, synToSecond = "SYN 10.0.0.2:1000 > 10.0.0.100:80", "SYN 10.0.0.2:1000 > 10.0.0.20:80", "SYN 10.0.0.2:1000 > 10.0.0.21:80"

func (r *rig) connectToVIP(p *Port) {
	r.t.Helper()
	r.send(p, synToVIP)
	r.receive("n2", "SYN-ACK 10.0.0.20:80 > 10.0.0.2:1000")
	r.expect("n2: "+synToFirst, "a: SYN-ACK 10.0.0.100:80 > 10.0.0.2:1000")
}

func TestSYNGoesOnUntilNoBackendIsLeft(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.balance("10.0.0.20", "10.0.0.21")
		r.send(a, synToVIP)
		r.receive("n2", "RST-ACK 10.0.0.20:80 > 10.0.0.2:1000")
		r.expect("n2: "+synToFirst, "n2: "+synToSecond)
		r.after(15*time.Second).send(a, synToVIP)
		r.expect("a: RST-ACK 10.0.0.100:80 > 10.0.0.2:1000")

		r.send(a, synToVIP)
		r.after(time.Second).send(a, synToVIP)
		r.after(time.Second).expect("n2: "+synToFirst, "n2: "+synToSecond)
		a.Close()
		r.vips.Reset(a, withMeta(build(udpIn))) // too late
		equal(t, "flows of a closed port", r.Stats().VIPs.Flows, 0)
	})
}

func TestSYNStaysWithBackendUnderFault(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("task", "10.0.0.2", PortConfig{})
		r.balance("10.0.0.20", "10.0.0.21")
		r.setFault(netem.FaultRequest{Cut: true})
		r.send(a, synToVIP)
		r.after(time.Second).send(a, synToVIP)
		r.expect("drop fault 2")
	})
}

func TestSYNWaitsForSessionAndPath(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(withIdentity)
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.balance("10.0.0.20", "10.0.0.21")
		waits := func() bool { return r.vips.awaitsSession(a, ipOf("10.0.0.20")) }
		equal(t, "waits without a session", waits(), true)
		r.connect()
		equal(t, "waits for a node that was just heard", waits(), false)
		r.send(a, synToVIP)
		r.after(time.Second).send(a, synToVIP)
		r.expect("wake", "relay: sealed "+synToFirst, "relay: sealed "+synToFirst)

		reachable := webBackend
		reachable.VTEP = n7
		r.announce("10.0.0.21", reachable)
		r.send(a, synToVIP)
		r.expect("n7: " + synToSecond)
		a.Close()
		equal(t, "waits at a closed port", waits(), false)
	}, withNAT)
}

func TestConnectionOutlivesLostBackend(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a, backend := r.port("a", "10.0.0.2", PortConfig{}), ipOf("10.0.0.20")
		lb := r.balance("10.0.0.20")
		r.connectToVIP(a)
		r.RemoveNetwork("net")
		r.after(10 * time.Second).change(func(s *directory.Snapshot) {
			s.Endpoints, s.Lost = s.Endpoints.Without(backend), s.Lost.With(backend, "10.0.0.20")
		})
		r.after(10 * time.Second).expect()
		r.change(func(s *directory.Snapshot) { s.Lost = s.Lost.Without(backend) })
		r.after(10 * time.Second).expect("a: RST 10.0.0.100:80 > 10.0.0.2:1000")

		// The balancer's own connections outlive the VIP.
		r.send(a, "ACK 10.0.0.2:1001 > 10.0.0.100:80")
		r.send(lb, "ACK 10.0.0.100:80 > 10.0.0.2:1001")
		r.expect("lb: ACK 10.0.0.2:1001 > 10.0.0.100:80", "a: ACK 10.0.0.100:80 > 10.0.0.2:1001")
	})
}

func TestNextProcessResumesFlows(t *testing.T) {
	file, killed := filepath.Join(t.TempDir(), "flows"), []byte(nil)
	withFile := func(_ *rig, cfg *Config) { cfg.FlowFile = file }
	withRig(t, func(t *testing.T, r *rig) {
		r.balance("10.0.0.20")
		r.connectToVIP(r.port("a", "10.0.0.2", PortConfig{}))
		killed = must(os.ReadFile(file))
	}, withFile)
	_, err := os.Stat(file)
	equal(t, "an orderly end removes the file", errors.Is(err, os.ErrNotExist), true)
	equal(t, "write", os.WriteFile(file, killed, 0o600), nil)
	withRig(t, func(t *testing.T, r *rig) {
		r.send(r.port("a", "10.0.0.2", PortConfig{}), "ACK 10.0.0.2:1000 > 10.0.0.100:80")
		proxy := r.stack("proxy", "10.0.0.99", StackPortConfig{VIPs: true})
		r.after(time.Second).expect("n2: ACK 10.0.0.2:1000 > 10.0.0.20:80")
		proxy.Close()
		r.balance("10.0.0.20")
		r.after(time.Second).expect("resumed 10.0.0.20")
	}, withFile)
}

func TestUnusableFlowFileIsOnlyAWarning(t *testing.T) {
	var log strings.Builder
	sw := must(New(Config{NoUnderlay: true, Workers: 1, FlowFile: t.TempDir(), Log: slog.New(slog.NewTextHandler(&log, nil))}))
	defer sw.Close()
	if sw.FlowFile() != nil || !strings.Contains(log.String(), "will not outlive an upgrade") {
		t.Errorf("file %v, log %q", sw.FlowFile(), &log)
	}
}
