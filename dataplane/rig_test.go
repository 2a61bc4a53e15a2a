package dataplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A rig is one switch in virtual time. The test plays all its sandboxes and peers, and gives the worker its turns. So
// [rig.expect] can compare everything that the switch has done, and a test can assert that nothing else happened.
//
// The network "net" has 10.0.0.0/24 and fd00::/64, and the endpoints 10.0.0.20 and fd00::20 on the node n2.
// Timers that tick each second first do so after half a second. Rigs share their addresses, so they cannot run in parallel.
type rig struct {
	*Switch
	t     *testing.T
	stop  func() // ends the switch's goroutines
	snap  *directory.Snapshot
	wires map[string]int    // sockets at rigPeers
	taps  map[string]int    // the sandboxes' ends of devices
	last  map[string][]byte // the last Ethernet frame at each of these
	seen  Ledger            // at the last call of collect
	node  *rigNode          // nil without sessions

	eventsMu sync.Mutex
	events   []string
}

var (
	ipOf, endOf = netip.MustParseAddr, netip.MustParseAddrPort

	rigAddr  = endOf("127.9.0.5:4789")
	rigPeers = map[string]netip.AddrPort{
		"n2": endOf("127.9.0.2:4789"), "n7": endOf("127.9.0.7:4789"), "ext": endOf("127.9.0.8:4789"), "nat": endOf("127.9.0.9:5000"),
	}
	n2, n7, ext = rigPeers["n2"].Addr(), rigPeers["n7"].Addr(), rigPeers["ext"].Addr()
)

const rigVNI = 4097

// must is for calls that cannot fail in the lab.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

// useLoopback sets up the loopback interface of the namespace that [lab.Main] has made for the tests.
func useLoopback(t *testing.T) {
	equal(t, "set lo up", netlink.LinkSetUp(must(netlink.LinkByName("lo"))), nil)
}

// anyDevice passes for an Ethernet device. All rigs share it, because the kernel is slow to close one.
var anyDevice = sync.OnceValue(func() *os.File {
	fd := must(unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0))
	_ = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1) // AddPort checks it
	return os.NewFile(uintptr(fd), "device")
})

// withRig runs a test. It fails if the switch leaves a goroutine or a descriptor behind.
func withRig(t *testing.T, test func(*testing.T, *rig), options ...func(*rig, *Config)) {
	useLoopback(t)
	anyDevice()
	calltest.ChecksDescriptors(t)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(started)) // copyLimits count from then
		<-wakeup.AlignedAfter(time.Second)
		time.Sleep(time.Second / 2)
		r := &rig{t: t, wires: map[string]int{}, taps: map[string]int{}, last: map[string][]byte{}}
		for name, at := range rigPeers {
			fd := must(unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0))
			defer unix.Close(fd)
			equal(t, "bind", unix.Bind(fd, sockaddrOf(at)), nil)
			r.wires[name] = fd
		}
		cfg := Config{Underlay: rigAddr, Workers: 1}
		for _, option := range options {
			option(r, &cfg)
		}
		r.Switch = must(New(cfg))
		defer r.Close()
		r.start()
		defer r.stop()
		r.snap = &directory.Snapshot{ID: "net", Name: "net", VNI: rigVNI, MTU: 1450, Peers: map[netip.Addr]string{n2: "ovnd2"}, Subnets: []directory.Subnet{
			{Prefix: netip.MustParsePrefix("10.0.0.0/24"), Gateway: ipOf("10.0.0.1")}, {Prefix: netip.MustParsePrefix("fd00::/64")},
		}}
		r.announce("10.0.0.20", directory.Endpoint{Name: "far"})
		r.announce("fd00::20", directory.Endpoint{Name: "far6"})
		test(t, r)
		r.expect()
	})
}

func sockaddrOf(at netip.AddrPort) unix.Sockaddr {
	return &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}
}

// start is [Switch.Run] without the worker, whose system calls would stop virtual time.
func (r *rig) start() {
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{r.retrier.run, r.vips.run, r.guards.run, r.delayed.run, r.querier.run} {
		running.Go(func() { run(ctx) })
	}
	running.Go(func() { r.relays.run(ctx.Done()) })
	r.stop = func() { cancel(); running.Wait() }
}

