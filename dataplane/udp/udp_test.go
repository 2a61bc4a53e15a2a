package udp

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/gso"
)

func TestMain(m *testing.M) { lab.Main(m) }

// testTimeout is the limit for conditions that an idle machine meets within a
// moment.
const testTimeout = time.Minute

// pair opens two underlays that are connected by veth with this MTU.
func pair(t *testing.T, mtu int, v6 bool) (a, b *Underlay) {
	t.Helper()
	l := lab.New(t)
	ha, hb := l.Host("a"), l.Host("b")
	l.Veth(mtu,
		lab.End{Host: ha, Name: "eth0", Addrs: []string{"192.0.2.1/24", "2001:db8::1/64"}},
		lab.End{Host: hb, Name: "eth0", Addrs: []string{"192.0.2.2/24", "2001:db8::2/64"}})
	addrs := [2]string{"192.0.2.1:4789", "192.0.2.2:4789"}
	if v6 {
		addrs = [2]string{"[2001:db8::1]:4789", "[2001:db8::2]:4789"}
	}
	return open(t, ha, addrs[0]), open(t, hb, addrs[1])
}

func open(t *testing.T, h *lab.Host, addr string) *Underlay {
	t.Helper()
	var u *Underlay
	if err := h.Do(func() (err error) {
		u, err = Listen(Config{Local: netip.MustParseAddrPort(addr), Receivers: 2, SourcePorts: 3, RecvBuffer: 1 << 20, SendBuffer: 1 << 20})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(u.Close)
	hostOf[u] = h
	return u
}

// hostOf maps each underlay that pair opened to its host.
var hostOf = make(map[*Underlay]*lab.Host)

// receive waits for messages.
func receive(r *Receiver) (int, error) {
	for {
		n, _, err := r.Receive()
		if !errors.Is(err, unix.EAGAIN) {
			return n, err
		}
		fds := []unix.PollFd{{Fd: int32(r.FD()), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return 0, err
		}
	}
}

// datagrams returns n datagrams of size bytes one after the other; the last has
// rest bytes.
func datagrams(n, size, rest int) []byte {
	b := make([]byte, (n-1)*size+rest)
	for i := range b {
		b[i] = byte(i/size + i)
	}
	return b
}

// collect reads from both receivers until it has n bytes of datagrams.
func collect(t *testing.T, u *Underlay, n int) (all []byte, segments int, ecn uint8, from netip.Addr) {
	t.Helper()
	timeout := time.AfterFunc(testTimeout, u.Shutdown)
	defer timeout.Stop()
	type result struct {
		data     []byte
		segments int
		m        Message
	}
	got := make(chan result)
	stop := make(chan struct{})
	defer close(stop)
	for _, r := range u.Receivers() {
		go func() {
			for {
				k, err := receive(r)
				if err != nil {
					return
				}
				for i := range k {
					m := r.Message(i)
					res := result{data: bytes.Clone(m.Data), segments: (len(m.Data) + m.SegSize - 1) / m.SegSize, m: m}
					select {
					case got <- res:
					case <-stop:
						return
					}
				}
			}
		}()
	}
	for len(all) < n {
		select {
		case r := <-got:
			all = append(all, r.data...)
			segments += r.segments
			ecn, from = r.m.ECN, r.m.From
		case <-time.After(testTimeout):
			t.Fatalf("only %d of %d bytes arrived", len(all), n)
		}
	}
	return all, segments, ecn, from
}

// Runs of datagrams are sent with and without UDP_SEGMENT. The same datagrams
// arrive, with the ECN field and the source address.
func TestSendReceive(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		for _, noGSO := range []bool{false, true} {
			a, b := pair(t, 1500, v6)
			to := NewAddr(b.Local())
			if noGSO {
				to.noGSO.Store(gso.RetryAfter)
			}
			s := a.NewSender()
			want := datagrams(40, 1400, 77)
			sent, err := s.Send(to, 2, want, 1400, 2)
			if err != nil || sent != 40 {
				t.Fatalf("v6=%t, noGSO=%t: sent %d, %v", v6, noGSO, sent, err)
			}
			got, segments, ecn, from := collect(t, b, len(want))
			if !bytes.Equal(got, want) || segments != 40 || ecn != 2 || from != a.Local().Addr() {
				t.Errorf("v6=%t, noGSO=%t: received %d bytes in %d datagrams from %s with ECN %d", v6, noGSO, len(got), segments, from, ecn)
			}
		}
	}
}

// A socket accepts several messages at once only if its buffer has room for all of
// them.
func TestTakesAll(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to := a.NewSender(), NewAddr(b.Local())
	room := int(budget.SocketMemory(a.ports[0])[unix.SK_MEMINFO_SNDBUF])/4*3 + 80<<10 - 1 // messages may cross the limit by this much
	if !s.TakesAll(to, 0, room) || s.TakesAll(to, 0, room+1) {
		t.Errorf("an empty buffer does not take %d bytes exactly", room)
	}
	// This packet stays in the buffer until its receiver answers ARP, which it never
	// does.
	absent := NewAddr(netip.MustParseAddrPort("192.0.2.9:4789"))
	if _, err := s.Send(absent, 0, make([]byte, 1000), 1000, 0); err != nil {
		t.Fatal(err)
	}
	if s.TakesAll(to, 0, room) {
		t.Error("a buffer that is in use takes as much as an empty one")
	}
	if !s.TakesAll(to, 1, room) {
		t.Error("the buffer of another source port is in use")
	}
	to.noGSO.Store(gso.RetryAfter)
	if s.TakesAll(to, 1, 1000) {
		t.Error("messages to an address that UDP_SEGMENT does not reach are taken at once")
	}
}

// If the kernel refuses UDP_SEGMENT, datagrams are sent one by one, and UDP_SEGMENT
// is not tried again.
func TestNoGSO(t *testing.T) {
	a, b := pair(t, 1500, false)
	s := a.NewSender()
	// With SO_NO_CHECK it refuses with EINVAL or EIO.
	for _, fd := range a.ports {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NO_CHECK, 1); err != nil {
			t.Fatal(err)
		}
	}
	to := NewAddr(b.Local())
	want := datagrams(5, 1000, 1000)
	if sent, err := s.Send(to, 0, want, 1000, 0); err != nil || sent != 5 {
		t.Fatalf("sent %d, %v", sent, err)
	}
	if to.noGSO.Load() != gso.RetryAfter {
		t.Error("noGSO is not set after the refusal")
	}
	if got, segments, _, _ := collect(t, b, len(want)); !bytes.Equal(got, want) || segments != 5 {
		t.Errorf("received %d bytes in %d datagrams", len(got), segments)
	}
}

// A datagram that is too large for the link fails with EMSGSIZE, with and without
// UDP_SEGMENT. MTU returns the link's limit.
func TestTooBig(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		a, b := pair(t, 1400, v6)
		s, to := a.NewSender(), NewAddr(b.Local())
		fits := 1400 - 28
		if v6 {
			fits = 1400 - 48
		}
		for _, n := range []int{1, 3} {
			if sent, err := s.Send(to, 0, datagrams(n, fits, fits), fits, 0); err != nil || sent != n {
				t.Errorf("v6=%t: datagram of %d bytes, limit %d: sent %d, %v", v6, n, fits, sent, err)
			}
			if sent, err := s.Send(to, 0, datagrams(n, fits+1, fits+1), fits+1, 0); !errors.Is(err, unix.EMSGSIZE) || sent != 0 {
				t.Errorf("v6=%t: datagram of %d bytes, limit %d: sent %d, %v, want EMSGSIZE", v6, n, fits+1, sent, err)
			}
		}
		if to.noGSO.Load() > 0 {
			t.Error("too large datagram turned UDP_SEGMENT off")
		}
		if mtu, err := a.MTU(to); err != nil || mtu != 1400 {
			t.Errorf("v6=%t: MTU %d, %v, want 1400", v6, mtu, err)
		}
	}
}

