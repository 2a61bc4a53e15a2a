package dataplane

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A Docker node that gets datagrams and sends none is reported only while VXLAN does not reach it.
func TestSilentDockerNode(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	ours, docker := w.Host("ours"), silentHost(w.Lab, "docker")
	w.Veth(1500,
		lab.End{Host: ours, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: docker, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	n := w.node(ours, "192.0.2.1", Config{})
	vtep, container := netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("10.10.0.9")
	w.network("net", 4097, 1450, "10.10.0.0/24")
	w.publish("net", func(s *directory.Snapshot) {
		s.Peers[vtep] = "0123456789ab"
		s.Endpoints = s.Endpoints.With(container, &directory.Endpoint{Addr: container, MAC: encap.EndpointMAC(container), VTEP: vtep})
	})
	sb := n.sandbox("task", "net", "10.10.0.3/24")
	var conn *net.UDPConn
	if err := sb.host.Do(func() (err error) { conn, err = net.ListenUDP("udp4", nil); return err }); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	waitProblems := func(want int) {
		t.Helper()
		if !eventually.Within(testTimeout).Holds(func() bool {
			_, _ = conn.WriteToUDPAddrPort([]byte("metric"), netip.AddrPortFrom(container, 8125))
			time.Sleep(50 * time.Millisecond)
			return len(n.sw.VTEPProblems()) == want
		}) {
			t.Fatalf("the problems are %+v, want %d", n.sw.VTEPProblems(), want)
		}
	}
	waitProblems(1)

	// As on Docker's nodes the entries are static, and no ARP passes.
	if err := docker.Do(func() error {
		sink, err := net.ListenPacket("udp4", ":8125")
		t.Cleanup(func() { _ = sink.Close() })
		return err
	}); err != nil {
		t.Fatal(err)
	}
	own, task := encap.EndpointMAC(container), encap.EndpointMAC(sb.addr)
	docker.Sysctl("net/ipv4/conf/all/arp_ignore", "8")
	docker.VXLAN(lab.VXLAN{Name: "vx0", VNI: 4097, Local: vtep, MAC: own[:], Addrs: []string{"10.10.0.9/24"}})
	docker.FDB("vx0", task[:], n.addr)
	docker.Neigh("vx0", sb.addr, task[:])
	waitProblems(0)
	w.checkLedgers()
}

// The table of unknown senders has a limit, and keeps the newest.
func TestStrangersAreLimited(t *testing.T) {
	s := &Switch{retrier: new(retrier)}
	s.table.Store(new(table))
	last := netip.MustParseAddr("192.0.2.0")
	for range 4 * maxStrangerAddrs {
		last = last.Next()
		for range minStrangerPackets {
			s.strangers.note(last, 42)
		}
	}
	list := s.VTEPProblems()
	if want := (directory.VTEPProblem{VTEP: last, VNI: 42, Unknown: true}); len(list) > maxStrangerAddrs || !slices.Contains(list, want) {
		t.Errorf("the problems are %+v, want at most %d with %+v", list, maxStrangerAddrs, want)
	}
}

func (r *rig) wantProblems(want ...directory.VTEPProblem) {
	r.t.Helper()
	if got := r.VTEPProblems(); !slices.Equal(got, want) {
		r.t.Errorf("the problems are %+v, want %+v", got, want)
	}
}

func TestQuietVTEPIsAskedAndReported(t *testing.T) {
	const out, in, arp = "udp 10.0.0.2:1000 > 10.0.0.50:80", "udp 10.0.0.50:80 > 10.0.0.2:1000", "ext: ask 10.0.0.2 > 10.0.0.50"
	host := directory.Endpoint{Addr: ipOf("10.0.0.50"), MAC: encap.EndpointMAC(ipOf("10.0.0.50")), VTEP: ext}
	nodeNamed := func(name string) func(*directory.Snapshot) {
		return func(s *directory.Snapshot) { s.Peers[ext], s.Endpoints = name, s.Endpoints.With(host.Addr, &host) }
	}
	for name, c := range map[string]struct {
		add      func(*directory.Snapshot)
		question string
	}{
		"Docker":        {nodeNamed("0123456789ab"), "ext: icmp/8/0 10.0.0.99 > 10.0.0.50"},
		"older node":    {nodeNamed("ovnd8"), arp},
		"learning VTEP": {withLearningVTEP, arp},
		"static VTEP": {func(s *directory.Snapshot) {
			s.StaticVTEPs = []directory.StaticVTEP{{VTEP: ext, Addr: host.Addr, MAC: host.MAC}}
		}, arp},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(t *testing.T, r *rig) {
				r.change(c.add)
				a := r.port("a", "10.0.0.2", PortConfig{})
				lb := r.stack("lb", "10.0.0.99", StackPortConfig{})
				r.receive("ext", in)
				r.after(time.Second).send(a, out)
				r.after(quietTime).expect("a: "+in, "ext: "+out)

				r.send(a, out)
				r.after(3*time.Second).expect("ext: "+out, c.question, c.question, c.question)
				r.wantProblems()
				r.after(3 * time.Second).change(c.add) // the next version keeps the state
				r.expect()
				r.wantProblems(directory.VTEPProblem{VTEP: ext, VNI: rigVNI})
				r.receive("ext", in)
				r.after(time.Second + quietTime).expect("a: " + in)
				r.wantProblems()

				r.send(a, out)
				a.Close()
				lb.Close()
				r.after(quietTime).expect("ext: " + out) // no address is left to ask from
				r.wantProblems()
			}, withSessions)
		})
	}
}

func TestStrangersAreReported(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.receive("ext", udpIn, udpIn)
		r.wantProblems()
		r.receive("ext", udpIn)
		r.wantProblems(directory.VTEPProblem{VTEP: ext, VNI: rigVNI, Unknown: true})
		r.change(withLearningVTEP)
		r.wantProblems()

		r.after(problemTTL).RemoveNetwork("net")
		r.receive("n2", udpIn, udpIn, udpIn)
		r.wantProblems(directory.VTEPProblem{VTEP: n2, VNI: rigVNI, Unknown: true})
		r.strangers.mu.Lock() // a worker does not wait for a report
		r.receive("n2", udpIn)
		r.strangers.mu.Unlock()
		r.expect("drop unknown_vtep 3", "drop unknown_vni 4")
	})
}
