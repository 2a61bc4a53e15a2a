package ovnet_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/ovnet"
)

func TestJoinErrors(t *testing.T) {
	expectText(t, "no token", second(ovnet.Join(t.Context(), ovnet.Config{})), "ovnd invite create")
	expectText(t, "empty directory", second(ovnet.Join(t.Context(), ovnet.Config{Dir: t.TempDir()})), "ovnd invite create")
	expectText(t, "damaged token", second(ovnet.Join(t.Context(), ovnet.Config{Token: "OVNDINV-1-abc"})), "invitation")
	parallelWithManager(t)
	token := os.Getenv("OVND_JOIN_TOKEN")
	expectText(t, "other network", second(ovnet.Join(t.Context(), ovnet.Config{Token: token, Networks: []string{"back"}})), "is for front")

	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	defer silent.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := ovnet.Join(ctx, ovnet.Config{Token: token, Managers: []string{silent.Addr().String()}}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("join at a silent address: error %v, want the context's", err)
	}
}

func TestNetworks(t *testing.T) {
	parallelWithManager(t)
	_, token := invite("front", "back")
	both := join(t, ovnet.Config{Token: token})
	if got := must(both.Networks(t.Context())); !slices.Equal(got, []string{"back", "front"}) {
		t.Errorf("networks %v", got)
	}
	db, web := dial(t, both, "tcp", "db:80"), dial(t, both, "tcp", "web.front:80")
	if db.LocalAddr().(*net.TCPAddr).IP.Equal(web.LocalAddr().(*net.TCPAddr).IP) {
		t.Errorf("the address %v is on both networks", db.LocalAddr())
	}
	expectText(t, "listener without a network", second(both.Listen("tcp", "cache:80")), "cache.back")
	must(both.Listen("tcp", "cache.back:80"))

	back := join(t, ovnet.Config{Token: token, Networks: []string{"back"}})
	if err := notFound(second(back.Dial("tcp", "web:80"))); err != nil {
		t.Errorf("name on a network that was not chosen: %v", err)
	}
	ordered := join(t, ovnet.Config{Token: token, Networks: []string{"front", "back"}})
	must(ordered.Listen("tcp", "queue:80"))
	dial(t, ordered, "tcp", "queue.front:80")
}

func TestDir(t *testing.T) {
	parallelWithManager(t)
	token := ovnd("invite", "create", "-q", "once", "--network", "front", "--uses", "1")
	dir := t.TempDir() + "/guest"
	join(t, ovnet.Config{Token: token, Dir: dir, Hostname: "keeper"}).Close()
	again := join(t, ovnet.Config{Dir: dir, Hostname: "keeper"})
	dial(t, again, "tcp", "web:80")
	if n := strings.Count(ovnd("guest", "ls"), "keeper"); n != 1 {
		t.Errorf("the manager lists the guest %d times", n)
	}
	expectText(t, "second use", second(ovnet.Join(t.Context(), ovnet.Config{Token: token})), "once")
	if err := again.Leave(); err != nil {
		t.Error(err)
	}
	expectText(t, "join after Leave", second(ovnet.Join(t.Context(), ovnet.Config{Dir: dir})), "Token is empty")
}

func TestAccessEnds(t *testing.T) {
	parallelWithManager(t)
	name, token := invite("front")
	dir := t.TempDir()
	n := join(t, ovnet.Config{Token: token, Dir: dir})
	c, l := dial(t, n, "tcp", "web:80"), must(n.Listen("tcp", "doomed:80"))
	ovnd("invite", "rm", name)
	expect(t, "read", read(c), ovnet.ErrEnded)
	expect(t, "accept", second(l.Accept()), ovnet.ErrEnded)
	<-n.Done()
	expect(t, "dial", second(n.Dial("tcp", "web:80")), ovnet.ErrEnded)
	expectText(t, "Err", n.Err(), "removed")
	n.Close()
	if _, err := ovnet.Join(t.Context(), ovnet.Config{Dir: dir}); !errors.Is(err, ovnet.ErrEnded) {
		t.Errorf("next join: error %v, want ErrEnded", err)
	}
}