// Datagrams that did not fit the receive buffer are counted.
func TestOverflow(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to, run := a.NewSender(), NewAddr(b.Local()), datagrams(40, 1400, 1400)
	send := func() {
		if _, err := s.Send(to, 0, run, 1400, 0); err != nil {
			t.Fatal(err)
		}
	}
	send() // resolves the neighbour
	collect(t, b, len(run))
	const runs = 200
	for range runs {
		send()
	}
	eventually.True(t, "a drop is counted", func() bool { return b.Dropped() > 0 })
	dropped := int(b.Dropped())
	if dropped == 0 || dropped >= runs {
		t.Fatalf("%d of %d runs were counted as dropped", dropped, runs)
	}
}

// Messages that were read but that the kernel still counts as queued are not
// counted twice.
func TestQueuedOnce(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to := a.NewSender(), NewAddr(b.Local())
	const runs, size = 2 * bulkMessages, 11 * 1400 // one read takes less than a quarter of a stock buffer
	for range runs {
		if _, err := s.Send(to, 0, datagrams(11, 1400, 1400), 1400, 0); err != nil {
			t.Fatal(err)
		}
	}
	var r *Receiver // one of them receives the flow
	for began := time.Now(); r == nil; time.Sleep(time.Millisecond) {
		if time.Since(began) > testTimeout {
			t.Fatal("not all datagrams arrived")
		}
		for _, one := range b.Receivers() {
			if one.Queued(0) >= runs*size {
				r = one
			}
		}
	}
	r.vlen = bulkMessages
	n, _, err := r.Receive()
	if err != nil || n != bulkMessages {
		t.Fatalf("received %d messages, error %v, want %d", n, err, bulkMessages)
	}
	if got := r.Queued(0); got < (runs-1)*size || got > (runs+1)*size {
		t.Errorf("%d bytes are queued after the first message, want about %d", got, (runs-1)*size)
	}
}

