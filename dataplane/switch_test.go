package dataplane

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

func TestNewCleansUpAfterErrors(t *testing.T) {
	useLoopback(t)
	open := func() error {
		sw, err := New(Config{Underlay: rigAddr, Workers: 2, SourcePorts: 1})
		if err == nil {
			equal(t, "workers", sw.Workers(), len(sw.workers))
			sw.Close()
		}
		return err
	}
	calltest.WithFewDescriptors(t, open)
	calltest.Fails(t, unix.SYS_EPOLL_CTL, open)
}

func TestAddPortCleansUpAfterErrors(t *testing.T) {
	sw, device := must(New(Config{NoUnderlay: true, Workers: 1})), anyDevice()
	defer sw.Close()
	add := func(addr string, alias netip.Addr, first *os.File) error {
		_, err := sw.AddPort(PortConfig{Addrs: []netip.Addr{ipOf(addr)}, Alias: alias, Queues: []*os.File{first, dupFile(t, device)}})
		return err
	}
	equal(t, "the first port", add("10.0.0.2", netip.Addr{}, dupFile(t, device)), nil)
	t.Run("refused", func(t *testing.T) {
		calltest.ChecksDescriptors(t)
		for want, err := range map[string]error{
			"in use":               add("10.0.0.2", netip.Addr{}, dupFile(t, device)),
			"different families":   add("10.0.0.3", ipOf("fd00::3"), dupFile(t, device)),
			"not a TUN descriptor": add("10.0.0.3", netip.Addr{}, must(os.Open(os.DevNull))),
		} {
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("error %v, want %q", err, want)
			}
		}
	})
	calltest.Fails(t, unix.SYS_EPOLL_CTL, func() error { return add("10.0.0.3", netip.Addr{}, dupFile(t, device)) })
	equal(t, "ports", len(sw.Stats().Ports), 1)
}

func TestClosedSwitchDoesNothing(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.stack("a", "10.0.0.2", StackPortConfig{})
		_, err := r.Poll(-1, nil)
		equal(t, "Poll refuses a bad descriptor", errors.Is(err, unix.EBADF), true)
		stopPolling := must(r.Poll(r.wires["n7"], nil))
		r.stop()
		r.Close()

		r.SetFaults(nil)
		r.send(a, udpOut)
		stopPolling()
		equal(t, "Close of a port", a.Close(), nil)
		_, err = r.AddTap(TapConfig{})
		equal(t, "AddTap", err, errClosed)
		_, err = r.AddNATPort(PortConfig{})
		equal(t, "AddNATPort", err, errClosed)
		equal(t, "MaxDatagram", r.MaxDatagram(rigPeers["n2"]), 0)
		equal(t, "ports", len(r.Stats().Ports), 0)
		equal(t, "a message", r.control.sendUDP(way{}, nil), udp.ErrClosed)
	})
}

// Whatever a reader may use is freed only after its batch.
func TestWritersWaitForReaders(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a, stopPolling := r.port("a", "10.0.0.2", PortConfig{}), must(r.Poll(r.wires["n7"], nil))
		r.stop()
		for i, change := range []func(){func() { a.Close() }, func() { r.SetFaults(nil) }, func() { r.RemoveNetwork("net") }, stopPolling, r.Close} {
			r.epochs[0].enter()
			var hasEnded atomic.Bool
			var changing sync.WaitGroup
			changing.Go(func() { change(); hasEnded.Store(true) })
			changing.Go(func() { r.Stats() })                         // it waits for the mutex, so virtual time stands still
			_ = unix.Nanosleep(&unix.Timespec{Nsec: 20_000_000}, nil) // in real time
			equal(t, fmt.Sprint("change ", i, " ends during the batch"), hasEnded.Load(), false)
			r.epochs[0].leave()
			changing.Wait()
		}
	})
}

func TestCountersOutliveTheirNetwork(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.port("b", "10.0.0.3", PortConfig{}).Close()
		hub, a := r.star(), r.port("a", "10.0.0.2", PortConfig{})
		r.send(a, udpOut+" 100", "udp 10.0.0.9:1 > 10.0.0.20:2", "ask 10.0.0.2 > 10.0.0.20")
		r.receive("n2", udpIn+" 200")
		r.collect()
		const arp = encap.ARPLen
		st, drops := r.Stats(), map[string]uint64{"spoofed_source": 1}
		want := Ledger{
			PortIn: Count{3, 164 + arp}, WireIn: Count{1, 200}, Originated: Count{1, arp},
			PortOut: Count{2, 200 + arp}, WireOut: Count{1, 100}, Consumed: Count{1, arp}, Drops: drops,
		}
		equal(t, "the first network", fmt.Sprint(st.Networks[0]), fmt.Sprint(NetworkStats{ID: "net", Name: "net", VNI: rigVNI, MTU: 1450, Ledger: want}))
		equal(t, "the first port", fmt.Sprint(st.Ports[0]), fmt.Sprint(PortStats{
			NetworkID: "net", EndpointID: "a", Name: "a", Addrs: a.cfg.Addrs, MTU: 1450, In: Count{1, 200}, Out: Count{2, 164}, Dropped: 1, Drops: drops,
		}))
		r.RemoveNetwork("net")
		a.Close()
		hub.Close()
		r.RemoveNetwork("star")
		equal(t, "total", fmt.Sprint(r.Stats().Total), fmt.Sprint(want))
		equal(t, "accounts", len(r.accounts), 0)
	})
}

func TestSourcePortCanBeReleased(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		fd, _ := r.under.NewSender().Message(0, udp.NewAddr(rigAddr), 0, []byte{0}, 1, 0)
		port := uint16(must(unix.Getsockname(fd)).(*unix.SockaddrInet4).Port)
		equal(t, "a source port is released", r.ReleaseUDPPort(port), true)
		equal(t, "the data port is released", r.ReleaseUDPPort(r.PeerPort()), false)
	})
}

func TestFailedWritesAreCounted(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.port("a", "10.0.0.2", PortConfig{})
		equal(t, "break the device", unix.Shutdown(r.taps["a"], unix.SHUT_RD), nil)
		r.receive("n2", udpIn)
		r.send(a, "ask 10.0.0.2 > 10.0.0.20")
		r.expect("drop port_write 2")

		lab.FailCall(t, unix.SYS_SENDMSG, 0, unix.EPERM)
		r.send(a, udpOut)
		r.receive("n2", "ask 10.0.0.20 > 10.0.0.2")
		r.expect("drop firewall 2")
	})
}

func TestErrorsForStacksAreLimited(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		a := r.stack("a", "10.0.0.2", StackPortConfig{})
		r.stop()
		for range maxPendingICMP + 1 {
			r.after(icmpInterval).send(a, udpOut+" 2000")
		}
		r.expect("drop too_big 65", "drop no_buffers 1")
	})
}