// TestClose is not parallel, so that it can count goroutines.
func TestClose(t *testing.T) {
	needsManager(t)
	process := func() string {
		return fmt.Sprint(os.Environ(), runtime.GOMAXPROCS(0))
	}
	unchanged := process()
	server := join(t, ovnet.Config{})
	l := must(server.Listen("tcp", ":80"))
	if process() != unchanged {
		t.Error("a guest has changed the process's environment or GOMAXPROCS")
	}
	before := goleak.IgnoreCurrent()
	n := join(t, ovnet.Config{})
	must(n.HTTPClient().Get("http://web/")).Body.Close()
	own := listen(t, n, server, "brief:80")
	open, openPeer := dial(t, n, "tcp", l.Addr().String()), must(l.Accept())
	closed, closedPeer := dial(t, n, "tcp", l.Addr().String()), must(l.Accept())
	sent := make([]byte, 400<<10)
	rand.Read(sent)
	must(closed.Write(sent))
	closed.Close()
	began := time.Now()
	n.Close()
	t.Logf("Close took %v", time.Since(began))
	goleak.VerifyNone(t, before)

	openPeer.SetDeadline(time.Now().Add(patience))
	closedPeer.SetDeadline(time.Now().Add(patience))
	if got, err := io.ReadAll(closedPeer); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d of %d bytes arrived that were written before Close, error %v", len(got), len(sent), err)
	}
	expect(t, "the peer's read", read(openPeer), syscall.ECONNRESET)
	expect(t, "read", read(open), net.ErrClosed)
	expect(t, "accept", second(own.Accept()), net.ErrClosed)
	expect(t, "dial", second(n.Dial("tcp", "web:80")), net.ErrClosed)
	expect(t, "listen", second(n.Listen("tcp", ":80")), net.ErrClosed)
	if err := n.Close(); err != nil || !errors.Is(n.Err(), net.ErrClosed) {
		t.Errorf("second Close: %v; Err: %v", err, n.Err())
	}
	eventually.Within(patience).NoError(t, "the name is gone", func() error { return notFound(second(server.Resolver().LookupHost(t.Context(), "brief"))) })
}

// TestManyGuests: guests of one process join at the same time, and each has its own address.
func TestManyGuests(t *testing.T) {
	parallelWithManager(t)
	var all sync.WaitGroup
	addrs := make([]string, 12)
	for i := range addrs {
		all.Go(func() {
			n := must(ovnet.Join(t.Context(), ovnet.Config{Token: os.Getenv("OVND_JOIN_TOKEN")}))
			t.Cleanup(func() { n.Close() })
			addrs[i] = must(n.Dial("tcp", "web:80")).LocalAddr().(*net.TCPAddr).IP.String()
		})
	}
	all.Wait()
	slices.Sort(addrs)
	if len(slices.Compact(slices.Clone(addrs))) != len(addrs) {
		t.Errorf("guests share addresses: %v", addrs)
	}
}

// TestReconnect: a connection outlives the guest's connection to the manager. The guest joins via a
// TCP relay, so its packets begin on the TLS connection.
func TestReconnect(t *testing.T) {
	parallelWithManager(t)
	relay := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		guest := must(relay.Accept())
		relay.Close()
		manager := must(net.Dial("tcp", managerAddr))
		go io.Copy(guest, manager)
		io.CopyN(manager, guest, 1<<20)
		guest.Close()
		manager.Close()
	}()
	echo(t, dial(t, join(t, ovnet.Config{Managers: []string{relay.Addr().String()}}), "tcp", "web:7"), 3<<20)
}

// TestLastPackets: a guest's last datagram and resets arrive, although they travel by UDP, and its
// goodbye on the TLS connection reaches the manager before them.
func TestLastPackets(t *testing.T) {
	parallelWithManager(t)
	eventually.Within(patience).NoError(t, "a guest leaves in time", func() error { return checkLastPackets(t) })
}

// checkLastPackets returns an error, and checks nothing, if the machine was so busy that the manager may have
// stopped waiting for the packets.
func checkLastPackets(t *testing.T) error {
	server := join(t, ovnet.Config{})
	defer server.Close()
	l, inbox := must(server.Listen("tcp", ":80")), must(server.ListenPacket("udp", ":8125"))
	relay := newSlowRelay(t)
	n := join(t, ovnet.Config{Managers: []string{relay.addr}})
	open, peer := dial(t, n, "tcp", l.Addr().String()), must(l.Accept())
	eventually.Within(patience).NoError(t, "a packet travels by UDP", func() error {
		must(open.Write([]byte("?")))
		if err := read(peer); err != nil || relay.packets.Load() == 0 {
			return fmt.Errorf("no packet has travelled by UDP, error %v", err)
		}
		return nil
	})
	must(dial(t, n, "udp", inbox.LocalAddr().String()).Write([]byte("last words")))
	began := time.Now()
	n.Close()
	if took := time.Since(began); took >= 500*time.Millisecond {
		return fmt.Errorf("its Close took %v", took)
	}

	peer.SetDeadline(time.Now().Add(patience))
	inbox.SetDeadline(time.Now().Add(patience))
	got := make([]byte, 100)
	if size, _, err := inbox.ReadFrom(got); err != nil || string(got[:size]) != "last words" {
		t.Errorf("the last datagram: %q, error %v", got[:size], err)
	}
	expect(t, "the peer's read", read(peer), syscall.ECONNRESET)
	return nil
}