// Messages that were read but not handled count as queued.
func TestQueued(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to := a.NewSender(), NewAddr(b.Local())
	const runs, size = 4, 20 * 1400
	for range runs {
		if _, err := s.Send(to, 0, datagrams(20, 1400, 1400), 1400, 0); err != nil {
			t.Fatal(err)
		}
	}
	var r *Receiver // one of them receives the flow
	eventually.True(t, "all datagrams arrive", func() bool {
		for _, one := range b.Receivers() {
			if one.Queued(0) >= runs*size {
				r = one
			}
		}
		return r != nil
	})
	n, _, err := r.Receive()
	if err != nil || n != runs {
		t.Fatalf("received %d messages, error %v, want %d", n, err, runs)
	}
	if first, last := r.Queued(0), r.Queued(n-1); first != (runs-1)*size || last != 0 {
		t.Errorf("%d bytes are queued after the first message and %d after the last, want %d and 0", first, last, (runs-1)*size)
	}
}

// Shutdown wakes a waiting Receive. Later calls return ErrClosed too.
func TestShutdown(t *testing.T) {
	a, _ := pair(t, 1500, false)
	done := make(chan error)
	go func() {
		_, err := receive(a.Receivers()[0])
		done <- err
		_, err = receive(a.Receivers()[0])
		done <- err
	}()
	time.Sleep(20 * time.Millisecond)
	a.Shutdown()
	for range 2 {
		select {
		case err := <-done:
			if !errors.Is(err, ErrClosed) {
				t.Errorf("Receive: %v, want ErrClosed", err)
			}
		case <-time.After(testTimeout):
			t.Fatal("Receive did not return after Shutdown")
		}
	}
}

func TestCloseFreesThePort(t *testing.T) {
	h := lab.New(t).Host("a")
	h.Addr("lo", "192.0.2.1/32")
	open(t, h, "192.0.2.1:4789").Close()
	open(t, h, "192.0.2.1:4789")
}

// Each error names the cause and the remedy.
func TestListenErrors(t *testing.T) {
	h := lab.New(t).Host("a")
	h.Addr("lo", "192.0.2.1/32")
	open(t, h, "192.0.2.1:4789")
	for addr, want := range map[string]string{
		"192.0.2.1:4789": "UDP port 4789 at 192.0.2.1 is in use",
		"192.0.2.9:4789": "192.0.2.9 is not an address of this machine",
	} {
		err := h.Do(func() error {
			_, err := Listen(Config{Local: netip.MustParseAddrPort(addr), Receivers: 2})
			return err
		})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want one that contains %q", addr, err, want)
		}
	}
}

