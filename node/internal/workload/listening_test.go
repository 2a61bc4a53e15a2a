package workload

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
	"github.com/ovnd/ovnd/node/internal/proxies"
)

// TestUntilListening checks that a task without TUN waits until its program listens
// at PORT, and that the error names the port.
func TestUntilListening(t *testing.T) {
	port, err := proxies.FreeLocalPort(nil)
	if err != nil {
		t.Fatal(err)
	}
	ports := []localPort{{directory.UDP, 53, port}, {directory.TCP, 53, port}}
	ctx, cancel := context.WithTimeout(t.Context(), 2*listenInterval)
	defer cancel()
	if err := untilListening(ctx, ports, nil); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("$PORT (%d)", port)) {
		t.Errorf("no program listens: %v", err)
	}
	gone := make(chan struct{})
	close(gone)
	for what, wait := range map[string]func() error{
		"no port of TCP": func() error { return untilListening(t.Context(), ports[:1], nil) },
		"PORT is one of UDP": func() error {
			return untilListening(ctx, []localPort{{directory.UDP, 53, port - 1}, {directory.TCP, 80, port}}, nil)
		},
		"the program has gone": func() error { return untilListening(t.Context(), ports, gone) },
		"it listens after a while": func() error {
			done := make(chan error, 1)
			go func() { done <- untilListening(t.Context(), ports, nil) }()
			select {
			case err := <-done:
				return fmt.Errorf("before it listened: %w", err)
			case <-time.After(2 * listenInterval):
			}
			ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
			if err != nil {
				return err
			}
			defer ln.Close()
			return <-done
		},
	} {
		if err := wait(); err != nil {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// TestUntilBound checks that a task counts as started once its program listens on one of
// its ports of each protocol, without a connection to the program.
func TestUntilBound(t *testing.T) {
	port, err := proxies.FreeLocalPort(nil)
	if err != nil {
		t.Fatal(err)
	}
	task := []directory.Port{{Protocol: directory.TCP, Target: 1}, {Protocol: directory.TCP, Target: port}, {Protocol: directory.UDP, Target: port}}
	partly := make(chan directory.Protocols, 1)
	wait := func(ports []directory.Port, gone <-chan struct{}) <-chan struct{} {
		done := make(chan struct{})
		go func() {
			defer close(done)
			untilBound(t.Context(), proctree.OwnTCPTable(), ports, gone, func(missing directory.Protocols) { partly <- missing })
		}()
		return done
	}
	<-wait(nil, nil) // no port is known
	gone := make(chan struct{})
	early := wait(task, gone)
	close(gone)
	<-early

	began := time.Now()
	both, udp := wait(task, nil), wait(task[2:], nil)
	ln, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	select {
	case <-both:
		t.Fatal("the wait for both protocols ended before the UDP port was bound")
	case <-udp:
		t.Fatal("the wait for UDP ended before the port was bound")
	case missing := <-partly:
		if missing != directory.Only(directory.UDP) {
			t.Errorf("the missing protocols are %b, want UDP", missing)
		}
	}
	socket, err := net.ListenPacket("udp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	<-both
	<-udp
	if time.Since(began) >= listeners.Patience {
		t.Error("the wait did not notice the sockets")
	}
	if err := ln.(*net.TCPListener).SetDeadline(time.Now()); err != nil {
		t.Fatal(err)
	}
	if c, err := ln.Accept(); err == nil {
		t.Errorf("a connection from %s reached the program", c.RemoteAddr())
	}
}

// TestProbeOfUDP checks that a sidecar's application with only a UDP port is healthy while it listens.
func TestProbeOfUDP(t *testing.T) {
	socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	check := localPorts{{directory.UDP, 53, socket.LocalAddr().(*net.UDPAddr).AddrPort().Port()}}.probe(nil)
	for _, want := range []int{0, 1} {
		if code, output, err := check(t.Context()); code != want || err != nil {
			t.Errorf("status %d, want %d: %s, %v", code, want, output, err)
		}
		socket.Close()
	}
}