// change publishes a changed copy of the network.
func (r *rig) change(how func(*directory.Snapshot)) {
	next := *r.snap
	next.Peers = maps.Clone(next.Peers)
	how(&next)
	next.Services, next.VIPs = directory.Services(next.Endpoints)
	r.snap = &next
	r.SetNetwork(r.snap)
	synctest.Wait()
}

// announce adds an endpoint, by default on n2.
func (r *rig) announce(addr string, ep directory.Endpoint) {
	ep.ID, ep.Addr, ep.MAC, ep.VTEP, ep.Owner = addr, ipOf(addr), encap.EndpointMAC(ipOf(addr)), cmp.Or(ep.VTEP, n2), "n2"
	r.change(func(s *directory.Snapshot) { s.Endpoints = s.Endpoints.With(ep.Addr, &ep) })
}

// port adds an Ethernet port, by default on "net". A socket pair takes the place of its device.
func (r *rig) port(name, addr string, cfg PortConfig) *Port {
	cfg.Name, cfg.EndpointID, cfg.NetworkID, cfg.MTU = name, name, cmp.Or(cfg.NetworkID, "net"), r.snap.MTU
	cfg.Addrs, cfg.MAC = slices.Insert(cfg.Addrs, 0, ipOf(addr)), encap.EndpointMAC(ipOf(addr))
	cfg.Queues = []*os.File{dupFile(r.t, anyDevice())}
	p := must(r.AddPort(cfg))
	pair := must(unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0))
	r.t.Cleanup(func() { unix.Close(pair[1]) })
	w, q := r.workers[0], p.queues[0]
	w.unwatch(q)
	equal(r.t, "replace the device", errors.Join(unix.Dup3(pair[0], q.FD(), unix.O_CLOEXEC), unix.Close(pair[0]), w.watch(p.slot, 0, q)), nil)
	r.taps[name] = pair[1]
	synctest.Wait()
	return p
}

// stack adds a stack port, by default on "net".
func (r *rig) stack(name, addr string, cfg StackPortConfig) *Port {
	cfg.Name, cfg.EndpointID, cfg.NetworkID = name, name, cmp.Or(cfg.NetworkID, "net")
	cfg.Addrs, cfg.MAC = []netip.Addr{ipOf(addr)}, encap.EndpointMAC(ipOf(addr))
	cfg.Deliver = func(frame []byte, _ int) { r.note(name+":", describe(frame[pkt.MetaLen:])) }
	defer synctest.Wait()
	return must(r.AddStackPort(cfg)).Port()
}

// host returns a sandbox whose warnings are events.
func (r *rig) host(profile lan.Profile) *lan.Host {
	h := &lan.Host{Warn: func(d *lan.Drops) {
		cause, _, _ := d.Explain("")
		_, cause, _ = strings.Cut(cause, ": ")
		r.note("warning:", cause)
	}}
	h.SetProfile(profile)
	return h
}

// send makes a port send packets, in the notation of [build].
func (r *rig) send(p *Port, packets ...string) {
	for _, text := range packets {
		r.sendSuper(p, withMeta(build(text)))
	}
}

// sendSuper is send for a packet behind its metadata. A device sends it to the gateway's MAC.
func (r *rig) sendSuper(p *Port, super []byte) {
	if p.stack != nil {
		(&StackPort{p}).Inject([][]byte{super})
		return
	}
	var h ether.Header
	h.Put(super, encap.MAC{}, encap.MAC{})
	r.write(p, append(h[:pkt.MetaLen], framed(encap.EndpointMAC(ipOf("10.0.0.1")), p.cfg.MAC, super[pkt.MetaLen:])...))
}

// write makes a device send a frame behind its metadata.
func (r *rig) write(p *Port, frame []byte) {
	must(unix.Write(r.taps[p.cfg.Name], frame))
	r.turn()
}

// receive makes a peer send packets as VXLAN.
func (r *rig) receive(peer string, packets ...string) {
	for _, text := range packets {
		r.arrive(peer, inVXLAN(buildFrame(text)))
	}
}

// arrive makes a peer send a datagram.
func (r *rig) arrive(peer string, datagram []byte) {
	equal(r.t, "send", unix.Sendto(r.wires[peer], datagram, 0, sockaddrOf(rigAddr)), nil)
	r.turn()
}