// Datagrams that are sent to a source port do not queue there, and over IPv4 `ss
// -lu` does not list those sockets.
func TestSendersReceiveNothing(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		a, b := pair(t, 1500, v6)
		s := b.NewSender()
		for _, fd := range append(slices.Clone(a.ports), a.probe) {
			to := NewAddr(netip.AddrPortFrom(a.Local().Addr(), uint16(portOf(fd))))
			if _, err := s.Send(to, 0, []byte("x"), 1, 0); err != nil {
				t.Fatal(err)
			}
			if _, err := unix.Getpeername(fd); err != nil && !v6 {
				t.Errorf("sending socket is not connected: %v", err)
			}
		}
		time.Sleep(50 * time.Millisecond) // for datagrams that must not arrive
		for _, fd := range append(slices.Clone(a.ports), a.probe) {
			if n, _, err := unix.Recvfrom(fd, make([]byte, 9), unix.MSG_DONTWAIT); err == nil {
				t.Errorf("IPv6 %v: %d bytes queued at a source port, want none", v6, n)
			}
		}
	}
}

// Flows are spread over all receivers, and each flow stays at one receiver.
func TestSpread(t *testing.T) {
	l := lab.New(t)
	h := l.Host("a")
	h.Up("lo")
	var u *Underlay
	if err := h.Do(func() (err error) {
		u, err = Listen(Config{Local: netip.MustParseAddrPort("127.0.0.1:4789"), Receivers: 4, SourcePorts: 64})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	const each = 3
	s, to := u.NewSender(), NewAddr(u.Local())
	for i := range each * s.Ports() {
		if _, err := s.Send(to, i%s.Ports(), []byte{byte(i % s.Ports())}, 1, 0); err != nil {
			t.Fatal(err)
		}
	}
	total, at := 0, make(map[byte]int)
	for i, r := range u.Receivers() {
		got := 0
		for {
			n, _, err := r.Receive()
			if err != nil {
				break
			}
			for m := range n {
				flow := r.Message(m).Data[0]
				if was, ok := at[flow]; ok && was != i {
					t.Errorf("flow %d arrived at receivers %d and %d, want one", flow, was, i)
				}
				at[flow] = i
				got++
			}
		}
		if got == 0 {
			t.Errorf("receiver %d got no flow", i)
		}
		total += got
	}
	if total != each*s.Ports() {
		t.Errorf("%d of %d datagrams arrived", total, each*s.Ports())
	}
}

// Other programs of the same user cannot share the VXLAN port, whatever socket
// options they use.
func TestPortNotShared(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		a, _ := pair(t, 1500, v6)
		wildcard := netip.IPv4Unspecified()
		if v6 {
			wildcard = netip.IPv6Unspecified()
		}
		for _, addr := range []netip.Addr{a.Local().Addr(), wildcard} {
			for _, share := range []sharing{shareNothing, shareGroup, shareAddress} {
				var fd int
				var err error
				// In the namespace of the underlay, to which its sockets belong.
				err = hostOf[a].Do(func() error {
					fd, err = bound(netip.AddrPortFrom(addr, a.Local().Port()), Config{}, share)
					return err
				})
				if !errors.Is(err, unix.EADDRINUSE) {
					t.Errorf("another socket at %v with option %d: %v, want EADDRINUSE", addr, share, err)
				}
				if err == nil {
					_ = unix.Close(fd)
				}
			}
		}
	}
}

// A program can get a port that the underlay uses as a source port. The underlay
// then uses another one.
func TestReleasePort(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to := a.NewSender(), NewAddr(b.Local())
	release := func(port int) (ok bool) {
		_ = hostOf[a].Do(func() error { ok = a.ReleasePort(uint16(port)); return nil })
		return ok
	}
	for i, fd := range a.ports {
		port := portOf(fd)
		if release(port - 1000) {
			t.Error("ReleasePort reported success for a port that the underlay does not use")
		}
		if !release(port) || portOf(fd) == port {
			t.Errorf("port %d was not released", port)
		}
		if err := hostOf[a].Do(func() error {
			other, err := bound(netip.AddrPortFrom(a.Local().Addr(), uint16(port)), Config{}, shareNothing)
			if err == nil {
				err = unix.Close(other)
			}
			return err
		}); err != nil {
			t.Errorf("bind released port %d: %v", port, err)
		}
		if _, err := s.Send(to, i, []byte("x"), 1, 0); err != nil {
			t.Errorf("send after the port was released: %v", err)
		}
	}
}

// Over IPv6, where routers do not fragment, a sender learns the MTU of a link
// behind a router.
func TestPathMTU6(t *testing.T) {
	l := lab.New(t)
	ha, router, hb := l.Host("a"), l.Host("r"), l.Host("b")
	l.Veth(1500,
		lab.End{Host: ha, Name: "eth0", Addrs: []string{"2001:db8:1::1/64"}},
		lab.End{Host: router, Name: "eth0", Addrs: []string{"2001:db8:1::2/64"}})
	l.Veth(1400,
		lab.End{Host: router, Name: "eth1", Addrs: []string{"2001:db8:2::2/64"}},
		lab.End{Host: hb, Name: "eth0", Addrs: []string{"2001:db8:2::1/64"}})
	router.Sysctl("net.ipv6.conf.all.forwarding", "1")
	ha.Route("2001:db8:2::/64", "eth0", netip.MustParseAddr("2001:db8:1::2"))
	hb.Route("2001:db8:1::/64", "eth0", netip.MustParseAddr("2001:db8:2::2"))
	a, b := open(t, ha, "[2001:db8:1::1]:4789"), open(t, hb, "[2001:db8:2::1]:4789")
	s, to := a.NewSender(), NewAddr(b.Local())
	const size = 1450 - 48 // more than the second link carries
	for began := time.Now(); ; time.Sleep(5 * time.Millisecond) {
		_, err := s.Send(to, 0, datagrams(3, size, size), size, 0)
		if errors.Is(err, unix.EMSGSIZE) {
			break
		}
		if time.Since(began) > testTimeout {
			t.Fatalf("the sender did not learn the path MTU: %v", err)
		}
	}
	if mtu, err := a.MTU(to); err != nil || mtu != 1400 {
		t.Errorf("path MTU is %d, error %v, want 1400", mtu, err)
	}
}

func TestAllocations(t *testing.T) {
	a, b := pair(t, 1500, false)
	s, to, p := a.NewSender(), NewAddr(b.Local()), datagrams(40, 1400, 1400)
	got := make(chan int, 64)
	go func() {
		for {
			for _, r := range b.Receivers()[:1] {
				n, err := receive(r)
				if err != nil {
					return
				}
				for i := range n {
					got <- len(r.Message(i).Data)
				}
			}
		}
	}()
	defer b.Shutdown()
	// The kernel selects the receiver by ports. Find a port for which it selects
	// the first.
	port := 0
	for ; port < s.Ports(); port++ {
		_, _ = s.Send(to, port, p, 1400, 1)
		select {
		case <-got:
		case <-time.After(200 * time.Millisecond):
			continue
		}
		break
	}
	if port == s.Ports() {
		t.Skip("all three source ports hash to the second receiver")
	}
	n := testing.AllocsPerRun(50, func() {
		_, _ = s.Send(to, port, p, 1400, 1)
		<-got
	})
	if n != 0 {
		t.Errorf("%v allocations for each send and receive, want none", n)
	}
}

func TestOnlyProbesHaveDF(t *testing.T) {
	a, b := pair(t, 1500, false)
	wire, s, to := hostOf[b].Wire("eth0"), a.NewSender(), NewAddr(b.Local())
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	check := func(text string, err error) {
		t.Helper()
		f, findErr := wire.Find(ctx, func(f lab.Frame) bool { return bytes.Contains(f.Data, []byte(text)) })
		if err != nil || findErr != nil || encap.IPv4(f.Data[encap.EthernetHeaderLen:]).DontFragment() != (text == "probe") {
			t.Errorf("%s to %s: frame %x, errors %v and %v", text, to.AddrPort(), f.Data, err, findErr)
		}
	}
	check("probe", s.SendProbe(to, 0, []byte("probe")))
	_, err := s.Send(to, 0, []byte("other"), 5, 0)
	check("other", err)
}
