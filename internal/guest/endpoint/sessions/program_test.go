package sessions

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// serveAt opens a TCP or UDP socket on a free port of an address.
func serveAt(t *testing.T, protocol, addr string) netip.AddrPort {
	t.Helper()
	all, err := bind("localhost:0", func(address string) (io.Closer, net.Addr, error) { // so the other address is free
		if protocol == "udp" {
			return bindUDP(address)
		}
		ln, err := net.Listen("tcp", address)
		if err != nil {
			return nil, nil, err
		}
		return ln, ln.Addr(), nil
	})
	if err != nil {
		t.Fatal(err)
	}
	i := slices.Index(listeners.Localhost, netip.MustParseAddr(addr))
	for j, socket := range all {
		t.Cleanup(func() { socket.Close() })
		if j != i {
			socket.Close()
		}
	}
	if i >= len(all) {
		t.Skip("this machine has no ::1")
	}
	if ln, ok := all[i].(net.Listener); ok {
		return serving.AddrPort(ln.Addr())
	}
	return serving.AddrPort(all[i].(net.Conn).LocalAddr())
}

func wantReached(t *testing.T, p *Program, protocol string, port uint16, want netip.AddrPort) {
	t.Helper()
	c, err := p.Dial(t.Context(), protocol, port)
	if err != nil {
		t.Fatalf("port %d/%s: %v", port, protocol, err)
	}
	defer c.Close()
	if got := serving.AddrPort(c.RemoteAddr()); got != want {
		t.Errorf("port %d/%s leads to %s, want %s", port, protocol, got, want)
	}
}

func wantRefused(t *testing.T, p *Program, port uint16, notice string) {
	t.Helper()
	if _, err := p.Dial(t.Context(), "tcp", port); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Fatalf("port %d: %v, want a refusal", port, err)
	}
	got := ""
	if len(p.notices) > 0 {
		got = <-p.notices
	}
	if !strings.Contains(got, notice) || notice == "" && got != "" {
		t.Errorf("notice about port %d: %q, want %q", port, got, notice)
	}
}