// turn waits until the worker has input, and lets it handle that.
func (r *rig) turn() {
	w, events := r.workers[0], make([]unix.EpollEvent, 8)
	r.await(w.epoll)
	w.takeTurn(events[:must(unix.EpollWait(w.epoll, events, 0))])
	synctest.Wait()
}

// await waits in real time until a descriptor is readable.
func (r *rig) await(fds ...int) {
	var polled []unix.PollFd
	for _, fd := range fds {
		polled = append(polled, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
	}
	for n := -1; n < 0; { // EINTR
		if n, _ = unix.Poll(polled, int(testTimeout.Milliseconds())); n == 0 {
			r.t.Fatal("a packet was sent, and does not arrive")
		}
	}
}

// note records an event. It ignores IGMP queries and keepalives.
func (r *rig) note(words ...any) {
	r.eventsMu.Lock()
	defer r.eventsMu.Unlock()
	if event := strings.TrimSpace(fmt.Sprintln(words...)); !strings.Contains(event, "igmp 0.0.0.0") && !strings.Contains(event, "keepalive") {
		r.events = append(r.events, event)
	}
}

// after lets time pass.
func (r *rig) after(d time.Duration) *rig {
	r.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	r.checkIdle(r.Stats().Total)
	return r
}

// expect compares the events since the last call, in any order. They are "RECEIVER: PACKET", "drop REASON COUNT",
// and those of callbacks.
func (r *rig) expect(want ...string) {
	r.t.Helper()
	if got := r.collect(); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		r.t.Errorf("events:\n got %q\nwant %q", got, want)
	}
}

// collect returns the sorted events since the last call.
func (r *rig) collect() []string {
	r.t.Helper()
	synctest.Wait()
	now, buf := r.Stats().Total, make([]byte, 4096)
	r.checkIdle(now)
	for why, n := range now.Drops {
		if n != r.seen.Drops[why] {
			r.note("drop", why, n-r.seen.Drops[why])
		}
	}
	for name, fd := range r.taps {
		for n, _ := unix.Read(fd, buf); n > 0; n, _ = unix.Read(fd, buf) {
			r.last[name] = slices.Clone(buf[pkt.MetaLen:n])
			r.note(name+":", describeFrame(r.last[name]))
		}
	}
	r.readWires(int(now.WireOut.Packets-r.seen.WireOut.Packets)-r.node.readRelayed(), buf)
	r.eventsMu.Lock()
	defer r.eventsMu.Unlock()
	events := slices.Sorted(slices.Values(r.events))
	r.events, r.seen = nil, now
	return events
}

// checkIdle checks what must hold whenever the switch is idle.
func (r *rig) checkIdle(total Ledger) {
	r.t.Helper()
	if !total.Closed() {
		r.t.Errorf("the counters do not account for every packet: %+v", total)
	}
	for i := range r.epochs {
		if r.epochs[i].seq.Load()%2 == 1 {
			r.epochs[i].leave() // or Close would wait for ever
			r.t.Fatalf("reader %d has not left its epoch", i)
		}
	}
	w := r.workers[0]
	equal(r.t, "the worker keeps a network or a port alive", w.tx.batches[0].net != nil || w.tunWriter.queued[:1][0].to != nil, false)
}

// readWires notes the datagrams that the switch has sent. Those from its data port are marked with a *.
func (r *rig) readWires(count int, buf []byte) {
	for count > 0 {
		r.await(slices.Collect(maps.Values(r.wires))...)
		for name, fd := range r.wires {
			n, from, err := unix.Recvfrom(fd, buf, 0)
			if err != nil {
				continue
			}
			if count--; from.(*unix.SockaddrInet4).Port == int(rigAddr.Port()) {
				name += "*"
			}
			vni, frame, err := parsePlain(buf[:n])
			if sealed, isProbe := unwrapProbe(frame); isProbe {
				r.note(name+": VXLAN", vni, r.node.read(sealed))
			} else if err == nil && vni == rigVNI {
				r.last[name] = slices.Clone(frame)
				r.note(name+":", describeFrame(frame))
			} else {
				r.note(name+":", r.node.read(buf[:n]))
			}
		}
	}
}

// macsAt returns the MACs of the last frame at a device or peer.
func (r *rig) macsAt(name string) ether.Addrs { return ether.AddrsOf(withMeta(r.last[name])) }
