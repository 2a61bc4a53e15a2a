package overlay

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// TestMain runs the tests in a network namespace that has only a loopback interface. It fails if they leave a
// goroutine behind.
func TestMain(m *testing.M) {
	lab.Enter()
	lab.Shared()
	if err := netlink.LinkSetUp(&netlink.Device{Name: "lo"}); err != nil {
		log.Panic(err)
	}
	_ = flag.Set("test.parallel", "16") // parallel tests mostly wait for gossip
	if m.Run() == 0 {
		// Gossip's last probes outlast it.
		if err := eventually.Within(time.Minute).Poll(func() error { return goleak.Find() }); err != nil {
			log.Panic(err)
		}
	}
}

var (
	ip       = netip.MustParseAddr
	addrPort = netip.MustParseAddrPort
	prefix   = netip.MustParsePrefix
	check    = guesttest.Check
)

// must returns the result of a call that only prepares a test.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func errorOf[T any](_ T, err error) error { return err }

func equal[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: %+v, want %+v", what, got, want)
	}
}

// prints compares values by their text.
func prints(t *testing.T, what, want string, got ...any) {
	t.Helper()
	equal(t, what, strings.TrimSpace(fmt.Sprintln(got...)), want)
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	guesttest.WantError(t, err, nil, text)
}

// wantWarnings wants one warning for each regular expression, in the form "LEVEL: CAUSE / REMEDY".
func wantWarnings(t *testing.T, got []types.Warning, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, func(w types.Warning, pattern string) bool {
		return regexp.MustCompile(pattern).MatchString(w.Level + ": " + w.Cause + " / " + w.Remedy)
	}) {
		t.Errorf("warnings %+v, want %q", got, want)
	}
}

// giveMachine adds an interface with addresses, until remove is called or the test ends. Only one parallel test
// may call it.
func giveMachine(t *testing.T, addrs ...string) (remove func()) {
	t.Helper()
	near, far := &netlink.Veth{Name: "near", PeerName: "far"}, &netlink.Veth{Name: "far"}
	check(t, netlink.LinkAdd(near))
	remove = sync.OnceFunc(func() { check(t, netlink.LinkDel(near)) })
	t.Cleanup(remove)
	check(t, errors.Join(netlink.LinkSetUp(near), netlink.LinkSetUp(far)))
	for _, a := range addrs {
		check(t, netlink.AddrAdd(near, must(netlink.ParseAddr(a))))
	}
	eventually.True(t, "the interface runs", func() bool { return len(netmon.Addrs()) == len(addrs) })
	return remove
}

// obstruct puts a directory in the place of a file, which then can be neither read nor written.
func obstruct(t *testing.T, path ...string) {
	t.Helper()
	os.Remove(filepath.Join(path...))
	check(t, os.MkdirAll(filepath.Join(append(path, "obstacle")...), 0o700))
}

// serve passes the connections to an address to handle, until the test ends.
func serve(t *testing.T, at netip.AddrPort, handle func(net.Conn)) netip.AddrPort {
	l := must(net.Listen("tcp", at.String()))
	t.Cleanup(func() { l.Close() })
	go acceptAll(l, handle)
	return addrPort(l.Addr().String())
}

func acceptAll(l net.Listener, handle func(net.Conn)) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go handle(c)
	}
}

// echo waits until dial leads to an echo server, and returns the connection.
func echo(t *testing.T, dial func(context.Context, string, netip.AddrPort) (net.Conn, error), to netip.Addr, port uint16) (c net.Conn) {
	t.Helper()
	eventually.NoError(t, "an echo", func() (err error) {
		if c, err = dial(t.Context(), "tcp", netip.AddrPortFrom(to, port)); err != nil {
			return err
		}
		c.SetDeadline(time.Now().Add(eventually.Patience))
		c.Write([]byte("hello"))
		if _, err = io.ReadFull(c, make([]byte, 5)); err != nil {
			c.Close()
		}
		return err
	})
	t.Cleanup(func() { c.Close() })
	return c
}

func fromMachine(_ context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	return net.Dial(network, to.String())
}

func wantReset(t *testing.T, c net.Conn) {
	t.Helper()
	wantError(t, errorOf(c.Read(make([]byte, 1))), "reset")
}