func replacing(t *testing.T, req types.ReplaceRequest, box *Sandbox, ports ...string) *Program {
	t.Helper()
	p, err := replacingProgram(ReplaceConfig{Request: req, Target: types.ReplaceTarget{Service: "web"}, Ports: ports, Sandbox: box})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// reporter reports the machine's sockets as those of a command, or of other programs.
func reporter(t *testing.T, own bool) netip.AddrPort {
	t.Helper()
	at, stop, err := listeners.Report(func() ([]listeners.Socket, error) {
		sockets, err := listeners.Below(os.Getpid())
		for i := range sockets {
			sockets[i].Own = own
		}
		return sockets, err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(stop)
	return at
}

func TestLocalhostIsBothAddresses(t *testing.T) {
	for _, addr := range []string{"127.0.0.1", "::1"} {
		for _, protocol := range []string{"tcp", "udp"} {
			at := serveAt(t, protocol, addr)
			exposed, err := ExposedProgram(types.ExposeRequest{Port: 80, Protocol: protocol, Target: netip.AddrPortFrom(listeners.Localhost[0], at.Port()), Localhost: true})
			if err != nil {
				t.Fatal(err)
			}
			wantReached(t, exposed, protocol, 80, at)
			wantRefused(t, exposed, 81, "only 80/"+protocol+" is open")
			if got, _ := exposed.Target(protocol, 80); got != at {
				t.Errorf("%s: a node dials %s, want %s", protocol, got, at)
			}
			command := replacing(t, types.ReplaceRequest{Reporter: reporter(t, true)}, nil, networkPort{protocol, at.Port()}.String())
			wantReached(t, command, protocol, at.Port(), at)
		}
	}
}

func TestOnlyTheCommandIsReached(t *testing.T) {
	at := serveAt(t, "tcp", "127.0.0.1")
	port := networkPort{"tcp", at.Port()}.String()
	other := replacing(t, types.ReplaceRequest{Reporter: reporter(t, false)}, nil, port, "1/tcp")
	wantRefused(t, other, at.Port(), "another program")
	wantRefused(t, other, at.Port(), "") // said once
	wantRefused(t, other, 1, "stays with the tasks")
	wantRefused(t, replacing(t, types.ReplaceRequest{Reporter: reporter(t, true)}, nil), at.Port(), "--replace web:"+port)
	wantReached(t, replacing(t, types.ReplaceRequest{Reporter: reporter(t, true), Ports: port}, nil), "tcp", at.Port(), at)
}

// A client of the API that names no process gets the service's ports of localhost, and no others.
func TestReplaceByAnyProgram(t *testing.T) {
	declared, private := serveAt(t, "tcp", "127.0.0.1"), serveAt(t, "tcp", "127.0.0.1")
	p := replacing(t, types.ReplaceRequest{}, nil, networkPort{"tcp", declared.Port()}.String(), "9/sctp")
	wantReached(t, p, "tcp", declared.Port(), declared)
	wantRefused(t, p, private.Port(), "")
	if _, err := localhostProgram("web", nil); err == nil || !strings.Contains(err.Error(), "expose --replace web:PORT") {
		t.Errorf("a service without ports: %v", err)
	}
}

func TestUDPPortsFollowTheCommand(t *testing.T) {
	p := replacing(t, types.ReplaceRequest{}, &Sandbox{}, "53/udp", "54/udp")
	var sockets []listeners.Socket
	for _, addr := range []string{"127.0.0.1:53", "[::1]:53", "127.0.0.1:55", "0.0.0.0:8125", "0.0.0.0:50000"} {
		sockets = append(sockets, listeners.Socket{Protocol: "udp", Addr: netip.MustParseAddrPort(addr), Own: true})
	}
	p.command.updateUDP(sockets)
	if tcp, udp, changed := p.Ports(); tcp != nil || !slices.Equal(udp, []uint16{53, 8125}) || len(changed) != 1 {
		t.Errorf("TCP %v, UDP %v, %d changes", tcp, udp, len(changed))
	}
}

// The sandbox is the machine itself here, so its port is in use.
func TestLocalPortsLeadIntoTheSandbox(t *testing.T) {
	ln, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	at := serving.AddrPort(ln.Addr())
	sockets := []listeners.Socket{{Protocol: "tcp", Addr: at, Own: true}}
	box := &Sandbox{Listeners: func() ([]listeners.Socket, error) { return sockets, nil }, Dial: dialMachine}
	p := replacing(t, types.ReplaceRequest{}, box, networkPort{"tcp", at.Port()}.String())
	local := &localPorts{command: p.command, notices: p.notices, log: slog.New(slog.DiscardHandler), open: make(map[uint16]*localPort)}
	t.Cleanup(local.serving.Wait)
	local.update(t.Context(), sockets)
	var address string
	notice := <-p.notices
	if fmt.Sscan(notice, &address); !strings.Contains(notice, "is in use") {
		t.Errorf("notice: %s", notice)
	}
	browser, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer browser.Close()
	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}

// A client does not wait for a suspended `ovnd run`: its load balancer would give up.
func TestSlowListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sockets := []listeners.Socket{{Protocol: "tcp", Addr: netip.MustParseAddrPort("127.0.0.1:80"), Own: true}}
		answers := make(chan []listeners.Socket, 1)
		defer close(answers)
		answers <- sockets
		c := replacing(t, types.ReplaceRequest{}, &Sandbox{Listeners: func() ([]listeners.Socket, error) { return <-answers, nil }}).command
		c.current()
		if got, err := c.socketsAt(networkPort{"tcp", 80}); !slices.Equal(got, sockets) {
			t.Errorf("with a recent listing: %v, %v", got, err)
		}
		time.Sleep(maxListAge)
		answers <- sockets // late, and so it is old
		synctest.Wait()
		if got, err := c.socketsAt(networkPort{"tcp", 80}); err == nil {
			t.Errorf("with an old listing: %v", got)
		}
	})
}
